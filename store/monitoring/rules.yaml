# Alert rules for Prometheus; load them with `rule_files`. `sunder docs store` says what to do when an alert fires.
groups:
  - name: dynamo
    rules:
      - alert: ConsistencyHorizon
        expr: max(dynamo_consistency_horizon_seconds) > 300
        for: 30s
        labels: {severity: page}
        annotations:
          summary: Replicas may have differed for more than five minutes; another failure could lose data.
      - alert: HintsPending
        expr: sum by (target) (dynamo_hinted_handoff_pending) > 1000
        for: 30s
        labels: {severity: page}
        annotations:
          summary: More than 1,000 writes wait for {{ $labels.target }}. Bring that node back or replace it.
      - alert: HintsGathering
        expr: sum by (target) (dynamo_hinted_handoff_pending) > 100
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: More than 100 writes have waited for {{ $labels.target }} for five minutes.
      - alert: QuorumFailures
        expr: sum by (op) (rate(dynamo_quorum_failures_total[1m])) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: More than one {{ $labels.op }} per second fails because too few replicas answer.
      - alert: AntiEntropyLag
        expr: max by (peer) (dynamo_anti_entropy_lag_seconds) > 300
        for: 2m
        labels: {severity: warn}
        annotations:
          summary: Anti-entropy with {{ $labels.peer }} has not completed for more than five minutes.
      - alert: MerkleTreeBuild
        expr: max(dynamo_merkle_tree_build_seconds) > 10
        labels: {severity: warn}
        annotations:
          summary: Building a Merkle tree takes more than 10 seconds.
      - alert: Siblings
        expr: max(dynamo_siblings) > 24
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: A key has 25 or more siblings, because clients write without the context of a read.
      - alert: RequestSeconds
        expr: max by (op) (dynamo_request_seconds{quantile="0.99"}) > 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: One in a hundred {{ $labels.op }} requests takes more than a second.
      - alert: BadRecords
        expr: sum(dynamo_bad_records_total) > 0
        labels: {severity: warn}
        annotations:
          summary: A disk returned damaged records. Other replicas will repair them; check the disk.
      - alert: ReapStalled
        expr: max(dynamo_reap_stalled_seconds) > 3600
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: Old tombstones could not be removed for an hour, because a node can't be reached.
      - alert: PeersRefused
        expr: max(dynamo_peers_refused) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Two nodes refuse each other, because their settings differ. /status says what to correct.
