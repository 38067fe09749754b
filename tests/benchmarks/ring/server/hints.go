package main

import (
	"sync"
	"time"
)

// handOff tries to deliver each hint.
func (n *Node) handOff() {
	// The expiry is set first: no object may be sent long after the table has held it.
	expires := time.Now().Add(lifetime)
	hints := n.table.Select(func(e Entry) bool { return e.HintFor != "" })
	n.table.Sync()
	var deliveries sync.WaitGroup
	for _, hint := range hints {
		deliveries.Go(func() {
			if n.deliver(hint, expires) {
				n.table.Remove(hint.Slot, expires, hint.Object)
			}
		})
	}
	deliveries.Wait()
}

// deliver sends a hint to its replica. It reports whether the hint may go.
func (n *Node) deliver(hint Entry, expires time.Time) bool {
	put := Request{Op: "put", Key: hint.Key, Object: hint.Object, expires: expires}
	if _, err := n.call(hint.HintFor, put); err == nil {
		return true
	}
	if time.Since(hint.changed) < n.hintWindow {
		return false
	}
	// In a sloppy quorum, the hint may be one of the W copies of a write. The other replicas must take it over.
	return !n.sloppy || n.askSome(without(n.ring.replicas(hint.Key), hint.HintFor), W, put) == nil
}
