# n2 wins a term, and reaches nobody. n1 wins the next one, and commits an older entry. Then n2 wins again.
seeds: 30
again: 0
defaults: {time: 4s, rate: 30, keys: 2, concurrency: 30, options: batch=1}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.9s, fault: partition, shape: isolate, mode: reject, nodes: n1}
      - {at: 0.91s, fault: hold-at-failpoint, nodes: n2, failpoint: log leader*, hold: 0.1s, wait: 1.5s, lasting: true}
      - {at: 0.911s, fault: partition, shape: isolate, mode: reject, nodes: n2}
      - {at: 1.65s, fault: hold-at-failpoint, nodes: n1, failpoint: main.Raft.commitTo, hold: 0.1s, wait: 1.5s, lasting: true}
      - {at: 1.651s, fault: partition, shape: isolate, mode: reject, nodes: n1}
