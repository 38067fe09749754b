# SeaweedFS 4.53. To repeat the hunt:
#
#   mkdir seaweedfs-4.53 && cd seaweedfs-4.53 && go mod init seaweedfs
#   go get github.com/seaweedfs/seaweedfs/weed@v0.0.0-20261109003541-7506e5f91cd6
#   go build -o weed github.com/seaweedfs/seaweedfs/weed && cd ..
#   sunder campaign seaweedfs.yaml --plugin seaweedfs.py --option release=seaweedfs-4.53
name: hunt-seaweedfs
workers: 1
retries: 0
defaults: {nodes: 3, time: 15s, recovery_time: 5s}
parts:
  - systems: seaweedfs  # a clock is wrong for 3 seconds
    workloads: register
    settings:
      - options: {versions: "yes", first: n1}
        time: 20s
        faults: [{at: 4s, fault: skew, offsets: {n3: 60s}, for: 3s}]
    seeds: 1..2
  - systems: seaweedfs  # filers start together, or one after another
    workloads: register
    nemeses: none
    settings: [{options: {first: all}, keys: 5}, {options: {first: n1}, keys: 5}]
    seeds: 21..22
  - systems: seaweedfs
    workloads: cas-register
    nemeses: none
    settings: [{options: {versions: "yes", first: n1}}, {options: {store: leveldb2}}]
    seeds: 1..2
  - systems: seaweedfs
    workloads: cas-register
    settings:
      - options: {first: n1}
        time: 55s
        faults:
          - {at: 5s, fault: pause, nodes: n3, for: 5s}
          - {at: 20s, fault: kill, nodes: n2, for: 3s}
          - {at: 40s, fault: partition, between: [[n1], [n2, n3]], for: 5s}
    seeds: 1
