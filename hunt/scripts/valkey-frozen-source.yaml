# The slots of a node move to another one, and the node freezes at this moment, for longer than it stops writes.
nodes: 3
time: 42s
workload: set
faults:
  - {at: 2000ms, fault: migration, nodes: n1}
  - {at: 2000ms, fault: pause, nodes: n1, for: 2s}
  - {at: 7000ms, fault: migration, nodes: n2}
  - {at: 7050ms, fault: pause, nodes: n2, for: 2s}
  - {at: 12000ms, fault: migration, nodes: n1}
  - {at: 12100ms, fault: pause, nodes: n1, for: 2s}
  - {at: 17000ms, fault: migration, nodes: n2}
  - {at: 17150ms, fault: pause, nodes: n2, for: 2s}
  - {at: 22000ms, fault: migration, nodes: n1}
  - {at: 22200ms, fault: pause, nodes: n1, for: 2s}
  - {at: 27000ms, fault: migration, nodes: n2}
  - {at: 27300ms, fault: pause, nodes: n2, for: 2s}
  - {at: 32000ms, fault: migration, nodes: n1}
  - {at: 32400ms, fault: pause, nodes: n1, for: 2s}
  - {at: 37000ms, fault: migration, nodes: n2}
  - {at: 37600ms, fault: pause, nodes: n2, for: 2s}
