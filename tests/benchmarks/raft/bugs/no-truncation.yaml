# The old leader comes back with entries that nobody else has, and leads again.
seeds: 30
again: 0
defaults: {time: 3.6s, rate: 30, keys: 30, concurrency: 30}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.9s, fault: partition, shape: isolate, mode: reject, nodes: n1, for: 1.3s}
      - {at: 2.6s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 2.61s, fault: pause, nodes: n1, for: 0.69s}
