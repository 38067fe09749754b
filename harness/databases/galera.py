"""MariaDB with Galera, which replicates transactions to all nodes; loses updates at its default isolation level."""

import pymysql
from pymysql.constants import CR, ER

import sunder

SETTINGS = """[mariadbd]
user=mysql
socket=/tmp/mysql.sock
skip-name-resolve
skip-grant-tables
binlog_format=ROW
innodb_autoinc_lock_mode=2
innodb_log_file_size=16M
wsrep_on=ON
wsrep_provider=/usr/lib/galera/libgalera_smm.so
wsrep_provider_options='gcache.size={cache_mb}M'
wsrep_sync_wait=1
"""

# Only the node that stopped last may start a cluster alone (`safe_to_bootstrap`). As in Debian's service,
# `galera_recovery` looks up the node's last transaction.
START = r"""options=--defaults-file=$PWD/galera.cnf
chown mysql {data}
[ -d {data}/mysql ] || {{ mysql_install_db $options >/dev/null; [ {first} ] && new=--wsrep-new-cluster; }}
grep -s 'safe_to_bootstrap: 1' {data}/grastate.dat && new=--wsrep-new-cluster
exec mariadbd $options $new $(galera_recovery $options)"""

# If all nodes have crashed, Galera waits until an operator confirms that all of them are back. This loop does the
# operator's work.
OPERATOR = r"""ask() {{ mariadb --socket=/tmp/mysql.sock -BNe "$*" 2>/dev/null; }}
while sleep 5; do
  [ "$(ask SHOW STATUS LIKE "'wsrep_cluster_s%'" | grep -c 'size.{count}\|non-Primary')" = 2 ] &&
    ask SET GLOBAL "wsrep_provider_options='pc.bootstrap=YES'"
done"""


class GaleraMembership(sunder.Membership):
    def leave(self, cluster, node):
        cluster.stop(node)  # the others then forget it

    def join(self, cluster, node):
        """A node with an empty disk copies the data of another one when it starts."""

    def members(self, cluster):
        [[_, addresses]] = cluster.connect().ask("SHOW STATUS LIKE 'wsrep_incoming_addresses'")
        return [each.rpartition(":")[0] for each in addresses.split(",")]


class Galera(sunder.Database):
    packages = ("mariadb-server", "galera-4", "rsync")
    port = 3306
    tolerance = sunder.Tolerance(
        # A node that starts gives up if it finds no majority within 30 s, or loses the node whose data it copies.
        expected_exits=tuple(
            sunder.ExpectedExit(fault, log, after_seconds=40, any_node=True)
            for fault in ("kill", "pause", "partition", "membership")
            for log in (
                "failed to reach primary view",
                "backend must be restarted",
                "Will never receive state",
            )
        ),
        excluded_faults={
            "disk-full": "this database reserves disk space in advance, so a full disk rarely makes a write fail",
            "power": "if all nodes lose power, an operator must choose the node that starts the cluster",
            "stop": "if a node stops without a majority, only an operator can start it again",
        },
    )
    timing = sunder.Timing(
        # If Galera loses its majority, it recovers only after all nodes have been connected for some time.
        nemesis_interval_seconds=30.0,
    )
    membership = GaleraMembership()
    cache_mb = sunder.option("writes that a node keeps for nodes that lag behind", 16, varies=(1,))

    def command(self, node, nodes):
        if node.name != "n1":
            return {"MariaDB": START.format(data=self.data, first="")}
        first = START.format(data=self.data, first="" if self.membership.joins else "yes")
        return {"MariaDB": first, "operator": OPERATOR.format(count=len(nodes))}

    def files(self, node, nodes):
        members = ",".join(each.address for each in nodes)
        own = f"datadir={self.data}\nwsrep_node_address={node.address}\nwsrep_node_incoming_address={node.address}:{node.port}\nwsrep_cluster_address=gcomm://{members}\n"
        return {"galera.cnf": SETTINGS.format(cache_mb=self.cache_mb) + own}

    def formed(self, cluster):
        [[_, size], _, [_, status]] = cluster.connect().ask("SHOW STATUS LIKE 'wsrep_cluster_s%'")
        return int(size) == len(cluster.nodes) and status == "Primary"

    def set_up(self, cluster):
        cluster.connect().ask("CREATE DATABASE IF NOT EXISTS sunder")
        cluster.connect().ask("CREATE TABLE IF NOT EXISTS sunder.sums (k VARCHAR(99) PRIMARY KEY, v BIGINT)")


ERROR_CLASSES = {
    ER.LOCK_DEADLOCK: "conflict",  # also if a transaction of another node has won
    ER.LOCK_WAIT_TIMEOUT: "conflict",
    ER.UNKNOWN_COM_ERROR: "unavailable",  # the node is no part of the primary component
    ER.SERVER_SHUTDOWN: "unavailable",
    CR.CR_SERVER_GONE_ERROR: "disconnected",
    CR.CR_SERVER_LOST: "disconnected",
}


class Client(sunder.Client):
    """Adds to a number in the way that many applications do: reads it, then writes the sum."""

    lock = sunder.option("whether transactions lock the rows that they read", "none", "for-update")

    def classify(self, error):
        return ERROR_CLASSES.get(error.args[0]) if isinstance(error, pymysql.Error) and error.args else None

    def open(self, node):
        server = {"host": node.address, "port": node.port, "user": "root", "ssl_disabled": True}
        self.db = pymysql.connect(**server, autocommit=True)

    def ask(self, statement, *values):
        with self.db.cursor() as cursor:
            cursor.execute(statement, values or None)
            return cursor.fetchall()

    @sunder.maintenance
    def rebuild_table(self):
        self.ask("OPTIMIZE TABLE sunder.sums")

    @sunder.maintenance
    def flush_tables(self):
        self.ask("FLUSH TABLES")

    def digest(self):
        [[count, checksum]] = self.ask("SELECT COUNT(*), BIT_XOR(CRC32(CONCAT(k, '=', v))) FROM sunder.sums")
        return f"checksum {checksum:08x} of {count} rows"

    def add(self, key, amount):
        self.db.begin()
        lock = "FOR UPDATE" if self.lock == "for-update" else ""
        found = self.ask(f"SELECT v FROM sunder.sums WHERE k = %s {lock}", key)
        self.ask("REPLACE sunder.sums VALUES (%s, %s)", key, amount + sum(v for [v] in found))
        self.db.commit()

    def read(self, key):
        return sum(v for [v] in self.ask("SELECT v FROM sunder.sums WHERE k = %s", key))
