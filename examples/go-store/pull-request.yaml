# sunder campaign pull-request.yaml --plugin kv.py --since origin/main
build: make
budget: 15m
seeds: 1 new
shrink: false   # these runs are short already
defaults: {system: program, world: lockstep, workload: register, nodes: 3, concurrency: 3, time: 2s, rate: 40}
settings:   # a short run must not wait until the seed chooses the right faults
  - keys: 1
    faults:
      - {at: 0.2s, fault: partition, shape: isolate, nodes: n1, mode: reject, for: 0.8s}
      - {at: 1s, fault: impair, nodes: n2, delay: 30ms, jitter: 20ms, for: 0.6s}
  - keys: 8
    faults:
      - {at: 0.1s, fault: kill, nodes: n2, for: 0.5s}
      - {at: 0.8s, fault: power-loss, nodes: all, for: 0.05s}
      - {at: 1.5s, fault: power-loss, nodes: all, for: 0.05s}
