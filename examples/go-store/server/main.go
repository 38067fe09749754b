// A replicated store of registers, with the algorithm of Attiya, Bar-Noy and Dolev.
//
// Usage: kv DIRECTORY HOST:PORT,..., with the addresses of all nodes.
// Clients send GET and PUT to /kv/KEY on any node. Each request needs a majority of the nodes.
package main

import (
	"context"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

func main() {
	disk, err := OpenDisk(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	nodes := Nodes(strings.Split(os.Args[2], ","))
	http.HandleFunc("POST /replica", disk.ServeHTTP)
	http.HandleFunc("GET /kv/{key}", nodes.get)
	http.HandleFunc("PUT /kv/{key}", nodes.put)
	go func() { log.Fatal(http.ListenAndServe(":8000", nil)) }()
	go saveCoverage()
	log.Print("ready")

	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	<-stopping.Done()
	log.Print("stopped")
}

func (nodes Nodes) get(w http.ResponseWriter, r *http.Request) {
	newest, err := nodes.Exchange(Record{Key: r.PathValue("key")})
	if err == nil {
		// Only one node may have this value. Store it on a majority, so that no later read returns an older one.
		_, err = nodes.Exchange(newest)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, newest.Value)
}

func (nodes Nodes) put(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	newest, err := nodes.Exchange(Record{Key: r.PathValue("key")})
	if err == nil {
		_, err = nodes.Exchange(Record{newest.Key, string(value), newest.Version + 1, rand.Uint64()})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
