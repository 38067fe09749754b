package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// Dot identifies one write. The counter of an actor grows across all keys, so it outlives reaped tombstones.
type Dot struct {
	Actor   string `json:"actor"`
	Counter uint64 `json:"counter"`
}

func (d Dot) compare(other Dot) int {
	return cmp.Or(cmp.Compare(d.Actor, other.Actor), cmp.Compare(d.Counter, other.Counter))
}

// Clock is a version vector: the highest counter of each actor that has written a key.
type Clock map[string]uint64

func (c Clock) covers(d Dot) bool {
	return c[d.Actor] >= d.Counter
}

func (c Clock) join(other Clock) Clock {
	joined := Clock{}
	maps.Copy(joined, c)
	for actor, counter := range other {
		joined[actor] = max(joined[actor], counter)
	}
	return joined
}

// Stamp orders the writes if the last one wins.
type Stamp struct {
	Nanos int64 `json:"nanos"`
	Dot   Dot   `json:"dot"`
}

func (s Stamp) compare(other Stamp) int {
	return cmp.Or(cmp.Compare(s.Nanos, other.Nanos), s.Dot.compare(other.Dot))
}

type Version struct {
	Dot   Dot    `json:"dot"`
	Value string `json:"value"`
}

func sortVersions(versions []Version) {
	slices.SortFunc(versions, func(a, b Version) int { return a.Dot.compare(b.Dot) })
}

// Object is the immutable state of a key. It has a clock with siblings, and a stamp if the last write wins.
// An object without versions is a tombstone. The zero object stands for a missing key.
type Object struct {
	Clock    Clock     `json:"clock,omitempty"`
	Stamp    Stamp     `json:"stamp,omitzero"`
	Versions []Version `json:"versions,omitempty"` // sorted by their dots
}

func (o Object) isMissing() bool {
	return o.equal(Object{})
}

func (o Object) isTombstone() bool {
	return len(o.Versions) == 0 && !o.isMissing()
}

func (o Object) equal(other Object) bool {
	return o.Stamp == other.Stamp && maps.Equal(o.Clock, other.Clock) && slices.Equal(o.Versions, other.Versions)
}

// digest is what anti-entropy compares.
func (o Object) digest(key string) uint64 {
	if o.isMissing() {
		return 0
	}
	return hash(fmt.Sprint(key, o.Clock, o.Stamp, o.Versions))
}

// merge is commutative, associative and idempotent. A version goes if the other side has seen and dropped it.
func (o Object) merge(other Object) Object {
	switch o.Stamp.compare(other.Stamp) {
	case 1:
		return o
	case -1:
		return other
	}
	merged := Object{Clock: o.Clock.join(other.Clock), Stamp: o.Stamp}
	for _, v := range o.Versions {
		if slices.Contains(other.Versions, v) || !other.Clock.covers(v.Dot) {
			merged.Versions = append(merged.Versions, v)
		}
	}
	for _, v := range other.Versions {
		if !slices.Contains(o.Versions, v) && !o.Clock.covers(v.Dot) {
			merged.Versions = append(merged.Versions, v)
		}
	}
	sortVersions(merged.Versions)
	return merged
}

// update replaces the siblings that a client has read with a value, or with nothing.
// The object must know all earlier writes of the dot's actor to this key.
func (o Object) update(context Clock, dot Dot, value *string) Object {
	updated := o.merge(Object{Clock: context})
	if value == nil {
		return updated
	}
	updated.Clock[dot.Actor] = dot.Counter
	updated.Versions = append(updated.Versions, Version{dot, *value})
	sortVersions(updated.Versions)
	return updated
}

// overwrite replaces the object with a value, or with nothing, if the last write wins.
func (o Object) overwrite(nanos int64, dot Dot, value *string) Object {
	written := Object{Stamp: Stamp{max(nanos, o.Stamp.Nanos+1), dot}}
	if value != nil {
		written.Versions = []Version{{dot, *value}}
	}
	return written
}
