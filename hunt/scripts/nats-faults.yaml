# Keys, transactions and counters of NATS 2.15.4 under faults. nats.yaml says how to install the release. To repeat the hunt:
#
#   sunder campaign nats-faults.yaml --plugin nats_batches.py --option release=nats-2.15.4
#
# No run showed a broken guarantee. Some were unknown, for example because the faults followed each other faster than NATS elects a leader.
name: nats-faults
workers: 1
retries: 0
seeds: 101..102
defaults: {nodes: 3, time: 25s}
parts:
  - {systems: natsstreams, workloads: [append, counter], nemeses: [[replicas, kill], [replicas, pause, partition], [replicas, stop]]}
  - {systems: nats, workloads: [set, register], nemeses: [[power, partition], [membership, kill], [pause, clock]], settings: [{options: {sync_interval: always}}]}
