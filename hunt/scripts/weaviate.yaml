# Weaviate 1.35.2. To repeat the hunt:
#
#   git clone --depth 1 --branch v1.35.2 https://github.com/weaviate/weaviate source && mkdir weaviate-1.35.2
#   (cd source && CGO_ENABLED=0 go build -o ../weaviate-1.35.2/weaviate ./cmd/weaviate-server)
#   sunder campaign weaviate.yaml --plugin weaviate.py --option release=weaviate-1.35.2
name: weaviate
workers: 1
retries: 0
defaults:
  nodes: 3
  keys: 30
  time: 25s
  faults:  # one node after another dies and returns
    - {at: 3s, fault: kill, nodes: n3, for: 4s}
    - {at: 14s, fault: kill, nodes: n2, for: 4s}
parts:
  - systems: weaviate
    workloads: register
    settings: [{options: {writes: patch}}, {options: {writes: replace}}]
    seeds: 1..3
