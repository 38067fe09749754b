"""Apache Cassandra with quorum reads and writes; the latest timestamp wins, so wrong clocks lose writes."""

from functools import cached_property, partial

from cassandra import ConsistencyLevel, Unavailable
from cassandra.cluster import EXEC_PROFILE_DEFAULT, ExecutionProfile, NoHostAvailable
from cassandra.cluster import Cluster as Database
from cassandra.policies import WhiteListRoundRobinPolicy

import sunder

SETTINGS = """partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
num_tokens: 1
cas_contention_timeout: 4000ms
write_request_timeout: 4000ms
"""

MANAGEMENT = " ".join(
    f"-Dcom.sun.management.jmxremote.{each}" for each in ("port=7199", "authenticate=false", "ssl=false")
)
"""The options with which Cassandra accepts the commands of `nodetool`."""

SECURITY_MANAGER = "-Djava.security.manager=allow"
"""Lets Cassandra install its security manager, which Java 18 and later refuse by default."""

SERIAL_ONLY = "only lightweight transactions"
"""The comment of the table if a workload needs them for all operations. Clients learn it from there."""


class CassandraTiming(sunder.Timing):
    """Has no `repair_seconds`, because only an administrator starts repairs."""

    nemesis_interval_seconds = 20.0  # Cassandra's nodes start slowly
    restart_seconds = 120.0

    @property
    def hint_window_seconds(self):
        return self.database.max_hint_window_seconds

    @property
    def grace_seconds(self):
        return self.database.gc_grace_seconds


class CassandraMembership(sunder.Membership):
    def leave(self, cluster, node):
        try:
            tool(cluster, node, "decommission", "--force")
        except RuntimeError:  # the node is dead
            remove(cluster, node)

    def join(self, cluster, node):
        # A new node copies each value from only one of the others, so all of them must have the latest values.
        tool(cluster, cluster.members[0], "repair", "--full", "sunder")

    def members(self, cluster):
        client = cluster.connect()
        peers = client.session.execute("SELECT peer FROM system.peers")
        return [client.address, *(str(address) for [address] in peers)]


class Cassandra(sunder.Database):
    # Cassandra 5.0 supports no newer Java. Debian 13 has only Java 21, with which it needs SECURITY_MANAGER.
    packages = ("org.apache.cassandra:cassandra-all:5.0.9", "openjdk-17-jre-headless")
    port = 9042
    tolerance = sunder.Tolerance(
        expected_exits=(
            sunder.ExpectedExit("disk-full", "No space left on device"),
            # A node gives up its start if the first node, which is its only seed, does not answer for 30 s.
            *(
                sunder.ExpectedExit(fault, "Unable to gossip with any peers", after_seconds=60, any_node=True)
                for fault in ("kill", "stop", "power", "failpoint", "pause", "partition")
            ),
        ),
    )
    timing = CassandraTiming()
    membership = CassandraMembership()
    segment_mb = sunder.option("size of a segment of the commit log", 32, varies=(1,))
    flush_ms = sunder.option(
        "time after which a table is written to a file; 0 means never", 0, varies=(1000,)
    )
    max_hint_window_seconds = sunder.option(
        "time for which nodes keep hints for a node that is away", 3 * 3600, varies=(2, 10)
    )
    gc_grace_seconds = sunder.option("age at which a tombstone may be purged", 10 * 24 * 3600, varies=(10,))
    # Cassandra's own defaults are `all` and `periodic`, and both can lose data.
    purge = sunder.option("tombstones that may be purged after the grace period", "repaired", "all")
    commit_log_sync = sunder.option(
        "sync the commit log before each acknowledgement, or every 10 s", "batch", "periodic"
    )
    commit_log_access = sunder.option("how nodes write the commit log", "legacy", "direct")

    def problems(self):
        if min(self.max_hint_window_seconds, self.gc_grace_seconds) < 1:
            yield "max_hint_window_seconds and gc_grace_seconds must be at least 1: choose a longer time"

    def command(self, node, nodes):
        soon = "-Dcassandra.ring_delay_ms=2000 -Dcassandra.skip_wait_for_gossip_to_settle=0"
        server = "org.apache.cassandra.service.CassandraDaemon"
        options = (
            f"-Xmx384m -Dcassandra.storagedir={self.data} -Dcassandra-foreground=yes {soon} {MANAGEMENT}"
        )
        # A new node exits if the first node does not answer soon, so wait for the first node. Return a dict, because
        # sunder restarts an exited program only if this method returns a dict.
        first = f"/dev/tcp/{nodes[0].address}/7000"
        wait = f"[ -e {self.data}/data ] || until (: <{first}) 2>/dev/null; do sleep 0.2; done; "
        return {"Cassandra": f"{wait if node != nodes[0] else ''}java {SECURITY_MANAGER} {options} {server}"}

    def files(self, node, nodes):
        token = nodes.index(node) * 2**64 // len(nodes) - 2**63
        seeds = f'class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{{seeds: "{nodes[0].address}"}}]'
        own = f"listen_address: {node.address}\nrpc_address: {node.address}\n"
        own += f"commitlog_segment_size: {self.segment_mb}MiB\n"
        own += f"commitlog_sync: {self.commit_log_sync}\n"
        own += "commitlog_sync_period: 10000ms\n" if self.commit_log_sync == "periodic" else ""
        # Releases before 5.0 refuse this setting.
        own += "commitlog_disk_access_mode: direct\n" if self.commit_log_access == "direct" else ""
        own += f"max_hint_window: {self.max_hint_window_seconds}s\n"
        # A node that joins chooses its own token, and copies the data of the others.
        own += "" if self.membership.joins else f"initial_token: '{token}'\nauto_bootstrap: false\n"
        return {"cassandra.yaml": f"{SETTINGS}{own}seed_provider: [{{{seeds}}}]\n"}

    @sunder.maintenance
    def flush(self, cluster, node):
        tool(cluster, node, "flush", "sunder")

    @sunder.maintenance
    def compact(self, cluster, node):
        tool(cluster, node, "compact", "sunder")

    @sunder.maintenance
    def repair(self, cluster, node):
        """An incremental repair, which also marks tombstones as repaired."""
        tool(cluster, node, "repair", "sunder")

    @sunder.maintenance
    def full_repair(self, cluster, node):
        tool(cluster, node, "repair", "--full", "sunder")

    def set_up(self, cluster):
        ask = partial(cluster.connect().session.execute, timeout=60)  # schema changes can be slow
        copies = f"{{'class': 'SimpleStrategy', 'replication_factor': {min(3, len(cluster.nodes))}}}"
        ask(f"CREATE KEYSPACE IF NOT EXISTS sunder WITH replication = {copies}")
        # Cassandra guarantees no order between lightweight transactions and plain writes of the same key.
        comment = SERIAL_ONLY if "cas-register" in self.test.workload.name.split(",") else ""
        purge = f"'only_purge_repaired_tombstones': '{str(self.purge == 'repaired').lower()}'"
        ask(
            "CREATE TABLE IF NOT EXISTS sunder.registers (k text PRIMARY KEY, v text) "
            f"WITH memtable_flush_period_in_ms = {self.flush_ms} AND gc_grace_seconds = {self.gc_grace_seconds} "
            f"AND compaction = {{'class': 'SizeTieredCompactionStrategy', {purge}}} AND comment = '{comment}'"
        )


def remove(cluster, node):
    for address, number in cluster.connect().session.execute("SELECT peer, host_id FROM system.peers"):
        if str(address) == node.address:
            # Some writes have only two copies, and one of them may have been on the dead node. Run a repair on every
            # member, because each node repairs only the data that it stores itself.
            for member in cluster.members:
                tool(cluster, member, "repair", "--full", "--force", "sunder")
            tool(cluster, cluster.members[0], "removenode", str(number))


def tool(cluster, node, *command):
    """Runs `nodetool` on a node."""
    return cluster.run(node, "java", "org.apache.cassandra.tools.NodeTool", *command)


class Client(sunder.Client):
    """Uses lightweight transactions for compare-and-set. Reads may miss the latest of these transactions, unless they
    use `SERIAL`. In the workload `cas-register`, all operations are such transactions.
    """

    workloads = ("register", "deletes", "set", "cas-register")

    reads = sunder.option("consistency level of reads", "QUORUM", "SERIAL")
    updates = sunder.option("replace values with compare-and-set, or overwrite them", "compare", "overwrite")
    timestamps = sunder.option("whose clock gives a write its timestamp", "coordinator", "client")

    def classify(self, error):
        # The driver has no exception of its own for a round of Paxos that another one has interrupted.
        if "proposal accepted by" in str(error):
            return "lost-race"
        return "unavailable" if isinstance(error, Unavailable | NoHostAvailable) else None

    def open(self, node):
        self.address = node.address
        profile = ExecutionProfile(
            load_balancing_policy=WhiteListRoundRobinPolicy([node.address]),
            consistency_level=ConsistencyLevel.QUORUM,
            request_timeout=self.timeout_seconds,
        )
        self.db = Database([node.address], node.port, execution_profiles={EXEC_PROFILE_DEFAULT: profile})
        self.session = self.db.connect()
        self.session.use_client_timestamp = self.timestamps == "client"

    def close(self):
        self.db.shutdown()

    @cached_property
    def _is_serial(self):
        table = "keyspace_name = 'sunder' AND table_name = 'registers'"
        [(comment,)] = self.session.execute(f"SELECT comment FROM system_schema.tables WHERE {table}")
        return comment == SERIAL_ONLY

    def read(self, key):
        statement = self.session.prepare("SELECT v FROM sunder.registers WHERE k = ?")
        statement.consistency_level = ConsistencyLevel.name_to_value[
            "SERIAL" if self._is_serial else self.reads
        ]
        row = self.session.execute(statement, (key,)).one()
        return row and row.v

    def write(self, key, value):
        self._change("UPDATE sunder.registers SET v = %s WHERE k = %s", str(value), key)

    def delete(self, key):
        self._change("DELETE FROM sunder.registers WHERE k = %s", key)

    def _change(self, statement, *values):
        # No value is empty, so the condition always holds. It only makes the statement a lightweight transaction.
        self.session.execute(statement + (" IF v != ''" if self._is_serial else ""), values)

    def cas(self, key, old, new):
        if self.updates == "overwrite":
            return self.write(key, new)
        before = None if old is None else str(old)
        statement = "UPDATE sunder.registers SET v = %s WHERE k = %s IF v = %s"
        return self.session.execute(statement, (str(new), key, before)).one().applied
