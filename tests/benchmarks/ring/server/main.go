// A small store in the style of Dynamo. Any node coordinates a request, and three replicas store each key.
//
// Clients and peers send one JSON object on each line, over TCP. The members never change.
package main

import (
	"crypto/rand"
	"flag"
	"log"
	"net"
	"strings"
	"sync/atomic"
	"time"
)

const (
	N, R, W = 3, 2, 2

	// timeout limits one call to a peer, and the handshake of a connection.
	timeout = 500 * time.Millisecond
	// lifetime limits how long an operation may carry data around. See reaper.go.
	lifetime = 3 * timeout
)

type Config struct {
	name           string
	lastWriteWins  bool
	sloppy         bool
	repair         time.Duration
	hintWindow     time.Duration
	grace          time.Duration
	compactRecords int
}

type Node struct {
	Config
	ring  *Ring
	table *Table
	peers map[string]*Peer

	// Each start of a node is a new actor, so no crash and no lost disk makes it issue a dot twice.
	actor   string
	counter atomic.Uint64
}

func main() {
	var c Config
	flag.StringVar(&c.name, "name", "", "the name of this node")
	listen := flag.String("listen", "", "the address for clients and peers")
	members := flag.String("members", "", "all nodes, as NAME=ADDRESS,...")
	data := flag.String("data", "", "the directory for the log")
	versions := flag.String("versions", "siblings", "siblings or last-write-wins")
	quorums := flag.String("quorums", "strict", "strict or sloppy")
	flag.DurationVar(&c.repair, "repair", 2*time.Second, "the time between rounds of anti-entropy")
	flag.DurationVar(&c.hintWindow, "hint-window", 3*time.Second, "how long a hint waits for its replica")
	flag.DurationVar(&c.grace, "grace", 5*time.Second, "the age at which tombstones may be removed")
	flag.IntVar(&c.compactRecords, "compact-records", 500, "obsolete records that cause a compaction")
	flag.Parse()
	c.lastWriteWins, c.sloppy = *versions == "last-write-wins", *quorums == "sloppy"
	if least := 2 * (lifetime + timeout); c.grace < least {
		log.Fatalf("-grace must be at least %v", least)
	}

	n := &Node{Config: c, peers: map[string]*Peer{}, actor: c.name + "-" + rand.Text()[:8]}
	var names []string
	for member := range strings.SplitSeq(*members, ",") {
		name, address, _ := strings.Cut(member, "=")
		names = append(names, name)
		if name != n.name {
			n.peers[name] = &Peer{address: address}
		}
	}
	n.ring = NewRing(names)
	n.table = OpenTable(*data, n.ring, c.compactRecords)

	listener, err := net.Listen("tcp", *listen)
	must(err)
	log.Printf("serving as %s", n.actor)
	for _, peer := range n.peers {
		go peer.stayConnected()
	}
	go n.catchUp()
	go every(n.repair, n.repairAll)
	go every(time.Second, n.handOff)
	go every(time.Second, n.reap)
	for {
		conn, err := listener.Accept()
		must(err)
		go n.serve(conn)
	}
}

func every(period time.Duration, work func()) {
	for range time.Tick(period) {
		work()
	}
}

// must ends the process after an error. The log is the only state, and the next start recovers it.
func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
