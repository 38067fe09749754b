"""PostgreSQL with Patroni, which replaces a failed primary; serializable with synchronous replication."""

import json
from contextlib import closing
from http.client import HTTPConnection

import psycopg
from psycopg import errors

import sunder

SETTINGS = """
scope: sunder
name: {node.name}
restapi: {{listen: 0.0.0.0:8008, connect_address: {node.address}:8008}}
etcd3: {{host: {node.address}:2379}}
bootstrap:
  dcs:
    synchronous_mode: {synchronous_mode}
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    postgresql: {{use_pg_rewind: true}}  # else a replaced primary could not come back
  initdb: [data-checksums, encoding: UTF8]
postgresql:
  listen: 0.0.0.0:{node.port}
  connect_address: {node.address}:{node.port}
  data_dir: {data}/postgres
  pgpass: /tmp/pgpass
  pg_hba: [host all all 0.0.0.0/0 trust, host replication all 0.0.0.0/0 trust, local all all trust]
  authentication: {{superuser: {{username: postgres}}, replication: {{username: postgres}}}}
  parameters:
    unix_socket_directories: /tmp
    shared_buffers: {shared_buffers_mb}MB
    max_wal_size: {max_wal_mb}MB
    autovacuum_naptime: {autovacuum_ms}ms
"""


ETCD = (
    "etcd --name {node.name} --data-dir {data}/etcd --initial-cluster {peers} --initial-cluster-state {state} "
    "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{node.address}:2379 --log-level warn "
    "--listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://{node.address}:2380"
)


class PatroniMembership(sunder.Membership):
    def leave(self, cluster, node):
        cluster.stop(node)
        for each in ask_etcd(cluster, "list")["members"]:
            if each.get("name") == node.name:
                ask_etcd(cluster, "remove", ID=each["ID"])

    def join(self, cluster, node):
        urls = [f"http://{node.address}:2380"]
        if urls not in [each["peerURLs"] for each in ask_etcd(cluster, "list")["members"]]:
            ask_etcd(cluster, "add", peerURLs=urls)

    def members(self, cluster):
        return [each.get("name") for each in ask_etcd(cluster, "list")["members"]]


class Patroni(sunder.Database):
    packages = ("postgresql", "patroni", "etcd-server", "python3-etcd")
    port = 5432
    tolerance = sunder.Tolerance(
        excluded_faults={
            "disk-full": "this database reserves disk space in advance, so a full disk rarely makes a write fail"
        },
    )
    timing = sunder.Timing(
        last_read_seconds=60.0,
        nemesis_interval_seconds=30.0,  # Patroni replaces a dead primary after 20 s
    )
    guarantees = {"append": "serializable"}
    membership = PatroniMembership()
    synchronous_mode = sunder.option("each commit waits for a replica", True)
    shared_buffers_mb = sunder.option("memory for pages", 32, varies=(1,))
    max_wal_mb = sunder.option("size of the log at which a checkpoint begins", 1024, varies=(32,))
    autovacuum_ms = sunder.option("time between two checks for dead rows", 60_000, varies=(1000,))

    def command(self, node, nodes):
        peers = ",".join(f"{each.name}=http://{each.address}:2380" for each in nodes)
        state = "existing" if self.membership.joins else "new"
        return f"""{ETCD.format(node=node, data=self.data, peers=peers, state=state)} &
            chown postgres {self.data}
            PATH=$PATH:$(echo /usr/lib/postgresql/*/bin) exec setpriv --reuid postgres --clear-groups patroni patroni.yaml"""

    def files(self, node, nodes):
        chosen = {"data": self.data, "synchronous_mode": str(self.synchronous_mode).lower()}
        chosen |= {name: getattr(self, name) for name in ("shared_buffers_mb", "max_wal_mb", "autovacuum_ms")}
        return {"patroni.yaml": SETTINGS.format(node=node, **chosen)}

    @sunder.maintenance
    def checkpoint(self, cluster, node):
        cluster.connect(node).db.execute("CHECKPOINT")

    @sunder.maintenance(on="leader")
    def switch_log(self, cluster, node):
        cluster.connect(node).db.execute("SELECT pg_switch_wal()")

    @sunder.maintenance(on="leader")
    def vacuum(self, cluster, node):
        cluster.connect(node).db.execute("VACUUM (FREEZE, ANALYZE) lists")

    @sunder.maintenance(on="leader")
    def rewrite_table(self, cluster, node):
        cluster.connect(node).db.execute("VACUUM FULL lists")

    @sunder.maintenance(on="leader")
    def reindex(self, cluster, node):
        cluster.connect(node).db.execute("REINDEX TABLE CONCURRENTLY lists")

    def set_up(self, cluster):
        cluster.connect().db.execute("CREATE TABLE IF NOT EXISTS lists (k text PRIMARY KEY, v text NOT NULL)")


def ask_etcd(cluster, action, **request):
    """Lists or changes the members of the etcd cluster that runs on the same nodes and coordinates Patroni."""
    with closing(HTTPConnection(cluster.members[0].address, 2379, timeout=5)) as http:
        http.request("POST", f"/v3/cluster/member/{action}", json.dumps(request))
        answer = json.load(response := http.getresponse())
    if response.status != 200:
        raise RuntimeError(answer.get("message"))
    return answer


class Client(sunder.Client):
    # Replicas refuse serializable transactions with FeatureNotSupported.
    definite = (errors.SerializationFailure, errors.DeadlockDetected, errors.FeatureNotSupported)
    follow_leader = "all"  # connect to the primary, like libpq with target_session_attrs=read-write

    def classify(self, error):
        match error:
            case errors.SerializationFailure() | errors.DeadlockDetected():
                return "conflict"
            case errors.FeatureNotSupported() | errors.ReadOnlySqlTransaction():
                return "wrong-role"
            case errors.AdminShutdown() | errors.CrashShutdown() | errors.CannotConnectNow():
                return "unavailable"
            case errors.DiskFull() | errors.IoError() | errors.DataCorrupted() | errors.IndexCorrupted():
                return "damage"
            case errors.OperationalError(sqlstate=None):  # the driver's own error, not the server's
                return "disconnected"

    def open(self, node):
        self.db = psycopg.connect(host=node.address, port=node.port, user="postgres", autocommit=True)
        self.db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE

    def leader(self):
        # A replica serves no client, so it shows in this way that it has joined the cluster.
        primary = "SELECT sender_host FROM pg_stat_wal_receiver WHERE status = 'streaming'"
        is_replica, source = self.db.execute(f"SELECT pg_is_in_recovery(), ({primary})").fetchone()
        return source or not is_replica

    def digest(self):
        # No position: the log also grows without clients, and the primary's may end in the middle of a record.
        whole = "SELECT md5(string_agg(k || '=' || v, ';' ORDER BY k)) FROM lists"
        return self.db.execute(whole).fetchone()[0]

    def txn(self, steps):
        with self.db.transaction():
            return [[f, key, getattr(self, f)(key, value)] for f, key, value in steps]

    def append(self, key, value):
        change = "ON CONFLICT (k) DO UPDATE SET v = lists.v || ',' || excluded.v"
        self.db.execute(f"INSERT INTO lists VALUES (%s, %s) {change}", (key, str(value)))
        return value

    def r(self, key, _):
        row = self.db.execute("SELECT v FROM lists WHERE k = %s", (key,)).fetchone()
        return row[0].split(",") if row else []
