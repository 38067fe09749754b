# Only n1 and n2 have some writes. n2 loses power, and goes on with n3.
seeds: 30
again: 0
defaults: {time: 1.9s, rate: 100, keys: 10, concurrency: 30}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.8s, fault: kill, nodes: n3, for: 0.3s}
      - {at: 1s, fault: power-loss, nodes: n2, for: 0.1s}
      - {at: 1.001s, fault: kill, nodes: n1}
