# sunder run --client ignite.py --config split-data-centers.yaml
#
# The two data centers lose their connection. Before the network heals, the nodes of the second data center are killed, so that they can join again.
workload: register
nodes: 4
keys: 60
time: 32s
faults:
  - {at: 6s, fault: partition, between: [[n1, n2], [n3, n4]], for: 14s}
  - {at: 17s, fault: kill, nodes: [n3, n4], for: 4s}
