# Somebody gives n3 the address of another member, and etcd refuses. Then the other nodes restart.
nodes: 3
time: 15s
workload: register
faults:
  - {at: 2s, fault: refused-update, nodes: n3}
  - {at: 4s, fault: rolling-restart, nodes: [n1, n2], up: 2s}
