# n1 is cut off from the other nodes, but not from the clients.
nodes: 3
time: 18s
faults:
  - {at: 3s, fault: partition, shape: isolate, nodes: n1, for: 12s}
