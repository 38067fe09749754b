# Builds the server for the Linux of the containers, and the client for this machine.
BUILD = CGO_ENABLED=0 go build -trimpath -buildvcs=false

all:
	GOOS=linux $(BUILD) -o bin/kv ./server
	$(BUILD) -o bin/client ./client
