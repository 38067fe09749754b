# All nodes die soon after the stream was made. The next leader of the cluster's metadata deletes it.
nodes: 3
time: 36s
faults:
  - {at: 3s, fault: kill, nodes: all, for: 1s}
  - {at: 17s, fault: kill, nodes: n3, for: 17s}   # so long that the others elect a leader and serve clients
