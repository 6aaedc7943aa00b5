// Sends the requests with which .ci/exercise profiles the server: training ENDPOINT ...
//
// The mix resembles a Kubernetes cluster. It shares no code or data with the benchmarks, so that those show what the
// optimization gains on another workload.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	resources          = 6
	objectsPerResource = 200
	watchStreams       = 3
	requests           = 2000
	pageSize           = 50
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Minute)
	defer cancel()

	// Alone, each request wakes the server's threads. Together, requests are batched.
	exercise(ctx, 0)
	var others sync.WaitGroup
	for resource := 1; resource < resources; resource++ {
		others.Go(func() { exercise(ctx, resource) })
	}
	others.Wait()

	client := connect()
	newest := must(client.Get(ctx, "any")).Header.Revision
	must(client.Compact(ctx, newest, clientv3.WithCompactPhysical()))
}

func connect() *clientv3.Client {
	// The servers are on loopback, and have signed their own certificates.
	return must(clientv3.New(clientv3.Config{
		Endpoints: os.Args[1:], TLS: &tls.Config{InsecureSkipVerify: true}, Logger: zap.NewNop(),
	}))
}

func exercise(ctx context.Context, resource int) {
	client := connect()
	random := rand.New(rand.NewSource(int64(resource)))
	prefix := fmt.Sprintf("/registry/resource-%d/", resource)
	lease := must(client.Grant(ctx, 3600))
	for range watchStreams {
		go watch(ctx, client, prefix, clientv3.WithPrevKV())
	}

	for number := range requests {
		key := fmt.Sprintf("%sobject-%d", prefix, random.Intn(objectsPerResource))
		value := strings.Repeat(fmt.Sprint(random.Int63()), 10+random.Intn(400))

		switch percent := random.Intn(100); {
		case percent < 50:
			update(ctx, client, key, value)
		case percent < 75:
			must(client.Get(ctx, key))
		case percent < 90:
			must(client.Put(ctx, key, value, clientv3.WithLease(lease.ID)))
		case percent < 94:
			must(client.Delete(ctx, key))
		case percent < 97:
			must(client.KeepAliveOnce(ctx, lease.ID))
		default:
			list(ctx, client, prefix)
		}

		if number == requests/2 {
			go watch(ctx, client, prefix, clientv3.WithRev(lease.Revision))
		}
	}
	must(client.Revoke(ctx, lease.ID))
}

func update(ctx context.Context, client *clientv3.Client, key, value string) {
	var revision int64
	if found := must(client.Get(ctx, key)).Kvs; len(found) > 0 {
		revision = found[0].ModRevision
	}

	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
	must(client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit())
}

func list(ctx context.Context, client *clientv3.Client, prefix string) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	page := must(client.Get(ctx, prefix, end, clientv3.WithLimit(pageSize)))
	revision := clientv3.WithRev(page.Header.Revision)

	for page.More {
		next := string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		page = must(client.Get(ctx, next, end, revision, clientv3.WithLimit(pageSize)))
	}
}

func watch(ctx context.Context, client *clientv3.Client, prefix string, option clientv3.OpOption) {
	for range clientv3.NewWatcher(client).Watch(ctx, prefix, clientv3.WithPrefix(), option) {
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
