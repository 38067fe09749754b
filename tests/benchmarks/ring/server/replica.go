package main

import (
	"errors"
	"fmt"
	"time"
)

var errCatchingUp = errors.New("catching up")

// answerPeer serves a request from the node's own table. Whatever the reply shows or confirms is durable.
func (n *Node) answerPeer(r Request) (reply Reply, err error) {
	slot := Slot{r.Key, r.HintFor}
	switch r.Op {
	case "get":
		reply.Object, err = n.get(slot)
	case "put":
		err = n.table.Merge(slot, r.expires, r.Object)
	case "create":
		reply.Object, err = n.table.Change(slot, r.expires, func(old Object) Object {
			return n.newVersion(old, n.nextDot(), r)
		})
	case "compare":
		reply.Objects = n.listDifferent(r.Digests)
	case "may-reap":
		err = n.mayReap(r.Key, r.Object)
	case "reap":
		err = n.table.Remove(slot, r.expires, r.Object)
	default:
		err = fmt.Errorf("unknown operation %q", r.Op)
	}
	n.table.Sync()
	return reply, err
}

// get refuses on a node that has lost its disk, because it may lack writes that it has confirmed.
func (n *Node) get(slot Slot) (Object, error) {
	if !n.table.CaughtUp() {
		return Object{}, errCatchingUp
	}
	return n.table.Get(slot), nil
}

func (n *Node) nextDot() Dot {
	return Dot{n.actor, n.counter.Add(1)}
}

// newVersion applies a client's write or delete to an object.
func (n *Node) newVersion(old Object, dot Dot, r Request) Object {
	if n.lastWriteWins {
		return old.overwrite(time.Now().UnixNano(), dot, r.Value)
	}
	return old.update(r.Context, dot, r.Value)
}
