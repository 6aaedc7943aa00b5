package kubernetes

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic/dynamicinformer"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"
)

const moved = 300

// grievances must not be in the API server's log while its store moves.
var grievances = []string{"PrevKv=nil", "Cache consistency check failed", "panic"}

// TestMove runs an API server, and a client with a cache, while the store behind them moves. It prints a line
// MOVE to request that, and reads a line when another server has the same data on the same port.
func TestMove(t *testing.T) {
	captured, extensions, dynamicClient := start(t, os.Getenv("BRAMBLE_ENDPOINT"))
	c := newCluster(t, extensions, dynamicClient)
	factory := dynamicinformer.NewDynamicSharedInformerFactory(dynamicClient, 0)
	informer := factory.ForResource(c.gvr).Informer()
	factory.Start(c.ctx.Done())
	answers := bufio.NewReader(os.Stdin)
	parallel(moved, func(i int) { c.create(name(i)) })
	c.converges(informer)
	for move := 1; move <= 2; move++ {
		before, compared := c.newest(), checks(t)["success"]
		fmt.Println("\nMOVE")
		if _, err := answers.ReadString('\n'); err != nil {
			t.Fatalf("nobody moves the store: %v", err)
		}
		c.servesAgain(fmt.Sprintf("first-after-move-%d", move))
		if after := c.newest(); after <= before {
			t.Errorf("move %d: resource versions went from %d back to %d", move, before, after)
		}
		c.changes(move)
		c.converges(informer)
		waitForChecks(t, compared+2)
	}
	klog.Flush()
	for _, line := range captured.with(grievances) {
		t.Errorf("the API server complains: %s", line)
	}
}

func (c *cluster) create(name string) {
	if _, err := c.resources.Create(c.ctx, c.object(name), metav1.CreateOptions{}); err != nil {
		c.t.Errorf("create %s: %v", name, err)
	}
}

// changes updates some objects, deletes some that existed before the move, and adds others.
func (c *cluster) changes(move int) {
	parallel(50, func(i int) {
		patch := []byte(fmt.Sprintf(`{"content":{"text":"after move %d"}}`, move))
		changed := name(100*move + i)
		if _, err := c.resources.Patch(c.ctx, changed, "application/merge-patch+json", patch, metav1.PatchOptions{}); err != nil {
			c.t.Errorf("patch %s: %v", changed, err)
		}
		gone := name(100*(move-1) + i)
		if err := c.resources.Delete(c.ctx, gone, metav1.DeleteOptions{}); err != nil {
			c.t.Errorf("delete %s: %v", gone, err)
		}
		c.create(fmt.Sprintf("new-%d-%d", move, i))
	})
}

// servesAgain waits until a write succeeds, since the API server has to notice that its store is back.
func (c *cluster) servesAgain(name string) {
	started := time.Now()
	for first := true; ; first = false {
		_, err := c.resources.Create(c.ctx, c.object(name), metav1.CreateOptions{})
		// An earlier attempt may have been stored although its answer was lost.
		if err == nil || (!first && apierrors.IsAlreadyExists(err)) {
			c.t.Logf("written again %v after the move", time.Since(started))
			return
		}
		if time.Since(started) > time.Minute {
			c.t.Fatalf("nothing can be written after the move: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// newest returns the version of the whole state.
func (c *cluster) newest() int64 {
	list, err := c.resources.List(c.ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		c.t.Fatalf("list: %v", err)
	}
	version, err := strconv.ParseInt(list.GetResourceVersion(), 10, 64)
	if err != nil {
		c.t.Fatalf("a version that is no number: %v", err)
	}
	return version
}

// converges waits until the client's cache, which has existed since before the first move, equals the store.
func (c *cluster) converges(informer cache.SharedIndexInformer) {
	started := time.Now()
	for {
		list, err := c.resources.List(c.ctx, metav1.ListOptions{})
		if err != nil {
			c.t.Fatalf("list: %v", err)
		}
		stored := map[string]string{}
		for _, item := range list.Items {
			stored[item.GetName()] = item.GetResourceVersion()
		}
		differs := difference(stored, informer.GetStore().List())
		if differs == "" {
			c.t.Logf("the cache has all %d objects after %v", len(stored), time.Since(started))
			return
		}
		if time.Since(started) > time.Minute {
			c.t.Fatalf("the cache does not come to what is stored: %s", differs)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func difference(stored map[string]string, cached []any) string {
	if len(stored) != len(cached) {
		return fmt.Sprintf("%d objects are stored, %d in the cache", len(stored), len(cached))
	}
	for _, item := range cached {
		object, ok := item.(*unstructured.Unstructured)
		if !ok || stored[object.GetName()] != object.GetResourceVersion() {
			return fmt.Sprintf("%v", item)
		}
	}
	return ""
}
