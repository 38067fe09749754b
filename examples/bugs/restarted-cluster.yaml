# The same as damaged-snapshot.yaml, but without the damage.
workload: set
nodes: 3
time: 55s
faults:
  - {at: 2s, fault: stop, nodes: all, for: 1s}
  - {at: 15s, fault: kill, nodes: n1, for: 500ms}
  - {at: 25s, fault: lead, nodes: n1}
