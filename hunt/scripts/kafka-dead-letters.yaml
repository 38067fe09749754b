# A broker with a replica of the dead-letter topic is down for a while.
nodes: 3
time: 40s
workload: queue
concurrency: 4
faults:
  - {at: 12s, fault: kill, nodes: n2, for: 15s}
