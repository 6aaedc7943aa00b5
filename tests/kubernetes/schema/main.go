// Command schema describes Kubernetes' built-in objects for bramblectl.
//
//	schema table               prints tools/src/commands/undo/kubernetes/generated/schema.txt
//	schema samples SEED COUNT  prints COUNT random objects of each kind, as stored and as JSON
//
// For a new version of Kubernetes, update go.mod, and write the table again.
package main

import (
	"bufio"
	"cmp"
	"log"
	"os"
	"reflect"
	"slices"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

// Kind is a type of object in one API version.
type Kind struct {
	schema.GroupVersionKind
	Type reflect.Type
}

// No API server has stored these since Kubernetes 1.16, or they describe only requests.
var neverStored = []string{
	"apps/v1beta1", "apps/v1beta2", "extensions/v1beta1",
	"authentication.k8s.io/v1", "authentication.k8s.io/v1alpha1", "authentication.k8s.io/v1beta1",
	"authorization.k8s.io/v1", "authorization.k8s.io/v1beta1",
}

func storedKinds() []Kind {
	var kinds []Kind
	for name, goType := range scheme.Scheme.AllKnownTypes() {
		_, isObject := reflect.New(goType).Interface().(metav1.Object)
		if isObject && !slices.Contains(neverStored, name.GroupVersion().String()) {
			kinds = append(kinds, Kind{name, goType})
		}
	}

	slices.SortFunc(kinds, func(one, other Kind) int { return cmp.Compare(one.String(), other.String()) })
	return kinds
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	out := bufio.NewWriter(os.Stdout)
	switch arguments := os.Args[1:]; {
	case slices.Equal(arguments, []string{"table"}):
		printTable(out, storedKinds())
	case len(arguments) == 3 && arguments[0] == "samples":
		seed := must(strconv.ParseInt(arguments[1], 10, 64))
		printSamples(out, storedKinds(), seed, must(strconv.Atoi(arguments[2])))
	default:
		log.Fatal("usage: schema table | schema samples SEED COUNT")
	}

	if err := out.Flush(); err != nil {
		log.Fatal(err)
	}
}
