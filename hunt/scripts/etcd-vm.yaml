# The newest etcd in the emulated machine, where the seed also decides when threads are interrupted. etcd.yaml says how to
# install the release. No run showed a broken guarantee. To repeat the hunt:
#
#   sunder campaign etcd-vm.yaml --option release=etcd-3.7.4
name: hunt-etcd-vm
workers: 1
retries: 0
defaults: {time: 20s, world: vm, nodes: 3}
systems: etcd
workloads: [watch, lock, cas-register, set]
nemeses: [[partition, kill, pause]]
seeds: 30
