# The same as damaged-snapshot.yaml, but without the damage.
workload: set
nodes: 3
time: 58s
faults:
  - {at: 2s, fault: stop, nodes: all, for: 1s}
  - {at: 13s, fault: lead, nodes: n2}
  - {at: 18s, fault: kill, nodes: n1, for: 500ms}
  - {at: 28s, fault: lead, nodes: n1}
