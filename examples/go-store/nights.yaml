# sunder campaign nights.yaml --plugin kv.py
build: make
budget: 2h
defaults: {workload: register}
parts:
  - systems: program
    nemeses: [partition, kill, pause, network, power]
    seeds: 40 new
    defaults: {world: lockstep, nodes: 3, time: 10s, rate: 40}
  - systems: compose   # in containers, for the real kernel and TCP
    nemeses: [partition, kill, pause, network]
    seeds: 5 new
    defaults: {time: 30s}
