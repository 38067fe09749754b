package main

import (
	"bufio"
	"encoding/json/v2"
	"errors"
	"net"
	"sync"
	"time"
)

var (
	errUnreachable = errors.New("unreachable") // the request was not sent
	errNoAnswer    = errors.New("no answer")   // it may have had its effect
)

type Request struct {
	ID      uint64         `json:"id,omitzero"`
	Op      string         `json:"op"`
	Key     string         `json:"key,omitzero"`
	Value   *string        `json:"value,omitzero"`
	Context Clock          `json:"context,omitempty"`
	HintFor string         `json:"hint_for,omitzero"`
	Object  Object         `json:"object,omitzero"`
	Digests map[int]uint64 `json:"digests,omitempty"`

	// The nodes share no clock, so the expiry travels as the time since the connection was opened.
	ExpiresNanos int64 `json:"expires_nanos,omitzero"`
	expires      time.Time
}

type Reply struct {
	ID      uint64            `json:"id,omitzero"`
	Error   string            `json:"error,omitzero"`
	Object  Object            `json:"object,omitzero"`
	Objects map[string]Object `json:"objects,omitempty"`
	Nodes   []string          `json:"nodes,omitempty"`
}

// Wire sends and receives lines of JSON. Any number of goroutines may send.
type Wire struct {
	net.Conn
	reader *bufio.Reader
	opened time.Time
}

func (w *Wire) send(message any) {
	line, err := json.Marshal(message)
	must(err)
	w.SetWriteDeadline(time.Now().Add(timeout))
	if _, err := w.Write(append(line, '\n')); err != nil {
		w.Close()
	}
}

func (w *Wire) receive(message any) error {
	line, err := w.reader.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, message)
}

// serve answers the requests of one client or peer, in any order.
func (n *Node) serve(conn net.Conn) {
	wire := &Wire{conn, bufio.NewReader(conn), time.Now()}
	defer wire.Close()
	for {
		var request Request
		if wire.receive(&request) != nil {
			return
		}
		request.expires = wire.opened.Add(time.Duration(request.ExpiresNanos))
		go func() {
			reply, err := n.answer(request)
			if err != nil {
				reply = Reply{Error: err.Error()}
			}
			reply.ID = request.ID
			wire.send(reply)
		}()
	}
}

// Peer is the connection to another node. It is also the failure detector: a timeout closes it.
type Peer struct {
	address string

	mu      sync.Mutex
	wire    *Wire // nil while the peer is unreachable
	lastID  uint64
	waiting map[uint64]chan Reply
}

func (p *Peer) stayConnected() {
	for ; ; time.Sleep(timeout / 2) {
		if wire := p.dial(); wire != nil {
			p.receiveReplies(wire)
		}
	}
}

// dial returns a connection whose two ends were opened less than a timeout apart, or nil.
func (p *Peer) dial() *Wire {
	opened := time.Now()
	conn, err := net.DialTimeout("tcp", p.address, timeout)
	if err != nil {
		return nil
	}
	wire := &Wire{conn, bufio.NewReader(conn), opened}
	wire.SetReadDeadline(opened.Add(timeout))
	wire.send(Request{Op: "hello"})
	if wire.receive(&Reply{}) != nil || time.Since(opened) > timeout {
		wire.Close()
		return nil
	}
	wire.SetReadDeadline(time.Time{})
	return wire
}

func (p *Peer) receiveReplies(wire *Wire) {
	p.mu.Lock()
	p.wire, p.waiting = wire, map[uint64]chan Reply{}
	p.mu.Unlock()
	for {
		var reply Reply
		if wire.receive(&reply) != nil {
			break
		}
		p.mu.Lock()
		if caller, found := p.waiting[reply.ID]; found {
			delete(p.waiting, reply.ID)
			caller <- reply
		}
		p.mu.Unlock()
	}
	wire.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wire = nil
	for _, caller := range p.waiting {
		close(caller)
	}
}

func (p *Peer) call(request Request) (Reply, error) {
	p.mu.Lock()
	wire, replies := p.wire, make(chan Reply, 1)
	if wire == nil {
		p.mu.Unlock()
		return Reply{}, errUnreachable
	}
	p.lastID++
	request.ID, request.ExpiresNanos = p.lastID, int64(request.expires.Sub(wire.opened))
	p.waiting[request.ID] = replies
	p.mu.Unlock()

	timer := time.AfterFunc(timeout, func() { wire.Close() })
	defer timer.Stop()
	wire.send(request)
	reply, answered := <-replies
	switch {
	case !answered:
		return Reply{}, errNoAnswer
	case reply.Error != "":
		return Reply{}, errors.New(reply.Error)
	}
	return reply, nil
}

// call sends a request to any node, including this one.
func (n *Node) call(node string, request Request) (Reply, error) {
	if node == n.name {
		return n.answerPeer(request)
	}
	return n.peers[node].call(request)
}
