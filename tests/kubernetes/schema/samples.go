package main

import (
	"encoding/json"
	"io"
	"log"
	"math/rand"
	"reflect"

	"k8s.io/apimachinery/pkg/api/apitesting/fuzzer"
	metafuzzer "k8s.io/apimachinery/pkg/apis/meta/fuzzer"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	jsonserializer "k8s.io/apimachinery/pkg/runtime/serializer/json"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"
)

// Sample is an object as an API server stores it, and as that server shows it after reading it.
type Sample struct {
	Stored []byte          `json:"stored"`
	Shown  json.RawMessage `json:"shown"`
}

func printSamples(out io.Writer, kinds []Kind, seed int64, count int) {
	storage := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	text := jsonserializer.NewSerializerWithOptions(
		jsonserializer.DefaultMetaFactory, scheme.Scheme, scheme.Scheme, jsonserializer.SerializerOptions{})
	filler := fuzzer.FuzzerFor(metafuzzer.Funcs, rand.NewSource(seed), scheme.Codecs).NilChance(0.3).NumElements(0, 2)
	filler.Funcs(
		func(raw *runtime.RawExtension, random randfill.Continue) {
			raw.Raw = must(json.Marshal(map[string]any{"text": random.String(0), "number": random.Int31()}))
		},
		func(fields *metav1.FieldsV1, _ randfill.Continue) {
			fields.SetRawString(`{"f:spec":{}}`)
		},
		// Otherwise no scalar would ever have its zero value.
		func(number *int32, random randfill.Continue) {
			*number = int32(random.Uint32()) * random.Int31n(2)
		},
	)

	lines := json.NewEncoder(out)
	for _, kind := range kinds {
		for number := range count {
			object := reflect.New(kind.Type).Interface().(runtime.Object)
			if number > 0 {
				filler.Fill(object)
			}
			object.GetObjectKind().SetGroupVersionKind(kind.GroupVersionKind)

			stored := must(runtime.Encode(storage, object))
			shown := must(runtime.Encode(text, must(runtime.Decode(storage, stored))))
			if err := lines.Encode(Sample{stored, shown}); err != nil {
				log.Fatal(err)
			}
		}
	}
}
