package main

// A tombstone may go only if no value that it has deleted exists anywhere: on a replica, in a hint, or in a message.
//
// So every node must confirm that the key has had no hint and no change for the grace period, and each replica that
// it has the same tombstone. Messages are harmless by then, because tables refuse the data of expired operations.
// All of this uses monotonic clocks. While any node is away, all tombstones stay.

import (
	"errors"
	"slices"
	"sync"
	"time"
)

var errStillNeeded = errors.New("the tombstone is still needed")

// reap removes the old tombstones of the keys whose first replica this node is.
// If a replica misses the removal, anti-entropy spreads the tombstone again, and a later round removes it.
func (n *Node) reap() {
	n.table.ForgetEmptied(n.grace)
	tombstones := n.table.Select(func(e Entry) bool {
		return e.HintFor == "" && e.isTombstone() && time.Since(e.changed) > n.grace
	})
	var removals sync.WaitGroup
	for _, tombstone := range tombstones {
		if n.ring.replicas(tombstone.Key)[0] == n.name {
			removals.Go(func() { n.reapOne(tombstone) })
		}
	}
	removals.Wait()
}

func (n *Node) reapOne(tombstone Entry) {
	r := Request{Op: "may-reap", Key: tombstone.Key, Object: tombstone.Object, expires: time.Now().Add(lifetime)}
	if n.askAll(r) == nil {
		r.Op = "reap"
		n.askSome(n.ring.replicas(r.Key), N, r)
	}
}

func (n *Node) mayReap(key string, tombstone Object) error {
	own, quiet := n.table.Quiet(key, n.grace)
	if !quiet || slices.Contains(n.ring.replicas(key), n.name) && !own.equal(tombstone) {
		return errStillNeeded
	}
	return nil
}
