# Two servers that store numbers, and a client with a test template. With BUG=1, the servers lose numbers in a crash.
services:
  db1: &server
    build: {context: ., target: server, args: &args {BASE: "${BASE:-python:3.11-slim}"}}
    environment: {BUG: "${BUG:-}"}
  db2: *server
  client:
    build: {context: ., target: client, args: *args}
