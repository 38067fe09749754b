# Builds the server for the Linux of the containers, and the client for this machine.
# `make FLAGS='-cover -covermode=atomic'` builds a server that measures its coverage.
BUILD = CGO_ENABLED=0 go build -trimpath -buildvcs=false

all:
	GOOS=linux $(BUILD) $(FLAGS) -o bin/kv ./server
	$(BUILD) -o bin/client ./client
