# The node with the primary copy is cut off from the other nodes, but not from the clients.
workload: set
nodes: 3
time: 20s
faults:
  - {at: 4s, fault: partition, shape: isolate, nodes: leader, mode: reject, for: 10s}
