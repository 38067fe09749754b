# n1 rejoins with a snapshot, while proposals wait for slow links.
seeds: 10
again: 0
defaults: {system: zookeeper, world: lockstep, nodes: 3, time: 3s, rate: 60, concurrency: 15, options: "commit_log_count=1,preallocation_kb=16"}
settings:
  - alarm_lines: [NullPointerException]   # the node catches it, and tries again
    faults:
      - {at: 0.1s, fault: impair, nodes: n2, delay: 40ms}
      - {at: 0.5s, fault: kill, nodes: n1, for: 1s}
