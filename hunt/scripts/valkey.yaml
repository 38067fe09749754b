# Slots move between nodes while faults strike. The first lines of valkey.py say how to get the release. To repeat the hunt:
#
#   sunder campaign valkey.yaml --plugin valkey.py --option release=valkey-9.1.0
name: hunt-valkey
defaults: {time: 30s}
workers: 1
retries: 0
parts:
  - systems: valkey
    workloads: [set, register]
    nemeses: [[migration, partition], [migration, pause], [migration, kill]]
    settings: [{nodes: 3, keys: 20}]
    seeds: 1..2
