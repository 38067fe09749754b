# All nodes restart, and write snapshots of the cluster's metadata. Then n1's snapshot is damaged, and n1 becomes the leader.
workload: set
nodes: 3
time: 55s
faults:
  - {at: 2s, fault: stop, nodes: all, for: 1s}
  - {at: 15s, fault: damage, nodes: n1, files: "*_meta_/snapshots/*", for: 500ms}
  - {at: 25s, fault: lead, nodes: n1}
