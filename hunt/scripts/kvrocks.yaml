# Half an hour of the workload `api` against Apache Kvrocks 2.14.0, with and without faults:
#
#   sunder campaign kvrocks.yaml --plugin kvrocks_api.py --option release=kvrocks
name: hunt-kvrocks
systems: kvrocks
defaults: {workload: api, time: 60s, rate: 24}
settings: [{nemesis: none}, {nemesis: "kill,pause", nemesis-interval: 15s}, {nemesis: "power,stop", nemesis-interval: 15s}]
seeds: 20
budget: 30m
workers: 1
retries: 0
