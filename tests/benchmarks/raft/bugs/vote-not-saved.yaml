# n3 votes for n2, restarts, and votes for n1 in the same term. Then it follows both.
seeds: 30
again: 0
defaults: {time: 3.3s, rate: 30, keys: 2, concurrency: 30}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.9s, fault: kill, nodes: n1, for: 0.8s}
      - {at: 0.91s, fault: hold-at-failpoint, nodes: n2, failpoint: log leader*, hold: 0.1s, wait: 1.5s, lasting: true}
      - {at: 0.911s, fault: partition, shape: isolate, mode: reject, nodes: n2}
      - {at: 0.912s, fault: kill, nodes: n3, for: 1.05s}
      - {at: 2.7s, fault: partition, mode: reject, between: [[n1], [n2]]}
