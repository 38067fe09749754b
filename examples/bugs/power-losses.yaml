# One node loses power and returns, and then all nodes lose power.
nodes: 3
time: 32s
faults:
  - {at: 3s, fault: power-loss, nodes: minority, for: 15s}   # so long that the others elect a leader and serve clients
  - {at: 21s, fault: power-loss, nodes: all, for: 1s}
