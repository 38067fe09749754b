# The primary is cut off from the other nodes, but not from the clients. Packets are rejected, because MongoDB notices dropped ones
# only after many seconds.
workload: set
nodes: 3
time: 28s
faults:
  - {at: 4s, fault: partition, shape: isolate, nodes: leader, mode: reject, for: 20s}
