# A lease and its key, judged by a model. To repeat the hunt (the first lines of etcd.yaml say how to get the release):
#
#   sunder campaign etcd-leases.yaml --plugin etcd_leases.py --option release=etcd-3.7.4
name: hunt-etcd-leases
defaults: {time: 40s}
workers: 1
retries: 0
parts:
  - systems: etcdleases
    workloads: lease_with_key
    nemeses: [throttle, [partition, pause], [kill, membership], [stop, slow-disk]]
    settings: [{nodes: 3, keys: 6}]
    seeds: 1..3
