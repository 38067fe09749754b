# MongoDB 8.3.7. To repeat the hunt:
#
#   pip install pymongo
#   micromamba create -p $PWD/mongodb-8.3.7 -c conda-forge mongodb=8.3.7
#   sunder campaign mongodb.yaml --plugin mongodb_transactions.py --option release=$PWD/mongodb-8.3.7
name: hunt-mongodb
workers: 1
retries: 0
defaults: {nodes: 3, time: 60s}
parts:
  - systems: mongotransactions
    workloads: append
    nemeses: [partition, [kill, pause], [clock, partition], [power, kill]]
    seeds: 2
  - systems: mongotransactions
    workloads: append
    nemeses: [[network, kill], [clock, kill, partition]]
    seeds: 21..23
  - systems: mongotransactions
    workloads: append
    nemeses: [[slow-disk, power], [stop, throttle]]
    seeds: 21..22
