# Transactions of Ignite 2.18.0 with data on disk: all nodes die at once, and one of them dies again. To repeat the hunt:
#
#   pip install pyignite
#   sunder campaign ignite-disk.yaml --plugin ignite.py
name: ignite-disk
seeds: 301..301
workers: 1
retries: 0
defaults:
  nodes: 3
  time: 70s
  concurrency: 6
  faults:
    - {at: 8s, fault: kill, nodes: all, for: 1s}
    - {at: 45s, fault: kill, nodes: random 1, for: 1s}
parts:
  - systems: ignite
    workloads: append
    settings: [{options: {concurrency: pessimistic, persistence: "true"}}, {options: {concurrency: optimistic, persistence: "true"}}]
