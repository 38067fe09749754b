# A node dies for seven seconds while clients write. Only hinted handoff can bring it up to date.
workload: register
keys: 12
time: 12s
options: {read_repair: off, anti_entropy: false}
faults:
  - {at: 3s, fault: kill, nodes: n1, for: 7s}
