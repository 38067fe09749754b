# With synchronous replication, the new primary cannot commit until it has a replica. This takes more than two minutes.
workload: append
time: 250s
recovery_time: 120s
faults:
  - {at: 20s, fault: cut-machine, nodes: leader, for: 220s}
