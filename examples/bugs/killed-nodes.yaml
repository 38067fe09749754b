# One node dies and returns. Then all nodes die, and n3 dies again as soon as it is back.
nodes: 3
time: 36s
faults:
  - {at: 3s, fault: kill, nodes: minority, for: 3s}
  - {at: 8s, fault: kill, nodes: all, for: 3700ms}
  - {at: 12s, fault: kill, nodes: n3, for: 2400ms}
  - {at: 17s, fault: kill, nodes: n3, for: 17s}   # so long that the others elect a leader and serve clients
