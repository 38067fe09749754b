# The built-in Dynamo store in containers, under partitions, kills, power losses and clock skew (docs/reference/campaigns.md).
#
#   sunder campaign examples/dynamo-campaign.yaml
#   sunder campaign examples/dynamo-campaign.yaml --plant lww-wall-clock --budget 3m --workers 1    # a red campaign

workloads: [register, set, cart]
nemeses: [[partition, kill, power, clock]]
worlds: [docker]
defaults:
  time: 2m
  nemesis_interval: 400ms   # short faults, so that many heals are timed
  rate: 50
  convergence_max: 5s       # the unchanged store needs up to about 2 s after a heal
seeds: 100 new
budget: 30m                 # `--budget 8h` lets it run all night
