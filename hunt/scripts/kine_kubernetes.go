// Kubernetes' own storage code creates pods in kine, and lists them in pages. After `go mod init pages`:
//
//	go get k8s.io/apiserver@v0.37.2 && go mod tidy
//	go run kine_kubernetes.go 127.0.0.1:2379 100 10 9 10 11      # 100 pods of 10 bytes, in pages of 9, 10 and 11
//	go run kine_kubernetes.go 127.0.0.1:2379 520 100000 500      # 520 pods of 100 kB, in pages of 500 as in kubectl
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/utils/clock"
)

func number(text string) int64 {
	found, err := strconv.ParseInt(text, 10, 64)
	must(err)
	return found
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	must(example.AddToScheme(scheme))
	must(examplev1.AddToScheme(scheme))
	codec := serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{os.Args[1]}, DialTimeout: 5 * time.Second})
	must(err)
	versioner := storage.APIObjectVersioner{}
	store, err := etcd3.New(client, etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil), codec,
		func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		"/registry", "/pods", schema.GroupResource{Resource: "pods"}, identity.NewEncryptCheckTransformer(),
		etcd3.NewDefaultLeaseManagerConfig(), etcd3.NewDefaultDecoder(codec, versioner), versioner)
	must(err)
	ctx := context.Background()
	count, size := number(os.Args[2]), number(os.Args[3])
	for i := range count {
		pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("pod-%03d", i), Namespace: "default"}}
		pod.Annotations = map[string]string{"data": strings.Repeat("x", int(size))}
		must(store.Create(ctx, "/pods/default/"+pod.Name, pod, &example.Pod{}, 0))
	}
	for _, each := range os.Args[4:] {
		limit := number(each)
		predicate := storage.Everything
		predicate.Limit = limit
		found, pages := 0, 0
		for {
			list := &example.PodList{}
			err := store.GetList(ctx, "/pods", storage.ListOptions{Recursive: true, Predicate: predicate}, list)
			if err != nil {
				fmt.Printf("limit %d, page %d: error: %v\n", limit, pages+1, err)
				break
			}
			pages, found = pages+1, found+len(list.Items)
			if list.Continue == "" {
				fmt.Printf("limit %d: %d pods in %d pages\n", limit, found, pages)
				break
			}
			predicate.Continue = list.Continue
		}
	}
}
