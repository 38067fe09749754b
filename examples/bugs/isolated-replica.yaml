# A node without the primary copy is cut off.
workload: set
nodes: 3
time: 20s
faults:
  - {at: 4s, fault: partition, between: [[majority with leader], [minority]], mode: reject, for: 10s}
