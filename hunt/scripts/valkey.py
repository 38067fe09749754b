"""Valkey 9.1: slots move between nodes, while clients use their keys. Each slot has only one copy.

pip install redis
micromamba create -p $PWD/valkey-9.1.0 -c conda-forge valkey-server=9.1.0
sunder run --client valkey.py --workload set --nemesis migration --nodes 3 --option release=$PWD/valkey-9.1.0
"""

import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import sunder


def connect(address, port):
    # By default, the driver repeats requests without an answer, so a write could take effect twice.
    return redis.Redis(address, port, socket_timeout=2, retry=Retry(NoBackoff(), 0))


class Valkey(sunder.Database):
    packages = ("redis-server",)  # replaced by the release
    port = 6379

    def command(self, node, nodes):
        return (
            f"valkey-server --port {node.port} --dir {self.data} --protected-mode no --appendonly yes "
            f"--appendfsync always --cluster-enabled yes --cluster-announce-ip {node.address} "
            "--cluster-node-timeout 2000 --cluster-require-full-coverage no "
            "--cluster-allow-replica-migration no"  # a node without slots stays a primary
        )

    def set_up(self, cluster):
        nodes = [connect(each.address, each.port) for each in cluster.nodes]
        for i, node in enumerate(nodes):
            if int(node.execute_command("CLUSTER INFO")["cluster_slots_assigned"]) == 0:
                first, last = 16384 * i // len(nodes), 16384 * (i + 1) // len(nodes) - 1
                node.execute_command("CLUSTER", "ADDSLOTSRANGE", first, last)
            node.execute_command("CLUSTER", "MEET", cluster.nodes[0].address, cluster.nodes[0].port)
        if any(node.execute_command("CLUSTER INFO")["cluster_slots_assigned"] != "16384" for node in nodes):
            raise TimeoutError("some nodes do not know all slots yet")


class Migration(sunder.Fault):
    """All slots of the node move to another one. If it has no slots, it gets those of another one."""

    def inject(self, cluster, node):
        others = [each for each in cluster.nodes if each != node]
        for source, target in ((node, others[0]), (others[0], node), (others[1], node)):
            own = connect(source.address, source.port)
            me = own.execute_command("CLUSTER", "MYID").decode()
            if slots := ranges(own, me):
                there = connect(target.address, target.port)
                to = there.execute_command("CLUSTER", "MYID").decode()
                own.execute_command("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *slots, "NODE", to)
                return f"{source.name} sends {slots} to {target.name}"
        return None


def ranges(node, name):
    """Returns the first and last slots of all ranges that the node owns."""
    found = []
    for line in node.execute_command("CLUSTER", "NODES", NEVER_DECODE=True).decode().splitlines():
        words = line.split()
        if words[0] == name:
            for each in words[8:]:
                if not each.startswith("["):
                    first, _, last = each.partition("-")
                    found += [int(first), int(last or first)]
    return found


class Client(sunder.Client):
    timeout_seconds = 3.0
    definite = (redis.ReadOnlyError, redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError)

    def open(self, node):
        self.first = connect(node.address, node.port)
        self.first.ping()
        self.others = {}

    def do(self, *words):
        """Follows the redirections of the cluster."""
        db = self.first
        for _ in range(10):
            try:
                return db.execute_command(*words)
            except redis.exceptions.MovedError as moved:
                place = (moved.host, moved.port)
                db = self.others.setdefault(place, connect(*place))
                time.sleep(0.02)
        raise redis.exceptions.TryAgainError("too many redirections")

    def read(self, key):
        return self.do("GET", key)

    def write(self, key, value):
        self.do("SET", key, value)

    def cas(self, key, old, new):
        script = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) return 1 end return 0"
        if old is None:
            return bool(self.do("SET", key, new, "NX"))
        return bool(self.do("EVAL", script, 1, key, old, new))

    def add(self, key, amount):
        self.do("INCRBY", key, amount)
