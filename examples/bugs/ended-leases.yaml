# Clients wait longer for a lock than their leases last. There are no faults.
workload: lock
nodes: 3
keys: 3
hold: 10s
nemesis: none
time: 30s
options: {lease_seconds: 4}
