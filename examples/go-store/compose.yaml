# Run `make` first.
x-node: &node
  build: .
  command: ["kv1:8000", "kv2:8000", "kv3:8000"]

services:
  kv1: *node
  kv2: *node
  kv3: *node
