# A node is cut off, misses writes, and comes back with old values.
workload: register
keys: 5
time: 15s
faults:
  - {at: 3s, fault: partition, shape: isolate, nodes: n2, for: 6s}
