// Repeats six bugs of kine 0.17.8 with etcd's own client. Start kine, and then, in an empty folder with this file:
//
//	go mod init repeat && go get go.etcd.io/etcd/client/v3@v3.7.4
//	go run kine_repeat.go 127.0.0.1:2379 leases       # a minute
//	go run kine_repeat.go 127.0.0.1:2379 revisions    # some seconds; needs kine with PostgreSQL
//	go run kine_repeat.go 127.0.0.1:2379 deletes      # crashes kine
//	go run kine_repeat.go 127.0.0.1:2379 puts
//	go run kine_repeat.go 127.0.0.1:2379 progress 127.0.0.1:2380    # needs two kines with PostgreSQL
//	go run kine_repeat.go 127.0.0.1:2379 watch        # needs kine with NATS
package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/client/v3"
)

var ctx = context.Background()

func main() {
	client := connect(os.Args[1])
	prefix := fmt.Sprintf("/%s/%d/", os.Args[2], time.Now().UnixNano())
	scenes := map[string]func(*clientv3.Client, string){
		"leases": leases, "revisions": revisions, "deletes": deletes, "puts": puts, "progress": progress,
		"watch": watch,
	}
	scenes[os.Args[2]](client, prefix)
}

// A key never expires if its lease is renewed at the moment when the lease expires.
func leases(client *clientv3.Client, prefix string) {
	var all sync.WaitGroup
	for i := range 400 {
		all.Go(func() {
			key := fmt.Sprintf("%s%03d", prefix, i)
			revision := write(client, key, 0, 1)
			time.Sleep(time.Second + time.Duration(i%20-10)*time.Millisecond/2)
			write(client, key, revision, 1)
		})
		time.Sleep(20 * time.Millisecond)
	}
	all.Wait()
	for range 3 {
		time.Sleep(10 * time.Second)
		left, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		check(err)
		fmt.Printf("%d keys are left although their leases of 1 s have ended\n", len(left.Kvs))
	}
}

// The keys of a revision change: a list can miss a change that has an older revision than the list itself.
func revisions(client *clientv3.Client, prefix string) {
	for writer := range 8 {
		go func() {
			for i := 0; ; i++ {
				write(client, fmt.Sprintf("%s%d-%d", prefix, writer, i), 0, 0)
			}
		}()
	}
	for range 2000 {
		first, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		check(err)
		time.Sleep(20 * time.Millisecond)
		again, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision))
		check(err)
		if len(first.Kvs) != len(again.Kvs) {
			fmt.Printf("revision %d had %d keys, and now has %d\n", first.Header.Revision, len(first.Kvs), len(again.Kvs))
			return
		}
	}
}

// A put crashes kine if another client deletes the key at the same time.
func deletes(client *clientv3.Client, key string) {
	for range 4 {
		go func() {
			for {
				_, err := client.Put(ctx, key, "x")
				check(err)
			}
		}()
	}
	for range 5000 {
		found, err := client.Get(ctx, key)
		check(err)
		if len(found.Kvs) > 0 {
			remove(client, key, found.Kvs[0].ModRevision)
		}
	}
}

// Confirmed puts change nothing if another client puts the same key at the same time.
func puts(client *clientv3.Client, key string) {
	var all sync.WaitGroup
	revisions := make(chan int64, 800)
	for range 8 {
		all.Go(func() {
			for range 100 {
				answer, err := client.Put(ctx, key, "x")
				check(err)
				revisions <- answer.Header.Revision
			}
		})
	}
	all.Wait()
	close(revisions)
	different := map[int64]bool{}
	for each := range revisions {
		different[each] = true
	}
	fmt.Printf("800 puts were confirmed, and got %d different revisions\n", len(different))
}

// A server writes once while another server writes much. Then it often reports an old revision as a watch's progress.
func progress(client *clientv3.Client, prefix string) {
	other := connect(os.Args[3])
	for round := range 8 {
		var all sync.WaitGroup
		for writer := range 16 {
			all.Go(func() {
				for i := range 50 {
					write(other, fmt.Sprintf("%s%d-%d-%d", prefix, round, writer, i), 0, 0)
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		write(client, fmt.Sprintf("%s%d", prefix, round), 0, 0)
		all.Wait()
		time.Sleep(2 * time.Second)
		list, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		check(err)
		watch := client.Watch(ctx, prefix, clientv3.WithProgressNotify())
		check(client.RequestProgress(ctx))
		answer := <-watch
		fmt.Printf("a list has revision %d, and a watch %d\n", list.Header.Revision, answer.Header.Revision)
	}
}

// A watch does not start until somebody writes a key, if the last change is a delete.
func watch(client *clientv3.Client, key string) {
	revision := write(client, key, 0, 0)
	remove(client, key, revision)
	time.AfterFunc(10*time.Second, func() { write(client, key+"other", 0, 0) })
	start := time.Now()
	client.Watch(ctx, key, clientv3.WithRev(revision))
	fmt.Println("the watch has started after", time.Since(start))
}

func connect(server string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{server}})
	check(err)
	return client
}

func remove(client *clientv3.Client, key string, revision int64) {
	_, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
		Then(clientv3.OpDelete(key)).Else(clientv3.OpGet(key)).Commit()
	check(err)
}

// Writes a key, as Kubernetes does. In kine, the number of a lease is its duration in seconds.
func write(client *clientv3.Client, key string, revision int64, lease clientv3.LeaseID) int64 {
	answer, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
		Then(clientv3.OpPut(key, "x", clientv3.WithLease(lease))).Else(clientv3.OpGet(key)).Commit()
	check(err)
	return answer.Header.Revision
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
