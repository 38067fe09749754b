# kine 0.17.8 has seven bugs that need no faults. To repeat the hunt:
#
#   GOBIN=$PWD/kine-0.17.8 go install github.com/k3s-io/kine@v0.17.8
#   pip install grpcio-tools
#   sunder campaign kine.yaml --option release=kine-0.17.8 --plugin kine.py --plugin kine_pages.py --plugin kine_leases.py --plugin kine_deletes.py --plugin kine_puts.py
name: hunt-kine
defaults: {time: 15s, nemesis: none}
workers: 1
retries: 0
parts:
  - {systems: kine, workloads: watch, settings: [{nodes: 3, keys: 20, concurrency: 20}], seeds: 2}
  - {systems: kinepages, workloads: watch, settings: [{nodes: 1, keys: 30, options: {database: sqlite}}], seeds: 2}
  - {systems: kineleases, settings: [{nodes: 1, concurrency: 20, time: 30s, options: {database: sqlite}}], seeds: 2}
  - systems: kinedeletes
    settings: [{nodes: 1, options: {database: sqlite}}, {nodes: 1, options: {database: sqlite, previous: true}}]
    seeds: 2
  # Confirmed puts that a watch never shows; and a put and a delete at the same time, which crash the server.
  - {systems: kineputs, workloads: watch, settings: [{nodes: 1, keys: 3, options: {database: sqlite}}], seeds: 2}
  - {systems: kineputs, workloads: register, settings: [{nodes: 1, keys: 1, concurrency: 20, rate: 2000, options: {database: sqlite}}], seeds: 2}
