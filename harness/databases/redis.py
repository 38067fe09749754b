"""Redis, a primary with replicas and failover; expected to lose acknowledged writes under partitions.

Each node also runs a sentinel. If most sentinels cannot reach the primary, they promote a replica. The old primary may
still acknowledge writes, but loses them later.
"""

import zlib

import sunder
from sunder.harness.databases.apis.redis import RedisApi

CHANGE = """if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1"""
"""A script that replaces the old value with the new one, unless another write came first."""


class Redis(sunder.Database):
    packages = ("redis-server",)
    port = 6379
    tolerance = sunder.Tolerance(
        expected_exits=(
            sunder.ExpectedExit("disk-full", "No space left on device"),
            # If a part of the write still fits, Redis does not name the error.
            sunder.ExpectedExit("disk-full", "Short write while writing to the AOF file"),
        ),
    )
    rewrite_bytes = sunder.option("size from which Redis rewrites its log", 64 << 20, varies=(1024, 65_536))
    backlog_bytes = sunder.option(
        "writes that a primary keeps for replicas that lag behind", 1 << 20, varies=(16_384,)
    )

    def command(self, node, nodes):
        return "redis-server sentinel.conf --sentinel & exec redis-server redis.conf"

    def files(self, node, nodes):
        primary, majority = nodes[0], len(nodes) // 2 + 1
        config = f"bind 0.0.0.0\nprotected-mode no\ndir {self.data}\nappendonly yes\nappendfsync always\nrepl-diskless-sync-delay 0\n"
        config += f"auto-aof-rewrite-min-size {self.rewrite_bytes}\nrepl-backlog-size {self.backlog_bytes}\n"
        config += "stop-writes-on-bgsave-error no\n"  # or one failed snapshot stops writes for up to an hour
        sentinel = (
            f"protected-mode no\nsentinel monitor main {primary.address} {self.port} {majority}\n"
            "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 2000\n"
        )
        follow = "" if node == primary else f"replicaof {primary.address} {self.port}\n"
        return {"redis.conf": config + follow, "sentinel.conf": sentinel}

    def formed(self, cluster):
        # Wait until each sentinel knows all replicas, because the sentinels cannot replace the primary before that. It
        # takes ten seconds.
        known = f"slaves={len(cluster.nodes) - 1},sentinels={len(cluster.nodes)}"
        ask = ("redis-cli", "-p", "26379", "info", "sentinel")
        return super().formed(cluster) and all(known in cluster.run(node, *ask) for node in cluster.nodes)


class Client(RedisApi):
    follow_leader = "half"  # the other clients stay on their nodes, to test the answers of a replaced primary

    def leader(self):
        # A replica serves no client, so it shows in this way that it has joined the cluster.
        status = self.db.info("replication")
        return (
            status["master_host"] if status.get("master_link_status") == "up" else status["role"] == "master"
        )

    @sunder.maintenance
    def rewrite_log(self):
        self.db.bgrewriteaof()

    @sunder.maintenance
    def save_snapshot(self):
        self.db.bgsave()

    def digest(self):
        # `DEBUG DIGEST` is turned off by default. The limit keeps this quick after a large preload.
        keys = sorted(self.db.keys())
        some = keys[:1000]
        return f"hash {zlib.crc32(repr([some, some and self.db.mget(some)]).encode()):08x} ({len(keys)} keys)"

    def read(self, key):
        # Redis treats GETEX as a write, so replicas refuse it and only a primary answers.
        return self.db.getex(key, persist=True)

    def write(self, key, value):
        self.db.set(key, value)

    def delete(self, key):
        self.db.delete(key)

    def cas(self, key, old, new):
        return self.db.eval(CHANGE, 1, key, "" if old is None else old, new) == 1
