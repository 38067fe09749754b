# Fifteen clients add to one set at the same time. There are no faults.
workload: set
keys: 1
concurrency: 15
rate: 100
time: 9s
nemesis: none
