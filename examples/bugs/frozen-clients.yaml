# Clients freeze for 5 s, but the leases of their locks last only 2 s.
system: etcd
workload: lock
nodes: 3
keys: 3
hold: 10s
time: 22s
faults:
  - {at: 3s, fault: pause-clients, clients: [0, 1, 2, 3, 4], for: 5s}
  - {at: 9s, fault: pause-clients, clients: [5, 6, 7, 8, 9], for: 5s}
  - {at: 15s, fault: pause-clients, clients: [0, 1, 2, 3, 4], for: 5s}
