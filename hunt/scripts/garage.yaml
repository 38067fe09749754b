# Half an hour of the workload `api` against Garage 2.2.0, with and without faults:
#
#   sunder campaign garage.yaml --plugin garage_api.py --option release=garage
name: hunt-garage
systems: garage
defaults: {workload: api, time: 75s, rate: 4}
settings: [{nemesis: none}, {nemesis: "kill,pause", nemesis-interval: 15s}, {nemesis: "power,stop", nemesis-interval: 15s}]
seeds: 20
budget: 30m
workers: 1
retries: 0
