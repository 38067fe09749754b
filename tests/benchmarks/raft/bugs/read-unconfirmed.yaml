# The old leader is read after the others have taken a write.
seeds: 30
again: 0
defaults: {time: 2.5s, rate: 30, keys: 1, concurrency: 30}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.9s, fault: partition, shape: isolate, mode: reject, nodes: n1}
