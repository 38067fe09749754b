package main

import (
	"bytes"
	"encoding/json/v2"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
)

// Record sets a slot to an object, or says that the node has caught up. The zero object empties the slot.
type Record struct {
	Slot     Slot   `json:"slot,omitzero"`
	Object   Object `json:"object,omitzero"`
	CaughtUp bool   `json:"caught_up,omitzero"`
}

// Log is a file with one record and its checksum on each line. Only Sync may be called concurrently.
type Log struct {
	path     string
	file     *os.File
	records  int // in the file
	appended atomic.Int64

	syncing sync.Mutex
	synced  atomic.Int64
}

func checksum(text []byte) []byte {
	return fmt.Appendf(nil, "%08x", crc32.ChecksumIEEE(text))
}

func encode(r Record) []byte {
	text, err := json.Marshal(r)
	must(err)
	return fmt.Appendf(nil, "%s %s\n", checksum(text), text)
}

func decode(line []byte) (r Record, ok bool) {
	line, complete := bytes.CutSuffix(line, []byte("\n"))
	sum, text, _ := bytes.Cut(line, []byte(" "))
	ok = complete && bytes.Equal(sum, checksum(text)) && json.Unmarshal(text, &r) == nil
	return r, ok
}

// OpenLog replays the records up to the first torn one, and cuts off the rest, which was never synced.
func OpenLog(directory string, replay func(Record)) *Log {
	l := &Log{path: filepath.Join(directory, "log")}
	var err error
	l.file, err = os.OpenFile(l.path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644)
	must(err)
	content, err := io.ReadAll(l.file)
	must(err)
	size := 0
	for line := range bytes.Lines(content) {
		record, ok := decode(line)
		if !ok {
			break
		}
		replay(record)
		size += len(line)
		l.records++
	}
	must(l.file.Truncate(int64(size)))
	// After a kill, the records and the name of the file may be only in the page cache.
	must(l.file.Sync())
	l.syncDirectory()
	return l
}

func (l *Log) Append(r Record) {
	_, err := l.file.Write(encode(r))
	must(err)
	l.records++
	l.appended.Add(1)
}

// Sync returns when all records appended so far are durable. Concurrent callers share one fsync.
func (l *Log) Sync() {
	wanted := l.appended.Load()
	if l.synced.Load() >= wanted {
		return
	}
	l.syncing.Lock()
	defer l.syncing.Unlock()
	if l.synced.Load() < wanted {
		covered := l.appended.Load()
		must(l.file.Sync())
		l.synced.Store(covered)
	}
}

// Rewrite replaces the file with one that has only these records.
func (l *Log) Rewrite(records []Record) {
	l.syncing.Lock()
	defer l.syncing.Unlock()
	var content []byte
	for _, r := range records {
		content = append(content, encode(r)...)
	}
	file, err := os.OpenFile(l.path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND, 0o644)
	must(err)
	_, err = file.Write(content)
	must(err)
	must(file.Sync())
	must(os.Rename(file.Name(), l.path))
	l.syncDirectory()
	must(l.file.Close())
	l.file, l.records = file, len(records)
	l.synced.Store(l.appended.Load())
}

func (l *Log) syncDirectory() {
	directory, err := os.Open(filepath.Dir(l.path))
	must(err)
	must(directory.Sync())
	must(directory.Close())
}
