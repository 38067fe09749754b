# Ten clients add to ten counters. There are no faults.
workload: counter
nodes: 1
nemesis: none
time: 10s
