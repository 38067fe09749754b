"""Apache HBase on HDFS; one region server serves each row, and several nodes store the server's log."""

import re
from contextlib import suppress

from hbasedriver.client.client import Client as Database
from hbasedriver.common.table_name import TableName
from hbasedriver.exceptions.RemoteException import RemoteException, TableExistsException
from hbasedriver.meta_server import MetaRsConnection
from hbasedriver.operations import Get, Put
from hbasedriver.operations.column_family_builder import ColumnFamilyDescriptorBuilder
from hbasedriver.protobuf_py.Admin_pb2 import CompactRegionRequest, FlushRegionRequest
from hbasedriver.protobuf_py.Client_pb2 import MutationProto
from hbasedriver.protobuf_py.HBase_pb2 import CompareType
from hbasedriver.protobuf_py.Registry_pb2 import GetMetaRegionLocationsRequest, GetMetaRegionLocationsResponse
from hbasedriver.regionserver import RsConnection
from hbasedriver.response import response_types

import sunder

response_types["GetMetaRegionLocations"] = GetMetaRegionLocationsResponse

SETTINGS = """fs.defaultFS hdfs://FIRST:8020
hadoop.tmp.dir DATA
dfs.replication COPIES
dfs.blocksize 1048576
dfs.datanode.round-robin-volume-choosing-policy.additional-available-space 0
dfs.namenode.redundancy.considerLoad false
dfs.client.socket-timeout 3000
dfs.heartbeat.interval 1
dfs.namenode.stale.datanode.interval 3000
dfs.namenode.avoid.write.stale.datanode true
dfs.namenode.avoid.read.stale.datanode true
ipc.client.connect.timeout 1000
ipc.client.connect.max.retries 1
ipc.client.connect.max.retries.on.timeouts 1
hbase.lease.recovery.first.pause 1000
hbase.lease.recovery.dfs.timeout 10000
hbase.cluster.distributed true
hbase.rootdir hdfs://FIRST:8020/hbase
hbase.zookeeper.quorum FIRST
hbase.server.useip.enabled true
hbase.regionserver.async.wal.max.exclude.datanode.count 0
hbase.master.store.region.flush.size 1048576
hbase.master.port 16020
hbase.master.info.port -1
hbase.balancer.tablesOnMaster true
hbase.balancer.tablesOnMaster.systemTablesOnly true
hbase.min.version.move.system.tables 9
hbase.regionserver.info.port -1
hbase.master.maxclockskew 300000
hbase.regionserver.logroll.period ROLL_MS
hbase.regionserver.flush.per.changes FLUSH_CHANGES
zookeeper.session.timeout 10000"""

LOG = """log4j.rootLogger=WARN,A
log4j.appender.A=org.apache.log4j.ConsoleAppender
log4j.appender.A.layout=org.apache.log4j.PatternLayout
log4j.appender.A.layout.ConversionPattern=%d{ISO8601} %p %c{1}: %m%n"""

REFUSED = "NotServingRegion|RegionMoved|RegionOpening|RegionServerAborted|RegionServerStopped"
"""Errors that prove that the region server did not execute the request."""

UNAVAILABLE = "RegionTooBusy|RegionOffline|ServerNotRunningYet|CallQueueTooBig|PleaseHold"
"""Errors of a region server that cannot serve now."""

ABORTS = (
    "received expired from ZooKeeper",
    "Unexpected exception handling getData",  # of ZooKeeper
    "YouAreDeadException",
    "in log roller",
    "Replay of WAL required",
    "WAL has been closed",
    "log is closed",
)
"""The reasons that a server logs if it has lost ZooKeeper or its log on HDFS."""


class Hbase(sunder.Database):
    packages = (
        "openjdk-17-jre-headless",
        "socat",
        "org.apache.hbase:hbase-server:2.6.4-hadoop3",
        "org.apache.hbase:hbase-zookeeper:2.6.4-hadoop3",
    )
    port = 16020
    tolerance = sunder.Tolerance(
        # A server aborts if it loses ZooKeeper or cannot write its log to HDFS. Threads that still use this log then die.
        expected_exits=(
            sunder.ExpectedExit("disk-full", "No space left on device"),
            *(
                sunder.ExpectedExit(fault, log, after_seconds=60, any_node=True)
                for fault in ("kill", "stop", "pause", "throttle", "partition", "network", "clock")
                for log in ABORTS
            ),
        ),
        excluded_faults={
            "power": "this database acknowledges a write as soon as several nodes have it in memory"
        },
        protected=("n1",),
    )
    deployment = sunder.Deployment(nodes_min=3)
    timing = sunder.Timing(
        nemesis_interval_seconds=30.0,
        start_seconds=400.0,
        restart_seconds=120.0,
        last_read_seconds=240.0,
    )
    roll_ms = sunder.option("age at which a region server begins a new log", 3_600_000, varies=(5000,))
    flush_changes = sunder.option("changes after which a region writes a file", 30_000_000, varies=(50,))

    def command(self, node, nodes):
        hdfs, hbase = "java -Xmx256m org.apache.hadoop.hdfs.server", "java -Xmx256m org.apache.hadoop.hbase"
        ways = (f"socat TCP-LISTEN:{relay_port(to.address)},fork TCP:{to.address}:16020 &" for to in nodes)
        relay = {"relay": f"{' '.join(ways)} wait"}
        wait = f"until (: </dev/tcp/{nodes[0].address}/8020) 2>/dev/null; do sleep 0.2; done"
        if node != nodes[0]:  # the services below run only on the first node
            return relay | {
                "DataNode": f"{hdfs}.datanode.DataNode",
                "region server": f"{wait}; {hbase}.regionserver.HRegionServer start",
            }
        return relay | {
            "ZooKeeper": f"java -Xmx64m org.apache.zookeeper.server.ZooKeeperServerMain 2181 {self.data}/zookeeper",
            "NameNode": f"[ -e {self.data}/dfs ] || {hdfs}.namenode.NameNode -format; {hdfs}.namenode.NameNode",
            "master": f"{wait}; {hbase}.master.HMaster start",
        }

    def files(self, node, nodes):
        # With more DataNodes than copies, HDFS can continue immediately after one DataNode has failed.
        copies = max(2, min(3, len(nodes) - 2))
        values = {"FIRST": nodes[0].address, "DATA": self.data, "COPIES": str(copies)}
        values |= {"ROLL_MS": str(self.roll_ms), "FLUSH_CHANGES": str(self.flush_changes)}
        settings = re.sub("|".join(values), lambda found: values[found[0]], SETTINGS)
        xml = re.sub("(.+) (.+)", r"<property><name>\1</name><value>\2</value></property>", settings)
        sites = {
            f"{part}-site.xml": f"<configuration>{xml}</configuration>" for part in ("core", "hdfs", "hbase")
        }
        web = {f"webapps/{part}/empty": "" for part in ("hdfs", "datanode")}
        return {**sites, **web, "log4j.properties": LOG}

    @sunder.maintenance
    def flush(self, cluster, node):
        administer(cluster.connect(node), "FlushRegion", FlushRegionRequest())

    @sunder.maintenance
    def compact(self, cluster, node):
        administer(cluster.connect(node), "CompactRegion", CompactRegionRequest(major=True))

    def formed(self, cluster):
        return True  # do not wait for a leader, because there is none before `set_up` creates the table

    def set_up(self, cluster):
        family = ColumnFamilyDescriptorBuilder(b"f").build()
        # The driver cannot find the first key of a region. So let each region start at a key that no client uses.
        splits = [b"k%d~" % digit for digit in range(9)]
        with Database({"hbase.zookeeper.quorum": cluster.nodes[0].address}) as database:
            with suppress(TableExistsException):
                database.get_admin().create_table(
                    TableName.value_of(b"default", b"registers"), [family], splits
                )
            # Close this connection, because the driver leaves it open.
            database.cluster_connection.registry.zk.stop()


def administer(client, method, request):
    """Sends a request to the regions of the first key of each workload."""
    for key in ("k0", "set"):
        region, server = client.region(key), RsConnection()
        request.region.type, request.region.value = request.region.REGION_NAME, region.region_encoded
        server.service_name = "AdminService"
        server.connect(region.host, region.port, client.timeout_seconds)
        with server.conn:
            server.send_request(request, method)


def relay_port(address):
    """Returns the port at which every node forwards connections to the region server at `address`."""
    return 17000 + int(address.rpartition(".")[2])


class Unsent(ConnectionError):
    """The request was certainly not executed."""


class Client(sunder.Client):
    """Sends each request to the region server that serves the row.

    HBase lists the region servers in a table. The client asks its node which server stores this table.
    """

    definite = (Unsent,)
    path = sunder.option(
        "connect to region servers directly, or through the client's own node", "direct", "node"
    )

    def classify(self, error):
        if isinstance(error, RemoteException) and re.search(UNAVAILABLE, error.msg or ""):
            return "unavailable"
        return None

    def open(self, node):
        self.node = node
        self.regions, self.servers = {}, {}
        registry = RsConnection()
        registry.service_name = "ClientMetaService"
        registry.connect(node.address, node.port, self.timeout_seconds)
        found = registry.send_request(GetMetaRegionLocationsRequest(), "GetMetaRegionLocations")
        registry.conn.close()
        # The table does not exist before the cluster has formed.
        self.meta = found.meta_locations[0].server_name

    def close(self):
        for server in self.servers.values():
            server.conn.close()

    def read(self, key):
        row = self.ask(key, "get", Get(key.encode()))
        if row is None:
            return None
        count = row.get(b"f", b"count")
        return int.from_bytes(count, signed=True) if count else row.get(b"f", b"value")

    def write(self, key, value):
        self.ask(key, "put", Put(key.encode()).add_column(b"f", b"value", str(value).encode()))

    def cas(self, key, old, new):
        before = None if old is None else str(old).encode()
        check = (b"f", b"value", before, CompareType.EQUAL)
        change = [(b"f", [(b"value", str(new).encode())])]
        return self.ask(key, "check_and_mutate", key.encode(), *check, MutationProto.PUT, change)[0]

    def add(self, key, amount):
        self.ask(key, "increment", key.encode(), [(b"f", [(b"count", amount)])])

    def ask(self, key, method, *arguments):
        """Calls a method of the driver's connection to the region server of this row."""
        try:
            region = self.region(key)
            server = self.server(RsConnection, region.host, region.port)
        except Exception as problem:
            raise Unsent(problem) from None
        try:
            return getattr(server, method)(region.region_encoded, *arguments)
        except RemoteException as problem:
            if re.search(REFUSED, problem.msg):
                raise Unsent(problem.msg) from None
            raise

    def leader(self):
        """Returns the region server that stores the set of the workload `set`."""
        self.regions.clear()
        return self.region("set").host

    def region(self, key):
        if key not in self.regions:
            meta = self.server(MetaRsConnection, self.meta.host_name, self.meta.port)
            found = self.regions[key] = meta.locate_region("default", "registers", key)
            found.host = found.host.decode()
        return self.regions[key]

    def server(self, kind, host, port):
        """Returns a connection to a region server."""
        if (kind, host) not in self.servers:
            address = (host, port) if self.path == "direct" else (self.node.address, relay_port(host))
            self.servers[kind, host] = kind().connect(*address, self.timeout_seconds)
        return self.servers[kind, host]
