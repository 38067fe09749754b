package main

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

var (
	errRefused  = errors.New("refused") // tells the client that its write had no effect
	errNoQuorum = errors.New("no quorum")
)

// answer serves a request that has come over the network.
func (n *Node) answer(r Request) (reply Reply, err error) {
	switch r.Op {
	case "hello":
	case "read":
		reply.Object, err = n.read(r.Key)
	case "write": // without a value, it deletes
		err = n.write(r.Key, r.Value, r.Context)
	case "read-replica":
		reply.Object = n.table.Get(Slot{Key: r.Key})
		n.table.Sync()
	case "replicas":
		reply.Nodes = n.ring.replicas(r.Key)
	case "ready":
		err = n.askAll(Request{Op: "get"})
	default:
		return n.answerPeer(r)
	}
	return reply, err
}

// Answer is the outcome of a request for one replica. In a sloppy quorum, `node` may be a fallback.
type Answer struct {
	replica, node string
	object        Object
	err           error
}

// scatter asks several nodes at once. The channel gets one answer for each.
func scatter(nodes []string, ask func(node string) Answer) <-chan Answer {
	answers := make(chan Answer, len(nodes))
	for _, node := range nodes {
		go func() { answers <- ask(node) }()
	}
	return answers
}

// gather waits for up to `count` answers, until the successful ones are enough.
func gather(answers <-chan Answer, count int, enough func([]Answer) bool) ([]Answer, error) {
	var successes []Answer
	for ; !enough(successes); count-- {
		if count == 0 {
			return nil, errNoQuorum
		}
		if answer := <-answers; answer.err == nil {
			successes = append(successes, answer)
		}
	}
	return successes, nil
}

func atLeast(count int) func([]Answer) bool {
	return func(successes []Answer) bool { return len(successes) >= count }
}

func (n *Node) ask(node string, r Request) Answer {
	reply, err := n.call(node, r)
	return Answer{replica: node, node: node, object: reply.Object, err: err}
}

// askSome succeeds as soon as `needed` of the nodes have succeeded.
func (n *Node) askSome(nodes []string, needed int, r Request) error {
	answers := scatter(nodes, func(node string) Answer { return n.ask(node, r) })
	_, err := gather(answers, len(nodes), atLeast(needed))
	return err
}

func (n *Node) askAll(r Request) error {
	return n.askSome(n.ring.nodes, len(n.ring.nodes), r)
}

// standIns returns the fallbacks of one operation. Each may stand in for only one replica.
func (n *Node) standIns(key string) <-chan string {
	nodes := make(chan string, len(n.ring.nodes))
	if n.sloppy {
		for _, node := range n.ring.fallbacks(key) {
			nodes <- node
		}
	}
	close(nodes)
	return nodes
}

// askOrFallBack asks a replica, and then fallbacks until one succeeds.
func (n *Node) askOrFallBack(replica string, standIns <-chan string, r Request) Answer {
	answer := n.ask(replica, r)
	r.HintFor = replica
	for answer.err != nil {
		node, found := <-standIns
		if !found {
			break
		}
		answer = n.ask(node, r)
		answer.replica = replica
	}
	return answer
}

func (n *Node) read(key string) (Object, error) {
	get := Request{Op: "get", Key: key, expires: time.Now().Add(lifetime)}
	standIns := n.standIns(key)
	pending := scatter(n.ring.replicas(key), func(replica string) Answer {
		return n.askOrFallBack(replica, standIns, get)
	})
	// A fallback knows only its hints, so one answer must come from a replica.
	answers, err := gather(pending, N, func(successes []Answer) bool {
		return len(successes) >= R && slices.ContainsFunc(successes, func(a Answer) bool { return a.node == a.replica })
	})
	if err != nil {
		return Object{}, err
	}
	var merged Object
	for _, answer := range answers {
		merged = merged.merge(answer.object)
	}
	put := Request{Op: "put", Key: key, Object: merged, expires: get.expires}
	if n.sloppy {
		go n.readRepair(answers, put)
		return merged, nil
	}
	return merged, n.readRepair(answers, put)
}

// readRepair returns when W replicas have the result of a read, so that no later read returns less.
func (n *Node) readRepair(answers []Answer, put Request) error {
	var current []string
	for _, answer := range answers {
		if answer.object.equal(put.Object) {
			current = append(current, answer.replica)
		}
	}
	if len(current) >= W {
		return nil
	}
	return n.askSome(without(n.ring.replicas(put.Key), current...), W-len(current), put)
}

func (n *Node) write(key string, value *string, context Clock) error {
	expires := time.Now().Add(lifetime)
	object, holders, err := n.create(Request{Op: "create", Key: key, Value: value, Context: context, expires: expires})
	if err != nil {
		return err
	}
	put := Request{Op: "put", Key: key, Object: object, expires: expires}
	others, standIns := without(n.ring.replicas(key), holders...), n.standIns(key)
	pending := scatter(others, func(replica string) Answer {
		answer := n.askOrFallBack(replica, standIns, put)
		if answer.err != nil {
			// This hint does not count for the quorum. Anti-entropy makes up for it if it is lost.
			n.table.Merge(Slot{key, replica}, expires, object)
		}
		return answer
	})
	_, err = gather(pending, len(others), atLeast(W-len(holders)))
	return err
}

// create lets one replica give the write its dot. It returns the new object, and the replicas that have stored it.
func (n *Node) create(r Request) (Object, []string, error) {
	replicas := n.ring.replicas(r.Key)
	if slices.Contains(replicas, n.name) {
		replicas = []string{n.name}
	}
	for _, replica := range replicas {
		// If the request was sent, a second one could give the same write a second dot.
		if answer := n.ask(replica, r); !errors.Is(answer.err, errUnreachable) {
			return answer.object, []string{replica}, answer.err
		}
	}
	if !n.sloppy {
		return Object{}, nil, errRefused
	}
	// A fallback forgets its earlier writes to the key, so it must be a new actor for each.
	dot := n.nextDot()
	dot = Dot{fmt.Sprint(dot.Actor, "-", dot.Counter), 1}
	return n.newVersion(Object{}, dot, r), nil, nil
}

func without(nodes []string, unwanted ...string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return slices.Contains(unwanted, node) })
}
