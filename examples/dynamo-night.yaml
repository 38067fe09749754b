# The built-in Dynamo store in containers, under partitions, kills and clock skew (docs/reference/campaigns.md).
#
#   sunder campaign examples/dynamo-night.yaml
#   sunder campaign examples/dynamo-night.yaml --plant lww-wall-clock --budget 3m --workers 1    # a red night

workloads: [register, set, cart]
nemeses: [[partition, kill, clock]]
worlds: [docker]
defaults: {time: 60s, nemesis_interval: 3s, rate: 50}
seeds: 100 new
budget: 30m                 # `--budget 8h` makes a whole night of it
