# Nodes leave five databases and join them again, while other faults strike. etcd.yaml, nats.yaml and rabbitmq.yaml say how to
# install their releases. To repeat the hunt:
#
#   pip install kazoo nats-py confluent-kafka pika
#   sunder campaign reconfiguration.yaml --plugin reconfiguration.py
name: hunt-reconfiguration
workers: 1
retries: 0
seeds: 1..4
defaults: {nodes: 3, time: 60s, nemesis_interval: 15s}
parts:
  - systems: etcd37
    workloads: set
    nemeses: &faults [[membership, partition, kill], [membership, partition, clock, pause]]
  - {systems: nats215, workloads: cas-register, nemeses: *faults}
  - {systems: zookeeper39, workloads: cas-register, nemeses: *faults}
  - {systems: kafka, workloads: log, nemeses: *faults}
  - {systems: rabbitmq4, workloads: queue, nemeses: *faults}
