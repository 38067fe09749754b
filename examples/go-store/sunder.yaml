name: kv
build: make
client: ./bin/client

files: [bin/kv]
command: bin/kv $DATA $PEERS
port: 8000

timing: {election: 500ms}   # nodes wait so long for each other

defaults:
  world: lockstep
  nemesis: [partition, kill, pause, power]
  dense: true   # short faults that overlap
  time: 10s

tolerance:   # a node exits on purpose if it cannot write
  expected_exits: [{fault: disk-full, log: no space left}]

nightly: {budget: 2h}

pull_request:   # a short run must not wait until the seed chooses the right faults
  seeds: 1 new
  shrink: false
  defaults: {concurrency: 3, time: 2s, rate: 40}
  settings:
    - keys: 1
      faults:
        - {at: 0.2s, fault: partition, shape: isolate, nodes: n1, mode: reject, for: 0.8s}
        - {at: 1s, fault: impair, nodes: n2, delay: 30ms, jitter: 20ms, for: 0.6s}
    - keys: 8
      faults:
        - {at: 0.1s, fault: kill, nodes: n2, for: 0.5s}
        - {at: 0.8s, fault: power-loss, nodes: all, for: 0.05s}
        - {at: 1.5s, fault: power-loss, nodes: all, for: 0.05s}
