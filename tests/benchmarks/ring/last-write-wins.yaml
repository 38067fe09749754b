# The store with strict quorums, in which the last write wins.
name: ring
build: make
client: last_write_wins_client.py

nodes: 5
port: 8000
files: [bin/ring]
environment: {GOMAXPROCS: "1"}   # fewer system calls, so lockstep is faster
peer: $NODE=$ADDRESS:$PORT
command: >-
  exec bin/ring -name $NODE -listen :$PORT -members $PEERS -data $DATA -versions $VERSIONS -quorums $QUORUMS
  -repair 2s -hint-window 3s -grace 5s -compact-records $COMPACT_RECORDS

options:
  versions: last-write-wins
  quorums: strict
  compact_records: [500, 20]

guarantees: {register: "eventual within 10 s, session"}
timing: {repair: 2s, hint_window: 3s, grace: 5s}
replication: {replicas: 3, copies_min: 2, durable_replicas: true}

tolerance:
  fails_over: true
  survives: [wipe]
  expected_exits: [{fault: disk-full, log: no space left}]
  excluded_faults:
    new-address: each node has a fixed list of addresses
    clock: timestamps order the writes

defaults:
  world: lockstep
