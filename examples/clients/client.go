// A sunder client for Redis. Build it with `go build client.go`.
package main

import (
	"encoding/json"
	"fmt"
	"net/textproto"
	"os"
	"strings"
)

type request struct {
	ID, Value json.RawMessage
	F, Key    string
	Node      struct{ Address string }
}

type answer = map[string]any

var redis *textproto.Conn

func perform(r request) (a answer, err error) {
	var line string
	switch r.F {
	case "open":
		redis, err = textproto.Dial("tcp", r.Node.Address+":6379")
	case "close":
		if redis != nil {
			redis.Close()
		}
	case "write":
		redis.PrintfLine("SET %s '%s'", r.Key, r.Value)
		line, err = redis.ReadLine()
	case "read":
		redis.PrintfLine("GET %s", r.Key)
		if line, err = redis.ReadLine(); strings.HasPrefix(line, "$") && line != "$-1" {
			line, err = redis.ReadLine()
			return answer{"type": "ok", "value": line}, err
		}
	}
	if strings.HasPrefix(line, "-") { // Redis has refused the command, for example on a replica.
		return answer{"type": "fail", "error": line}, nil
	}
	return answer{"type": "ok"}, err
}

func main() {
	fmt.Println(`{"operations": ["read", "write"], "port": 6379}`)
	requests, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for r := (request{}); requests.Decode(&r) == nil; r = (request{}) {
		a, err := perform(r)
		if err != nil { // The command may or may not have reached Redis.
			a = answer{"type": "info", "error": err.Error()}
		}
		a["id"] = r.ID
		answers.Encode(a)
	}
}
