# Builds the server for the Linux of the containers.
all:
	GOOS=linux CGO_ENABLED=0 go build -trimpath -buildvcs=false -o bin/ring ./server
