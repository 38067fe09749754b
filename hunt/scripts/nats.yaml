# What the hunt for bugs in NATS JetStream 2.15.4 ran. To repeat it:
#
#   pip install nats-py
#   GOBIN=$PWD/nats-2.15.4 go install github.com/nats-io/nats-server/v2@v2.15.4     # needs Go 1.27
#   sunder campaign nats.yaml --plugin nats_message_ids.py --plugin nats_batches.py --option release=nats-2.15.4
#   sunder run --client nats_growing.py --config nats-growing.yaml --option release=nats-2.15.4,sync_interval=always
#   sunder run --client nats_schedules.py --config nats-full-account.yaml --option release=nats-2.15.4
name: nats
defaults: {nodes: 3}
workers: 1
seeds: 1
parts:
  # Invalid: one refused message stops all replicas of a stream.
  - {systems: messageids, workloads: set, nemeses: none, defaults: {time: 10s}}
  # Valid: transactions and counters, while the streams lose replicas and get them back.
  - {systems: natsstreams, workloads: [append, counter], nemeses: [[replicas, partition]], defaults: {time: 20s}}
