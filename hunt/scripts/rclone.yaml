# Half an hour of the workload `api` against rclone 1.73.3, with and without faults:
#
#   sunder campaign rclone.yaml --plugin rclone_api.py --option release=rclone
name: hunt-rclone
systems: rclone
defaults: {workload: api, time: 75s, rate: 4}
settings: [{nemesis: none}, {nemesis: "kill,pause", nemesis-interval: 15s}, {nemesis: "power,stop", nemesis-interval: 15s}]
seeds: 20
budget: 30m
workers: 1
retries: 0
