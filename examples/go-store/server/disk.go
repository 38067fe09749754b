package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"sync"
)

// A Disk keeps the newest record of each key. Its file has a line for each record, with a checksum.
type Disk struct {
	lock    sync.Mutex
	file    *os.File
	records map[string]Record
}

func OpenDisk(path string) (*Disk, error) {
	file, err := os.OpenFile(filepath.Join(path, "records"), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(file)
	if err != nil {
		return nil, err
	}
	disk, size := &Disk{file: file, records: map[string]Record{}}, 0
	for _, line := range bytes.SplitAfter(content, []byte("\n")) {
		var record Record
		if len(line) < 9 || json.Unmarshal(line[9:], &record) != nil || !bytes.Equal(line, encode(record)) {
			break // the end of the file, or a write that a power loss has torn
		}
		disk.records[record.Key] = record
		size += len(line)
	}
	directory, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer directory.Close()
	return disk, errors.Join(file.Truncate(int64(size)), file.Sync(), directory.Sync())
}

func encode(record Record) []byte {
	text, _ := json.Marshal(record)
	return fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(text), text)
}

// Keep stores a record unless there is a newer one. It returns the newest record of the key.
func (disk *Disk) Keep(record Record) Record {
	disk.lock.Lock()
	defer disk.lock.Unlock()
	if known, found := disk.records[record.Key]; found && !record.IsNewerThan(known) {
		return known
	}
	if record.Version > 0 {
		_, err := disk.file.Write(encode(record))
		must(err)
		must(disk.file.Sync())
		disk.records[record.Key] = record
	}
	return record
}

// must ends the program after an error of the disk, because the content of the file is then unknown.
func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (disk *Disk) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var record Record
	if err := json.NewDecoder(r.Body).Decode(&record); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	json.NewEncoder(w).Encode(disk.Keep(record))
}
