"""Describes `server.py` as a user would. Each test combines some of these classes in a client file of its own."""

import json
import socket
import time
from pathlib import Path

import sunder

SABOTAGES = {
    "another-rule-accepts-the-traffic": "iptables-legacy -w -I INPUT 1 -p tcp -j ACCEPT",
    "rules-vanish": "until iptables-legacy -w -S SUNDER | grep -q DROP; do sleep 0.1; done; sleep 1.2; "
    "iptables-legacy -w -F SUNDER",
    "rules-stay": "until iptables-legacy -w -S SUNDER | grep -q DROP; do sleep 0.1; done; "
    "iptables-legacy -w -S SUNDER | sed -n 's/^-A SUNDER/-w -A INPUT/p' | xargs -L1 iptables-legacy",
    "watchdog-resumes": "until pid=$(grep -l 'python3) T' /proc/[0-9]*/stat | cut -d/ -f3); [ -n \"$pid\" ]; "
    "do sleep 0.1; done; sleep 1.2; kill -CONT $pid",
}
"""Shell commands that run on every node, and keep sunder's faults or heals from working."""

ADDRESSES, MEMORY = {}, {}

WRAPPERS = {
    "thread-dies-in-a-log-file": "exec {} >>/tmp/output 2>&1",
    "exits-inside-a-loop": "while :; do {}; done",
}
"""Commands around the server that hide its defect."""


class Refused(Exception):
    """The database has refused a write."""


class Connection(sunder.Client):
    port = 8000
    definite = (Refused,)
    timeout_seconds = 1.0
    reads = "get"

    def open(self, node):
        self.socket = socket.create_connection((node.address, node.port), timeout=1)
        self.file = self.socket.makefile("rw")

    def ask(self, *request):
        self.file.write(json.dumps(request) + "\n")
        self.file.flush()
        answer = json.loads(self.file.readline())
        if answer == "refused":
            raise Refused
        return answer


class Register(Connection):
    def read(self, key):
        return next(iter(self.ask(self.reads, key)), None)

    def write(self, key, value):
        self.ask("put", key, value, None)


class WithSiblings(Connection):
    def read(self, key):
        values = self.ask(self.reads, key)
        return sunder.Siblings(values, context=values)

    def write(self, key, value, context):
        self.ask("put", key, value, context or [])


class WithDeletes:
    """Deletes by writing None."""

    def read(self, key):
        found = super().read(key)
        return sunder.Siblings([each for each in found.values if each is not None], context=found.context)

    def delete(self, key, context):
        self.write(key, None, context)


class IgnoresItsNode:
    """Connects to n1, whichever node it is opened for."""

    def open(self, node):
        super().open(node._replace(address=ADDRESSES["n1"]))


class Remembers:
    """Opens a connection, but keeps the values in its own memory."""

    def read(self, key):
        return MEMORY.get(key)

    def write(self, key, value):
        MEMORY[key] = value


class StaleReads:
    reads = "own"


class FollowsLeader:
    follow_leader = "all"

    def leader(self):
        return self.ask("leads")


class WithProperties:
    @sunder.always
    def same_entries(self):
        """A position of the log always has the same entry."""
        log = self.ask("log")
        first = log["length"] - len(log["last"])
        return {first + i: str(entry)[:50] for i, entry in enumerate(log["last"])}

    @sunder.always(grows=True)
    def length(self):
        """The log never becomes shorter."""
        return self.ask("log")["length"]


class WithBrokenProperty:
    @sunder.always
    def marker(self):
        """A value that this property needs is missing, once the log has some entries."""
        return self.ask("log")["length"] < 40 or int(next(iter(self.ask("own", "marker")), None)) > 0


class WithReplicas:
    def read_replica(self, key):
        values = self.ask("stored", key)
        return sunder.Siblings(values) if isinstance(self, WithSiblings) else next(iter(values), None)

    def replicas(self, key):
        return ["n1", "n2", "n3"]


class WithDigest:
    def digest(self):
        return self.ask("digest")


class WithConstantDigest:
    def digest(self):
        return self.ask("digest")[0], "always the same"


class WithDigestOfLeader:
    def digest(self):
        return self.ask("digest") if self.ask("leads") else None


class WithStreams:
    def watch(self, key, position):
        return self.ask("since", key, position, False)[0]

    def stream(self, key, position):
        is_first = True
        while True:
            changes, length = self.ask("since", key, position, is_first)
            yield [*changes, sunder.Position(length)]
            position, is_first = max(position, length), False


class OwnReplication(sunder.Replication):
    @property
    def standbys_serve(self):
        return not self.database.defect.startswith("standby")

    @property
    def strict_quorums(self):
        return self.database.defect == "claims-two-copies"


class OwnBackups(sunder.Backups):
    def back_up(self, cluster):
        _, entries = cluster.connect(cluster.nodes[0]).ask("changes", 0, 0)
        return {"entries": [] if self.database.defect == "backup-is-empty" else entries}

    def restore(self, cluster, backup):
        if self.database.defect == "restore-fails":
            raise RuntimeError("the backup is damaged")
        if self.database.defect != "restore-does-nothing":
            cluster.connect(cluster.nodes[0]).ask("restore", backup["entries"])
            generation = cluster.connect(cluster.nodes[0]).ask("generation")
            while any(cluster.connect(node).ask("generation") != generation for node in cluster.nodes):
                time.sleep(0.02)


class Database(sunder.Database):
    packages = ("python3",)
    backups = OwnBackups()
    defect = sunder.option("what is wrong with the database or its environment", "none")
    timing = sunder.Timing(restart_seconds=4.0, last_read_seconds=3.0)
    replication = OwnReplication(replicas_agree=True)

    def command(self, node, nodes):
        ADDRESSES[node.name] = node.address
        server = f"python3 server.py {nodes[0].address} {node.address} {self.data} {self.defect}"
        return WRAPPERS.get(self.defect, "{}").format(server)

    def files(self, node, nodes):
        return {"server.py": Path(__file__).with_name("server.py")}

    def set_up(self, cluster):
        for node in cluster.nodes if self.defect in SABOTAGES else ():
            cluster.write(node, "/tmp/sabotage", SABOTAGES[self.defect].encode())
            cluster.run(
                node,
                "sh",
                "-c",
                "setsid sh -c 'until [ -e /tmp/armed ]; do sleep 0.1; done; . /tmp/sabotage' >/dev/null 2>&1 &",
            )

    await_arm = sunder.maintenance("until [ -e /tmp/armed ]; do sleep 0.1; done")

    @sunder.maintenance
    def compact(self, cluster, node):
        if self.defect == "maintenance-never-works":
            raise RuntimeError("permission denied")
        client = cluster.connect(node)
        client.socket.settimeout(20)  # a busy machine needs more than a second to write the whole log again
        client.ask("compact")
