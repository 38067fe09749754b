# All nodes restart, and write snapshots of the cluster's metadata. Then n1's snapshot is damaged, and n1 becomes the leader.
workload: set
nodes: 3
time: 58s
faults:
  - {at: 2s, fault: stop, nodes: all, for: 1s}
  - {at: 13s, fault: lead, nodes: n2}   # if n1 led now, the next election would repair its copy
  - {at: 18s, fault: damage, nodes: n1, files: "*_meta_/snapshots/*", for: 500ms}
  - {at: 28s, fault: lead, nodes: n1}
