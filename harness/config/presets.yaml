# The standard presets of workload, faults and options. `presets: standard` in a campaign runs all of them.
#
# Some use only one repair mechanism, because the others would hide its bugs. Many presets use many keys. Most values are
# then never overwritten, and the final reads reveal lost writes.

# The settings that a preset does not change. Most runs have ten seconds of load and faults. They are one round,
# because the reads between rounds would repair the replicas that these presets look at.
defaults:
  workload: register
  nemesis: partition,kill,pause
  time: 10
  recovery_time: 30
  nemesis_interval: 2
  rounds: 1
  rate: 50
  keys: 8

cart:
  description: A shopping cart under the default faults.
  workload: cart
  nemesis: partition,kill,pause,clock

set:
  description: Many clients add to one set, by reading and writing one key.
  workload: set
  nemesis: partition,kill,pause,clock

register:
  description: Clients read, write and delete several keys, with current and outdated contexts.
  nemesis: partition,kill,pause,clock

register-power:
  description: Acknowledged writes survive power loss.
  nemesis: power,partition

register-network:
  description: Slow and lossy links, broken connections, and some partitions.
  nemesis: network,partition
  nemesis_interval: 1

many-faults:
  description: Seven kinds of faults in rounds, with crash loops and partitions around primary replicas.
  rounds: 0
  nemesis: partition,kill,stop,pause,clock,network,power
  time: 20

destroyed-in-turn:
  description: One node after another loses its disk. All replicas agree again before the next disk is lost. No acknowledged write may be lost.
  nemesis: wipe,rollback,rot,partition,kill
  time: 30
  nemesis_interval: 1
  keys: 150

quiet:
  description: No faults. Concurrent clients alone must not break causality.
  nemesis: none

strict:
  description: "Strict quorums: no fallback nodes and no hints."
  options: {sloppy: false}

handoff-only:
  description: Hinted handoff is the only repair mechanism. Every durable hint must be delivered.
  keys: 100
  options: {read_repair: "off", anti_entropy: false}

handoff-converges:
  description: Hinted handoff is the only repair mechanism, and no node dies. All replicas must agree in the end.
  nemesis: partition,pause
  keys: 100
  options: {read_repair: "off", anti_entropy: false}

read-repair-only:
  description: Read repair is the only repair mechanism.
  options: {hinted_handoff: false, anti_entropy: false}

anti-entropy-only:
  description: Anti-entropy is the only repair mechanism. All replicas must agree before the final reads.
  keys: 80
  options:
    hinted_handoff: false
    read_repair: "off"
    config.token_ranges: 8 # use few token ranges with many keys each, so that nodes compare a range in several steps

creeping-rot:
  description: The disks of all nodes are damaged, one after another. Then all nodes restart. Nodes that check their disks in time lose nothing.
  nemesis: rot,kill
  keys: 400
  creeping_rot: true
  nodes: 3
  options: {anti_entropy_rebuild: 0.3}

mixed-hashes:
  description: Half of the nodes use a newer version of the tree hashes, as during an upgrade. Anti-entropy between the two halves stops, but everything else works.
  options: {mixed_hashes: true}

deletes:
  description: As many deletes as writes, and some values expire. Tombstones are removed as early as possible.
  workload: deletes
  keys: 30
  options: {reap_after: 0.3}

deletes-membership:
  description: Tombstones are removed while members change. Deleted values must not return.
  workload: deletes
  nemesis: membership,partition,kill
  keys: 30
  spares: 2
  options: {reap_after: 0.3, config.reap_batch: 2, config.token_ranges: 8, reaper.SLICE: 2}

deletes-lww:
  description: The last write wins, and clocks are wrong. A delete must win over the value that its coordinator had stored.
  workload: deletes
  nemesis: partition,clock
  keys: 60
  options: {mode: lww, reap_after: 0.3}

membership:
  description: Nodes join, leave and are replaced, while other faults are injected.
  nemesis: membership,partition,kill,network,clock
  keys: 40
  spares: 2

membership-split:
  description: During a partition, each side changes the members of the cluster. Afterwards, all nodes must agree on one change.
  nemesis: membership,partition
  nemesis_interval: 1
  keys: 40
  nodes: 7
  spares: 2

transfer-only:
  description: After a membership change, the new primary replicas get earlier writes only from the data transfer.
  nemesis: membership
  nemesis_interval: 1
  keys: 100
  spares: 3
  options: {read_repair: "off", anti_entropy: false}

power-kill:
  description: Kills and power losses. After a restart, a node may find data that is only in the page cache. It must sync this data before it relies on it.
  nemesis: power,kill,partition
  options:
    value_bytes: 3000 # longer than a sector, so that power loss can tear a record
    log_segment_bytes: 16384

merges:
  description: Nodes constantly merge small log files, and are killed during merges. Deleted keys are written again.
  workload: deletes
  nemesis: kill,partition
  time: 20 # use a long run, because some bugs appear only after a restart at a rare moment
  keys: 200 # use many keys, because new writes would hide deleted values that came back
  options: {reap_after: 0.3, log_segment_bytes: 1024}

disk-lost:
  description: One node restarts with an empty disk or an old copy of its data. It must not reuse version numbers.
  nemesis: wipe,rollback,partition

disk-rot:
  description: The disk of one node is damaged, while the node runs or is down.
  nemesis: rot,kill,partition
  options: {log_segment_bytes: 2048}

disk-errors:
  description: Fsyncs fail or are slow, and disks fill up. A node that cannot write must exit, and restart with the data that was synced.
  nemesis: fsync,slow-disk,disk-full,power
  keys: 150
  # Turn off anti-entropy and read repair, because they would hide lost writes.
  options: {log_segment_bytes: 4096, read_repair: "off", anti_entropy: false}

lww:
  description: The last writer wins. Lost writes are counted, not judged.
  workload: set
  nemesis: partition,kill,pause,clock
  options: {mode: lww}

primaries:
  description: Sloppy quorums with pr = pw = 2. Fallback nodes must not count as primary replicas, or clients miss their own writes.
  workload: sessions
  options: {pr: 2, pw: 2}

strict-sessions:
  description: Strict quorums that differ between requests, over many keys. Every client must see its own writes.
  workload: sessions
  nemesis: partition,kill
  rate: 80
  keys: 50 # use many keys, so that some reads reach replicas that have not stored the key yet
  options: {sloppy: false}

one-key:
  description: One key, strict quorums and constant partitions. A read must not return older values than the previous read.
  workload: sessions
  nemesis: partition
  nemesis_interval: 0.5
  rate: 150
  keys: 1
  concurrency: 20
  options: {sloppy: false}

every-copy:
  description: W is 3 and R is 1, while several nodes lose power. A node must not acknowledge a write that it has not synced.
  workload: sessions
  nemesis: power
  nemesis_interval: 0.6
  rate: 150
  keys: 40
  options: {w: 3, r: 1, sloppy: false, read_repair: "off", anti_entropy: false}

hinted-copies:
  description: W is 3, and hinted handoff is the only repair mechanism. Each primary replica must have every acknowledged write, or a hint for it must exist.
  nemesis: power,partition
  nemesis_interval: 0.6
  rate: 150
  keys: 100
  options: {w: 3, read_repair: "off", anti_entropy: false}

buckets:
  description: One bucket has its own mode and quorums. Writes return no values, so clients send the context of their last read.
  workload: sessions
  nemesis: partition,kill
  rate: 80
  keys: 30
  options: {bucket_properties: true, returnbody: false, sloppy: false}

big-trees:
  description: Anti-entropy is the only repair mechanism, and there are thousands of keys. So nodes search deep hash trees and exchange many pages.
  nemesis: partition,kill
  time: 5
  nemesis_interval: 1
  rate: 400
  keys: 2000
  options:
    hinted_handoff: false
    read_repair: "off"
    config.anti_entropy_bytes_per_second: 4096
    config.token_ranges: 8
    exchange.PAGE_BYTES: 256
    exchange.SENDING_MAX: 1
    exchange.SLICE: 4
    merkle.BULK_MIN: 16
    reconcile.NODES_MAX: 4

pruned-clocks:
  description: Seven nodes write two keys, but the version clock of each key keeps only two entries. So nodes often write after the clock has dropped their entry.
  workload: sessions
  nemesis: partition,clock
  nemesis_interval: 0.7
  rate: 100
  keys: 2
  nodes: 7 # use more nodes, so that more of them write each key
  options:
    antientropy.RANGES_MAX: 4
    config.clock_entries_max: 2
    config.siblings_max: 10
    epochs.EPOCH_BITS: 1
    epochs.RETIRED_MAX: 1

actors:
  description: Nodes that write one key are killed repeatedly. Each restart adds an entry to the key's version clock, until the clock drops old entries.
  nemesis: kill,partition,clock
  nemesis_interval: 0.7
  keys: 1
  options: {config.clock_entries_max: 6}

append:
  description: Strictly serializable transactions on lists, in the transactional database txdb.
  system: txdb
  workload: append

write-skew:
  description: Pairs of transactions that try to insert the same row, in txdb. Only one of the two may succeed.
  system: txdb
  workload: write-skew
  nemesis: partition,pause
