# A node is cut off for seven minutes. Two minutes after it has returned, it dies.
workload: register
options: {w: 1}
keys: 6
rate: 2
time: 10m
faults:
  - {at: 10s, fault: partition, shape: isolate, nodes: n2, for: 410s}
  - {at: 540s, fault: kill, nodes: n2}
