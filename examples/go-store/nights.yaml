# sunder campaign nights.yaml --plugin kv.py
build: make
budget: 2h
seeds: 20 new
defaults: {workload: register, time: 30s}
parts:
  - systems: compose
    nemeses: [partition, kill, pause, network]
  - systems: program
    nemeses: power
    defaults: {nodes: 3}
