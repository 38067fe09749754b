# sunder campaign pull-request.yaml --plugin kv.py --since origin/main
build: make
budget: 15m
seeds: 2 new
defaults: {workload: register, time: 10s}
parts:
  - systems: compose
    nemeses: [partition, kill]
  - systems: program
    settings:
      nodes: 3
      faults:   # a short run must not wait until the seed chooses all nodes
        - {at: 1s, fault: power-loss, nodes: minority, for: 5s}
        - {at: 8s, fault: power-loss, nodes: all, for: 0.5s}
