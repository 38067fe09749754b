# Only n1 and n2 have some writes. n2 crashes while it compacts its log, and goes on with n3.
seeds: 30
again: 0
defaults: {time: 2.3s, rate: 100, keys: 50, concurrency: 30, options: snapshot_count=5}
settings:
  - faults:
      - {at: 0s, fault: kill, nodes: [n2, n3], for: 0.6s}
      - {at: 0.01s, fault: pause, nodes: n1, for: 0.69s}   # n1 times out first, and leads
      - {at: 0.8s, fault: kill, nodes: n3, for: 0.7s}
      - {at: 0.81s, fault: impair, nodes: n1, delay: 30ms}
      - {at: 1s, fault: kill-at-failpoint, nodes: n2, failpoint: after truncate log, hold: 0s, for: 0.5s}
      - {at: 1.3s, fault: partition, shape: isolate, mode: reject, nodes: n1}
