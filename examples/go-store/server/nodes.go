package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"time"
)

// A Record is one value of a key. Tiebreak orders concurrent writes with the same version.
type Record struct {
	Key, Value        string
	Version, Tiebreak uint64
}

func (r Record) IsNewerThan(other Record) bool {
	return r.Version > other.Version || r.Version == other.Version && r.Tiebreak > other.Tiebreak
}

// Nodes has the addresses of all nodes, including this one.
type Nodes []string

var client = http.Client{Timeout: 500 * time.Millisecond}

// Exchange offers a record to all nodes, and returns the newest record that a majority of them has afterwards.
func (nodes Nodes) Exchange(record Record) (Record, error) {
	body, _ := json.Marshal(record)
	answers := make(chan *Record, len(nodes))
	for _, node := range nodes {
		go func() { answers <- ask(node, body) }()
	}
	missing := len(nodes)/2 + 1
	for range nodes {
		answer := <-answers
		if answer == nil {
			continue
		}
		if answer.IsNewerThan(record) {
			record = *answer
		}
		if missing--; missing == 0 {
			return record, nil
		}
	}
	return record, errors.New("no majority")
}

// ask returns the answer of one node, or nil if there is none.
func ask(node string, body []byte) (answer *Record) {
	response, err := client.Post("http://"+node+"/replica", "application/json", bytes.NewReader(body))
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	if json.NewDecoder(response.Body).Decode(&answer) != nil {
		return nil
	}
	return answer
}
