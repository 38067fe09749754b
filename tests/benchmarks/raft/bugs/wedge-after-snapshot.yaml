# n2 needs a snapshot. If n1 leads, it later needs n2 for a majority.
seeds: 30
again: 0
defaults: {time: 5s, rate: 30, options: snapshot_count=5, outage_max: 2s}
settings:
  - faults:
      - {at: 0.8s, fault: kill, nodes: n2, for: 1s}
      - {at: 2.1s, fault: kill, nodes: n3}
