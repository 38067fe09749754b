# The first lines of nats.yaml have the command.
#
# The account is full for three seconds.
nodes: 3
time: 25s
keys: 3
rate: 10
faults:
  - {at: 4s, fault: full, nodes: n1, for: 3s}
