name: kv
build: make
client: ./bin/client

files: [bin/kv]   # each node gets these
command: bin/kv $DATA $PEERS   # its data folder, and all nodes
port: 8000

timing: {election: 500ms}   # the store's election timeout

defaults:
  world: lockstep   # where the nodes run
  nemesis: [partition, kill, pause, power]
  dense: true   # short faults that overlap
  time: 10s

tolerance:   # a node exits on purpose if it cannot write
  expected_exits: [{fault: disk-full, log: no space left}]

nightly: {budget: 2h}
pull_request: {budget: 5m, shrink: false}
