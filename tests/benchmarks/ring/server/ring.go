package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
)

const tokensPerNode = 4

type token struct {
	position uint64
	node     string
}

// Ring places keys by consistent hashing. Arc i has the positions after token i-1, up to token i.
type Ring struct {
	nodes  []string
	tokens []token
}

func hash(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(sum[:])
}

func NewRing(nodes []string) *Ring {
	r := &Ring{nodes: nodes}
	for _, node := range nodes {
		for i := range tokensPerNode {
			r.tokens = append(r.tokens, token{hash(fmt.Sprint(node, "/", i)), node})
		}
	}
	slices.SortFunc(r.tokens, func(a, b token) int { return cmp.Compare(a.position, b.position) })
	return r
}

func (r *Ring) arc(key string) int {
	i, _ := slices.BinarySearchFunc(r.tokens, hash(key), func(t token, position uint64) int {
		return cmp.Compare(t.position, position)
	})
	return i % len(r.tokens)
}

// walk lists each node once, clockwise from an arc.
func (r *Ring) walk(arc int) []string {
	var nodes []string
	for i := range r.tokens {
		if node := r.tokens[(arc+i)%len(r.tokens)].node; !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// replicas lists the nodes that store a key.
func (r *Ring) replicas(key string) []string {
	return r.walk(r.arc(key))[:N]
}

// fallbacks lists the nodes that stand in for replicas in a sloppy quorum.
func (r *Ring) fallbacks(key string) []string {
	return r.walk(r.arc(key))[N:]
}

// sharedArcs lists the arcs of which both nodes are replicas.
func (r *Ring) sharedArcs(one, other string) []int {
	var arcs []int
	for arc := range r.tokens {
		if replicas := r.walk(arc)[:N]; slices.Contains(replicas, one) && slices.Contains(replicas, other) {
			arcs = append(arcs, arc)
		}
	}
	return arcs
}
