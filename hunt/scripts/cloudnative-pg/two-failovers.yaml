# A bulk load runs while the machine of the primary is cut off, together with the replica on the same machine. A minute after the
# machine has returned, the new primary fails too.
workload: append
time: 300s
recovery_time: 120s
faults:
  - {at: 20s, fault: bulk-load, nodes: leader}
  - {at: 22s, fault: cut-machine, nodes: leader, for: 110s}
  - {at: 210s, fault: delete-pod, nodes: leader}
