# One node loses power and returns, and then all nodes lose power.
nodes: 3
time: 20s
faults:
  - {at: 3s, fault: power-loss, nodes: minority, for: 3s}
  - {at: 9s, fault: power-loss, nodes: all, for: 1s}
