# n1 and n4 miss the same writes. n4 catches up and becomes the leader. Then n1 catches up from it.
seeds: 10
again: 0
defaults: {system: zookeeper, world: lockstep, nodes: 5, time: 5s, recovery_time: 3s, rate: 10, keys: 20, options: preallocation_kb=16}
settings:
  - faults:
      - {at: 0.1s, fault: kill, nodes: n1, for: 3.9s}
      - {at: 0.9s, fault: kill, nodes: n4, for: 1s}
      - {at: 2.7s, fault: kill, nodes: n5}
