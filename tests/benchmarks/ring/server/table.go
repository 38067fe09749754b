package main

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

var errExpired = errors.New("the operation has expired")

// Slot names the node's own copy of a key, or the hint that it keeps for another node.
type Slot struct {
	Key     string `json:"key"`
	HintFor string `json:"hint_for,omitzero"`
}

// Entry is the content of a slot.
type Entry struct {
	Slot
	Object
	changed time.Time
}

// Table holds all objects in memory, and logs each change. Call Sync before any of it leaves the node.
type Table struct {
	ring           *Ring
	compactRecords int
	opened         time.Time

	mu       sync.Mutex
	log      *Log
	entries  map[Slot]Entry
	digests  []uint64             // for each arc, the XOR of the digests of the node's own objects
	emptied  map[string]time.Time // when a slot of each key was last emptied
	caughtUp bool
}

func OpenTable(directory string, ring *Ring, compactRecords int) *Table {
	t := &Table{
		ring:           ring,
		compactRecords: compactRecords,
		opened:         time.Now(),
		entries:        map[Slot]Entry{},
		digests:        make([]uint64, len(ring.tokens)),
		emptied:        map[string]time.Time{},
	}
	t.log = OpenLog(directory, t.apply)
	return t
}

func (t *Table) apply(r Record) {
	if r.CaughtUp {
		t.caughtUp = true
		return
	}
	key := r.Slot.Key
	if r.Slot.HintFor == "" {
		t.digests[t.ring.arc(key)] ^= t.entries[r.Slot].digest(key) ^ r.Object.digest(key)
	}
	if r.Object.isMissing() {
		delete(t.entries, r.Slot)
		t.emptied[key] = time.Now()
	} else {
		t.entries[r.Slot] = Entry{r.Slot, r.Object, time.Now()}
	}
}

func (t *Table) commit(r Record) {
	t.log.Append(r)
	t.apply(r)
	if t.log.records > len(t.entries)+t.compactRecords {
		t.compact()
	}
}

func (t *Table) compact() {
	var records []Record
	for _, e := range t.sorted(func(Entry) bool { return true }) {
		records = append(records, Record{Slot: e.Slot, Object: e.Object})
	}
	if t.caughtUp {
		records = append(records, Record{CaughtUp: true})
	}
	t.log.Rewrite(records)
}

func (t *Table) sorted(wanted func(Entry) bool) []Entry {
	var entries []Entry
	for _, e := range t.entries {
		if wanted(e) {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Key, b.Key), cmp.Compare(a.HintFor, b.HintFor))
	})
	return entries
}

func (t *Table) Sync() {
	t.log.Sync()
}

func (t *Table) Get(slot Slot) Object {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.entries[slot].Object
}

func (t *Table) Select(wanted func(Entry) bool) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sorted(wanted)
}

// Change replaces an object atomically, unless the operation has expired. It returns the new object.
func (t *Table) Change(slot Slot, expires time.Time, change func(Object) Object) (Object, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Now().After(expires) {
		return Object{}, errExpired
	}
	old := t.entries[slot].Object
	changed := change(old)
	if !changed.equal(old) {
		t.commit(Record{Slot: slot, Object: changed})
	}
	return changed, nil
}

func (t *Table) Merge(slot Slot, expires time.Time, incoming Object) error {
	_, err := t.Change(slot, expires, incoming.merge)
	return err
}

// Remove empties a slot if it still has the expected object.
func (t *Table) Remove(slot Slot, expires time.Time, expected Object) error {
	_, err := t.Change(slot, expires, func(current Object) Object {
		if current.equal(expected) {
			return Object{}
		}
		return current
	})
	return err
}

func (t *Table) Digests() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.digests)
}

// Quiet returns the node's own object, and whether the key has had no change and no hint for a period.
func (t *Table) Quiet(key string, period time.Duration) (Object, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.entries[Slot{Key: key}]
	for _, node := range t.ring.replicas(key) {
		if _, found := t.entries[Slot{key, node}]; found {
			return own.Object, false
		}
	}
	return own.Object, min(time.Since(t.opened), time.Since(own.changed), time.Since(t.emptied[key])) > period
}

// ForgetEmptied frees the notes that Quiet no longer needs for this period.
func (t *Table) ForgetEmptied(period time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.emptied, func(_ string, at time.Time) bool { return time.Since(at) > period })
}

func (t *Table) CaughtUp() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.caughtUp
}

func (t *Table) SetCaughtUp() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.commit(Record{CaughtUp: true})
}
