"""Apache ZooKeeper, a replicated tree of small files; linearizable if clients write before they read."""

import re
import socket
import time
import zlib
from contextlib import suppress

from kazoo.client import KazooClient
from kazoo.exceptions import (
    BadVersionError,
    ConnectionDropped,
    ConnectionLoss,
    DataInconsistency,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
    SessionMovedError,
)

import sunder

DIGESTED_MAX = 1000
"""The digest covers this many keys, so that it is quick even after a large preload."""

SYNC_TICKS = 5
"""After this many ticks of silence, a leader and its follower give up on each other."""

CLASSPATH = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"
JAVA_OPTIONS = (
    "-Xmx128m -XX:-UsePerfData -XX:-UseDynamicNumberOfCompilerThreads -XX:CompileThresholdScaling=10 "
    "-Dzookeeper.skipACL=yes -Dzookeeper.nio.numWorkerThreads=0 "
    # During an election, this class logs a stack trace for each client that it refuses.
    "-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper.server.NIOServerCnxn=error"
)


class ZookeeperTiming(sunder.Timing):
    @property
    def election_seconds(self):
        return self.database.tick_ms * SYNC_TICKS / 1000


class ZookeeperMembership(sunder.Membership):
    def leave(self, cluster, node):
        cluster.connect().db.reconfig(joining=None, leaving=number(node), new_members=None)

    def join(self, cluster, node):
        cluster.connect().db.reconfig(joining=member(node), leaving=None, new_members=None)

    def members(self, cluster):
        config, _ = cluster.connect().db.get("/zookeeper/config")
        return re.findall(r"server\.\d+=([^:]+)", config.decode())


class Zookeeper(sunder.Database):
    packages = ("zookeeper",)
    port = 2181
    tolerance = sunder.Tolerance(
        fails_over=True,
        expected_exits=(sunder.ExpectedExit("disk-full", "No space left on device"),),
    )
    timing = ZookeeperTiming()
    membership = ZookeeperMembership()
    snap_count = sunder.option("transactions between two snapshots", 100_000, varies=(10, 100, 1000))
    commit_log_count = sunder.option(
        "transactions that a leader keeps in memory for nodes that lag behind", 500, varies=(1, 50)
    )
    preallocation_kb = sunder.option(
        "space that is reserved for the transaction log", 65_536, varies=(16, 1024)
    )
    tick_ms = sunder.option("unit of ZooKeeper's timeouts", 500, varies=(100, 100, 200, 200))

    def command(self, node, nodes):
        server = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return f"echo {number(node)} >{self.data}/myid; exec java {JAVA_OPTIONS} {server} zoo.cfg"

    def environment(self, node, nodes):
        # Java opens every jar at its start. With all of /usr/share/java, that takes twice as long.
        return {} if sunder.Releases.of(self).release else {"CLASSPATH": CLASSPATH}

    def files(self, node, nodes):
        limits = f"tickTime={self.tick_ms}\ninitLimit=20\nsyncLimit={SYNC_TICKS}\nmaxSessionTimeout=10000\n"
        changeable = "reconfigEnabled=true\nstandaloneEnabled=false\nadmin.enableServer=false\n"
        tuning = f"snapCount={self.snap_count}\ncommitLogCount={self.commit_log_count}\npreAllocSize={self.preallocation_kb}\n"
        return {
            "zoo.cfg": "\n".join([f"dataDir={self.data}\n{limits}{changeable}{tuning}", *map(member, nodes)])
        }

    @sunder.maintenance
    def purge_logs(self, cluster, node):
        cluster.run(node, "java", "-Xmx64m", "org.apache.zookeeper.server.PurgeTxnLog", self.data, "-n", "3")

    @sunder.maintenance
    def create_and_drop(self, cluster, node):
        db = cluster.connect(node).db
        tree = db.create("/scratch-", sequence=True)
        db.create(f"{tree}/child")
        db.delete(tree, recursive=True)

    @sunder.maintenance
    def end_session(self, cluster, node):
        cluster.connect(node).db.create("/ephemeral-", ephemeral=True, sequence=True)


def number(node):
    return node.name.removeprefix("n")


def member(node):
    return f"server.{number(node)}={node.address}:2888:3888:participant;{node.port}"


class Client(sunder.Client):
    definite = (BadVersionError, NodeExistsError)
    reads = sunder.option(
        "what clients do before they read; after `sync`, reads can be stale", "write", "sync"
    )

    def classify(self, error):
        match error:
            case BadVersionError() | NodeExistsError():
                return "lost-race"
            case ConnectionDropped() | ConnectionLoss() | SessionExpiredError() | SessionMovedError():
                return "disconnected"
            case DataInconsistency():
                return "damage"

    def open(self, node):
        self.node, self.session = node, None
        if "Mode: " not in (status := self.fetch_status()):
            time.sleep(0.1)  # as the driver would, so that clients do not flood a node during an election
            raise ConnectionError(status.strip())

    @property
    def db(self):
        """The session. It begins with the first request, because ZooKeeper replicates its start and its end like writes."""
        if self.session is None:
            session = KazooClient(f"{self.node.address}:{self.node.port}", timeout=4.0)
            session.start(self.timeout_seconds)
            self.session = session
        return self.session

    def close(self):
        if self.session:
            self.session.stop()
            self.session.close()

    def fetch_status(self):
        with socket.create_connection((self.node.address, self.node.port), self.timeout_seconds) as server:
            server.sendall(b"srvr")
            return server.makefile().read()

    def leader(self):
        return "Mode: leader" in self.fetch_status()

    def digest(self):
        # Each node answers reads from its own copy. The transaction id of a key's last change stands for its value.
        db, about = self.db, self.fetch_status()
        position, count = (re.search(rf"{name}: (\w+)", about)[1] for name in ("Zxid", "Node count"))
        names = sorted(db.get_children("/"))[:DIGESTED_MAX]
        asked = [db.exists_async(f"/{name}") for name in names]
        entries = [(name, each.get(self.timeout_seconds)) for name, each in zip(names, asked, strict=True)]
        return int(position, 16), f"hash {zlib.crc32(repr(entries).encode()):08x} ({count} znodes)"

    def read(self, key):
        return self.fetch_entry(key)[0]

    def write(self, key, value):
        try:
            self.db.set(f"/{key}", str(value).encode())
        except NoNodeError:
            self.db.create(f"/{key}", str(value).encode())

    def delete(self, key):
        with suppress(NoNodeError):
            self.db.delete(f"/{key}")

    def cas(self, key, old, new):
        value, version = self.fetch_entry(key)
        if value != (None if old is None else str(old).encode()):
            return False
        if version is None:
            self.db.create(f"/{key}", str(new).encode())
        else:
            self.db.set(f"/{key}", str(new).encode(), version)
        return True

    def fetch_entry(self, key):
        """Returns the value and its version."""
        # Otherwise, the node may answer with older data. A replaced leader confirms a `sync`, but no write.
        if self.reads == "sync":
            self.db.sync(f"/{key}")
        else:
            self.db.set("/", b"")
        try:
            value, about = self.db.get(f"/{key}")
        except NoNodeError:
            return None, None
        return value, about.version
