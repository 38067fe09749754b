# Queues of NATS JetStream 2.15.4 under faults. All runs were valid. nats.yaml says how to install the release. To repeat the hunt:
#
#   sunder campaign nats-queues.yaml --plugin nats_queues.py --option release=nats-2.15.4
name: nats-queues
workers: 1
retries: 0
seeds: 201..201
defaults: {nodes: 3, time: 45s, nemesis_interval: 10s}  # a new leader is elected after 4 to 9 s
parts:
  - systems: natsqueues
    workloads: queue
    nemeses: [[kill, partition], [pause, stop]]
    settings:
      - {options: {shape: workqueue, sync_interval: always}}
      - {options: {shape: interest, sync_interval: always}}
      - {options: {shape: sourced, sync_interval: always}}
