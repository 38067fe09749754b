# A full disk tears an entry of n2. Later, only n1 and n2 have some writes, and n2 restarts and goes on with n3.
seeds: 30
again: 0
defaults: {time: 4s, rate: 80, keys: 20, concurrency: 15}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.8s, fault: fill-disk, nodes: n2, for: 0.1s}
      - {at: 2.6s, fault: kill, nodes: n3, for: 0.5s}
      - {at: 3s, fault: kill, nodes: n2, for: 0.1s}
      - {at: 3.01s, fault: partition, shape: isolate, mode: reject, nodes: n1}
