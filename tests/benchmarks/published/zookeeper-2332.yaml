# n1 crashes after it has created a file of its log, and before it writes the header.
seeds: 10
again: 0
defaults: {system: zookeeper, world: lockstep, nodes: 3, time: 2s, rate: 30, options: "snap_count=10,preallocation_kb=16"}
settings:
  - faults:
      - {at: 0.2s, fault: kill-at-failpoint, nodes: n1, failpoint: after create */log.*, for: 0.2s}
