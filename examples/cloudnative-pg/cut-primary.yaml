# The machine of the primary is cut off for longer than the operator needs to promote another instance.
workload: append
time: 150s
recovery_time: 120s
faults:
  - {at: 20s, fault: cut-machine, nodes: leader, for: 110s}
