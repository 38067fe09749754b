# The designs that `sunder compare` shows. plan.py explains the fields.
dynamo:
  title: Dynamo, keeps all versions
  claims: &dynamo
    consistency: eventual, tunable
    availability: always accepts writes
    conflicts: last write wins, or versions
    other: best for shopping carts, user sessions; high cost; little work for operators
  idea: Every node accepts writes. The store keeps conflicting versions until a client merges them.
  note: &own-store sunder's own store in the simulator, which follows the Dynamo paper

dynamo-lww:
  title: Dynamo, last write wins
  system: dynamo
  options: {mode: lww}
  claims: *dynamo
  idea: Every node accepts writes. The write with the latest timestamp replaces all others.
  note: *own-store

dynamodb:
  <<: &emulated
    nodes: 3
    replicated: false
    note: "an emulator, which is one process: it shows how the API behaves, but nothing about replicas"
  title: Amazon DynamoDB
  claims: *dynamo
  idea: Unlike Dynamo, it has one leader for each item.

cassandra:
  title: Cassandra, quorums
  options: {updates: overwrite}
  nodes: 3
  claims: &cassandra
    consistency: eventual, tunable for each request
    availability: every node accepts writes
    conflicts: last write wins; deletes leave tombstones
    other: best for time series, devices, many writes; medium cost; a lot of work to operate
  idea: Two of three nodes must answer each request. The latest write replaces all others, so clients can overwrite each other.

cassandra-transactions:
  title: Cassandra, lightweight transactions
  system: cassandra
  options: {reads: SERIAL}
  nodes: 3
  claims: *cassandra
  idea: Two of three nodes must agree on each update. They refuse it if the value has changed since the client read it.

bigtable:
  <<: *emulated
  title: Google Bigtable
  claims:
    consistency: "strong: one server for each tablet"
    availability: high within a region
    conflicts: no conflicts, because one server does all writes
    other: best for analytics, sparse data, Google Cloud; high cost; little work for operators
  idea: One server serves each row, as in HBase.

spanner:
  <<: *emulated
  title: Google Spanner
  claims: &spanner
    consistency: strong, by exact clocks (TrueTime)
    availability: high around the world
    conflicts: no conflicts, because a majority agrees (Paxos)
    other: best for financial transactions, global SQL; high cost; little work for operators
  idea: The next row shows this design in a split.

spanner-design:
  title: Spanner's design
  system: txdb
  options: {clock_uncertainty: 10ms}
  claims: *spanner
  idea: A majority of the nodes must agree on each write. Clocks put the writes in order.
  note: sunder's transactional store in the simulator, which relies on clocks that are wrong by at most 10 ms

hbase:
  title: HBase
  options: {path: node}
  nodes: 4
  claims:
    consistency: "strong: one server for each region"
    availability: high, with ZooKeeper
    conflicts: no conflicts, because one server does all writes
    other: best for Hadoop, batch jobs; medium cost; a lot of work to operate
  idea: One server serves each row. If this server fails, another one takes over.
