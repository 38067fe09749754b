// The client with which sunder tests the store. It reads requests and writes answers as lines of JSON.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

type request struct {
	ID, Value json.RawMessage
	F, Key    string
	Node      struct{ Address string }
}

// unavailable is the answer of a node that cannot reach a majority.
type unavailable struct{ error }

var client = http.Client{Timeout: 2 * time.Second}

func call(method, url string, body []byte) (value any, err error) {
	question, err := http.NewRequest(method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := client.Do(question)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode == http.StatusServiceUnavailable {
		return nil, unavailable{errors.New(string(text))}
	} else if response.StatusCode != http.StatusOK {
		return nil, errors.New(string(text))
	}
	if len(text) > 0 {
		value = string(text)
	}
	return value, err
}

func main() {
	fmt.Println(`{"operations": ["read", "write", "leader"]}`)
	requests, answers, url := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout), ""
	for r := (request{}); requests.Decode(&r) == nil; r = (request{}) {
		var value any
		var err error
		switch r.F {
		case "open":
			url = "http://" + r.Node.Address + ":8000/"
		case "read":
			value, err = call("GET", url+"kv/"+r.Key, nil)
		case "write":
			value, err = call("PUT", url+"kv/"+r.Key, bytes.Trim(r.Value, `"`)) // a number, or a large value as text
		case "leader":
			value, err = call("GET", url+"leads", nil)
			value = value == "true"
		}
		answer := map[string]any{"id": r.ID, "type": "ok", "value": value}
		if err != nil { // A write without a majority may still have reached a node.
			answer["type"], answer["error"] = "info", err.Error()
		}
		if errors.As(err, &unavailable{}) { // sunder classifies the errors of the network itself.
			answer["error_class"] = "unavailable"
		}
		answers.Encode(answer)
	}
}
