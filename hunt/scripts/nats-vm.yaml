# The newest NATS in the emulated machine, where the seed also decides when threads are interrupted. nats.yaml says how to
# install the release. One run found an update that was refused but stored (../reports/nats.md): `append` with seed 308.
# To repeat the hunt:
#
#   sunder campaign nats-vm.yaml --plugin nats_batches.py --plugin nats_queues.py --option release=nats-2.15.4
name: hunt-nats-vm
workers: 1
retries: 0
defaults: {time: 40s, world: vm, nodes: 3, nemesis_interval: 8s}  # a new leader is elected after 4 to 9 s
seeds: 301..310
parts:
  - {systems: natsstreams, workloads: [append, counter], nemeses: [[partition, kill, pause]]}
  - systems: natsqueues
    workloads: queue
    nemeses: [[partition, kill, pause]]
    settings:
      - {options: {shape: workqueue, sync_interval: always}}
      - {options: {shape: sourced, sync_interval: always}}
