# Transactions that stay open for up to 50 ms. There are no faults.
workload: write-skew
nodes: 1
nemesis: none
hold: 50ms
time: 10s
