# No run of this file showed a broken guarantee of etcd 3.7.4. To repeat the hunt:
#
#   mkdir etcd-3.7.4 && cd etcd-3.7.4 && go mod init etcd && go get go.etcd.io/etcd/server/v3@v3.7.4
#   go build -o etcd go.etcd.io/etcd/server/v3 && cd ..
#   pip install grpcio-tools
#   sunder campaign etcd.yaml --option release=etcd-3.7.4 --plugin etcd.py
name: hunt-etcd
defaults: {time: 40s}
workers: 1
retries: 0
parts:
  - systems: etcd37
    workloads: watch
    nemeses: [[partition, kill], membership, [clock, slow-disk]]
    settings: [{nodes: 3, keys: 30}]
    seeds: 1
  - systems: etcd37
    workloads: watch
    nemeses: [[partition, kill, membership], [clock, pause, power]]
    settings: [{nodes: 5, keys: 30, time: 60s}]
    seeds: 21..22
