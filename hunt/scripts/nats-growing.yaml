# The first lines of nats.yaml have the command.
#
# A stream gets two more replicas. Three seconds later, all nodes die, and start again.
workload: register
nodes: 3
time: 15s
faults:
  - {at: 3s, fault: grow, nodes: n1}
  - {at: 6s, fault: kill, nodes: all, for: 1s}
