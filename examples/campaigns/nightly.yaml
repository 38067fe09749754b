# A long campaign on the built-in databases: `sunder campaign examples/campaigns/nightly.yaml` (docs/reference/campaigns.md).
# It takes one to two hours on two cores. With more cores, increase the number of new seeds.

name: nightly
budget: 5h                  # end after this time; `--resume` runs the remaining jobs
notify: change              # send a summary to SUNDER_WEBHOOK only if the results have changed

parts:
  # The unchanged store under the standard presets. Each campaign uses new seeds.
  - presets: [
      cart, set, register, register-power, register-network, many-faults, destroyed-in-turn, quiet, strict,
      handoff-converges, anti-entropy-only, creeping-rot, deletes, deletes-membership, deletes-lww, membership,
      membership-split, transfer-only, power-kill, merges, disk-lost, disk-rot, lww, primaries, strict-sessions, one-key,
      buckets, big-trees, pruned-clocks, actors,
    ]
    defaults: {convergence_max: 10s}    # the unchanged store needs up to about 2 s after a heal
    seeds: 500 new

  # These standard presets have no limit for convergence. Without anti-entropy, a replica may lack a write for good, if
  # its coordinator crashes before it has stored a hint. The last two test txdb.
  - presets: [
      handoff-only, read-repair-only, mixed-hashes, disk-errors, every-copy, hinted-copies, append, write-skew,
    ]
    seeds: 500 new

  # Quorums and numbers of nodes that the standard presets do not cover.
  - workloads: [register, set]
    nemeses: [[partition, kill, pause], [network, partition]]
    settings:
      - {nodes: 7, options: {n: 5, r: 3, w: 3}}
      - {options: {r: 1, w: 3}}
      - {options: {r: 3, w: 1}}
    defaults: {time: 10s, nemesis_interval: 2s, rate: 50, convergence_max: 10s}
    seeds: 50 new

  # A few flipped bits while nodes check their disks, and nodes that leave while they hold hints.
  - workloads: register
    settings:
      - {nemesis: [rot, kill], options: {anti_entropy_rebuild: 0.3}, convergence_max: 10s}
      - {nemesis: [membership, partition], spares: 2, options: {read_repair: "off", anti_entropy: false}}
    defaults: {time: 10s, nemesis_interval: 2s, rate: 50, keys: 100}
    seeds: 100 new

  # Real nodes in containers. These jobs run one at a time, while the simulator uses the other cores.
  # They are skipped if no Docker engine answers.
  - workloads: [register, set]
    nemeses: [[partition, kill, pause]]
    worlds: [docker]
    defaults: {time: 30s, nemesis_interval: 2s, convergence_max: 10s}
    seeds: 1 new
    optional: true
