# Ignite 2.18.0, which sunder installs itself:
#
#   pip install pyignite
#   sunder campaign ignite.yaml --plugin ignite.py
#   sunder run --client ignite.py --config split-data-centers.yaml
name: ignite
seeds: 1..2
workers: 1
retries: 0
defaults:
  nodes: 3
  time: 45s
  faults:  # one node after another dies and returns
    - {at: 4s, fault: kill, nodes: random 1, for: 2s}
    - {at: 22s, fault: kill, nodes: random 1, for: 2s}
parts:
  - systems: ignite
    workloads: append
    settings: [{options: {concurrency: pessimistic}}, {options: {concurrency: optimistic}}, {options: {concurrency: pessimistic, persistence: "true"}}]
  - systems: ignite
    workloads: cas-register
    settings: [{options: {cache: atomic}}, {options: {cache: transactional}}]
