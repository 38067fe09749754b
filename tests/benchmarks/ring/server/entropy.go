package main

import (
	"log"
	"slices"
	"sync"
	"time"
)

// repairAll is one round of anti-entropy.
func (n *Node) repairAll() {
	var pulls sync.WaitGroup
	for _, peer := range without(n.ring.nodes, n.name) {
		pulls.Go(func() { n.pull(peer) })
	}
	pulls.Wait()
}

// pull merges a peer's objects from all shared arcs whose digests differ.
func (n *Node) pull(peer string) error {
	compare := Request{Op: "compare", Digests: map[int]uint64{}, expires: time.Now().Add(lifetime)}
	digests := n.table.Digests()
	for _, arc := range n.ring.sharedArcs(n.name, peer) {
		compare.Digests[arc] = digests[arc]
	}
	reply, err := n.call(peer, compare)
	if err != nil {
		return err
	}
	defer n.table.Sync()
	for key, object := range reply.Objects {
		if err := n.table.Merge(Slot{Key: key}, compare.expires, object); err != nil {
			return err
		}
	}
	return nil
}

// listDifferent returns the node's own objects in the arcs for which a peer has sent another digest.
func (n *Node) listDifferent(theirs map[int]uint64) map[string]Object {
	ours, different := n.table.Digests(), map[int]bool{}
	for arc, digest := range theirs {
		if ours[arc] != digest {
			different[arc] = true
		}
	}
	if len(different) == 0 {
		return nil
	}
	objects := map[string]Object{}
	for _, e := range n.table.Select(func(e Entry) bool { return e.HintFor == "" && different[n.ring.arc(e.Key)] }) {
		objects[e.Key] = e.Object
	}
	return objects
}

// catchUp lets a node that began with an empty disk pull from every peer. Only then does it answer reads.
func (n *Node) catchUp() {
	if n.table.CaughtUp() {
		return
	}
	// A write that the lost disk has confirmed may still be on its way to its second replica.
	time.Sleep(lifetime + timeout)
	for left := without(n.ring.nodes, n.name); ; time.Sleep(timeout) {
		if left = slices.DeleteFunc(left, func(peer string) bool { return n.pull(peer) == nil }); len(left) == 0 {
			break
		}
	}
	n.table.SetCaughtUp()
	n.table.Sync()
	log.Print("caught up")
}
