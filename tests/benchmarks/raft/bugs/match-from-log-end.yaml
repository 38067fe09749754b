# A link becomes slow amid concurrent writes, and then breaks.
seeds: 30
again: 0
defaults: {time: 2s, rate: 100, keys: 5, concurrency: 30}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.8s, fault: impair, nodes: n1, delay: 60ms, for: 0.4s}
      - {at: 1.15s, fault: partition, shape: isolate, mode: reject, nodes: n1}
