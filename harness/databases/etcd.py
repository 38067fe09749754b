"""etcd, a linearizable store based on Raft; available while a majority of its nodes is connected."""

import contextlib
import json
import socket
import threading
import time
from base64 import b64decode, b64encode
from http.client import HTTPConnection

import grpc

import sunder
from sunder.harness.databases.apis.etcd import EtcdApi, build_messages

HashAnswer = build_messages()["HashKVAnswer"]

CERTAIN = (3, 7, 12, 16)
"""The gRPC codes after which a write certainly had no effect. After any other error, the write may still take
effect."""

ERROR_CLASSES = {1: "disconnected", 4: "timeout", 8: "unavailable", 14: "unavailable", 15: "damage"}
"""The classes of the gRPC codes CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNAVAILABLE and DATA_LOSS."""

TUNING = {
    "snapshot_count": "snapshot-count",
    "backend_batch_limit": "backend-batch-limit",
    "election_ms": "election-timeout",
}
"""The flag for each option. It is given only if the option differs from etcd's default."""

RENAMED = {"catch_up_entries": "snapshot-catchup-entries", "compaction_batch_limit": "compaction-batch-limit"}
"""Older releases have these flags with the prefix `experimental-`, or not at all."""

ADMINISTRATOR, APPLICATION = "root", "application"
"""The users, with the option `authentication`. Each has a role and a password of the same name."""

NOT_LOGGED_IN = ("user name is empty", "invalid auth token", "revision of auth store is old")

WAIT_SECONDS = 0.05
"""How long a stream waits for news before it yields an empty list."""

SETTLE_SECONDS = 0.5
"""How long a single watch waits for changes of a deleted key, before it trusts a progress notification."""


class EtcdMembership(sunder.Membership):
    def leave(self, cluster, node):
        client = cluster.connect()
        for each in list_members(client):
            if each.get("name") == node.name:
                client.ask("cluster/member/remove", {"ID": each["ID"]})

    def join(self, cluster, node):
        client, urls = cluster.connect(), [f"http://{node.address}:2380"]
        if urls not in [each["peerURLs"] for each in list_members(client)]:
            client.ask("cluster/member/add", {"peerURLs": urls})

    def members(self, cluster):
        # A member has no name until it starts.
        return [each.get("name") for each in list_members(cluster.connect())]


class EtcdBackups(sunder.Backups):
    def back_up(self, cluster):
        client = cluster.connect()
        client.ask("kv/range", {"key": "AA=="})  # after this read, the node has every earlier write
        return download_snapshot(client)

    def restore(self, cluster, backup):
        for node in cluster.nodes:
            cluster.stop(node)
        members = ",".join(f"{each.name}=http://{each.address}:2380" for each in cluster.nodes)
        for node in cluster.nodes:
            cluster.write(node, "/tmp/backup", backup)
            cluster.run(node, "rm", "-rf", f"{self.database.data}/etcd")
            own = f"--name {node.name} --initial-advertise-peer-urls http://{node.address}:2380"
            restore = f"snapshot restore /tmp/backup --data-dir {self.database.data}/etcd --initial-cluster {members} {own}"
            cluster.run(node, "bash", "-c", f"ETCDCTL_API=3 $(type -P etcdutl || echo etcdctl) {restore}")
        for node in cluster.nodes:
            cluster.start(node)


class EtcdTiming(sunder.Timing):
    @property
    def election_seconds(self):
        return self.database.election_ms / 1000


class EtcdChecks(sunder.Checks):
    def guarantees_by_checker(self, workload):
        # Any outage lets leases expire, so etcd guarantees only the fencing tokens. The setting `hold` asks for the stricter test.
        found = super().guarantees_by_checker(workload)
        return (
            found | {"lock": {"lease": True}}
            if "lock" in found and not self.database.test.hold_seconds
            else found
        )


class Etcd(sunder.Database):
    packages = ("etcd-server", "etcd-client")
    port = 2379
    tolerance = sunder.Tolerance(
        fails_over=True,
        expected_exits=(
            sunder.ExpectedExit("disk-full", "No space left on device"),
            # A new member gives up if another fault keeps it from getting the current list of members.
            sunder.ExpectedExit("membership", "cannot fetch cluster info"),
            sunder.ExpectedExit("membership", "member count is unequal"),
            # A member that is removed before it has begun to serve ends with this line.
            sunder.ExpectedExit("membership", "listener failed: server is stopping"),
        ),
    )
    checks = EtcdChecks()
    timing = EtcdTiming()
    membership = EtcdMembership()
    backups = EtcdBackups()

    snapshot_count = sunder.option("log entries between two snapshots", 100_000, varies=(5, 5, 10, 100))
    backend_batch_limit = sunder.option(
        "writes after which the database file is committed", 10_000, varies=(1, 100)
    )
    compaction_batch_limit = sunder.option(
        "revisions that one step of a compaction removes", 1000, varies=(1, 2, 10)
    )
    catch_up_entries = sunder.option(
        "log entries that a leader keeps for nodes that lag behind; old releases ignore it",
        5000,
        varies=(2, 2, 10),
    )
    audit_lag = sunder.option("revisions that the maintenance `audit` looks back", 0, varies=(0, 0, 0, 1000))
    log_level = sunder.option("what the nodes log", "warn", "info", "debug")
    election_ms = sunder.option(
        "time without a leader after which a node starts an election", 1000, varies=(300, 500, 500, 500, 500)
    )

    def command(self, node, nodes):
        cluster = ",".join(f"{each.name}=http://{each.address}:2380" for each in nodes)
        return (
            set_variables(
                {flag: getattr(self, name) for name, flag in RENAMED.items() if self.is_tuned(name)}
            )
            + f"etcd --name {node.name} --data-dir {self.data}/etcd --initial-cluster {cluster} --log-level {self.log_level} "
            f"--initial-cluster-state {'existing' if self.membership.joins else 'new'} "
            f"--listen-client-urls http://0.0.0.0:{node.port} --advertise-client-urls http://{node.address}:{node.port} "
            f"--listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://{node.address}:2380"
            + "".join(
                f" --{flag} {getattr(self, name)}" for name, flag in TUNING.items() if self.is_tuned(name)
            )
            + (f" --heartbeat-interval {self.election_ms // 5}" if self.is_tuned("election_ms") else "")
            + (" --bcrypt-cost 4" if self.has_users() else "")
        )

    def is_tuned(self, option):
        return getattr(self, option) != getattr(Etcd, option)

    def has_users(self):
        return getattr(self.client, "authentication", False)  # a derived class may have another client

    def problems(self):
        if self.test.workload.name == "api" and self.has_users():
            yield "the clients of the workload api do not log in: leave out the option authentication"

    def set_up(self, cluster):
        if not self.has_users():
            return
        client = cluster.connect()
        everything = {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}
        for name in (ADMINISTRATOR, APPLICATION):
            for path, request in (("user", {"name": name, "password": name}), ("role", {"name": name})):
                try:
                    client.ask(f"auth/{path}/add", request)
                except RuntimeError as problem:
                    if "already exists" not in str(problem):
                        raise
            client.ask("auth/user/grant", {"user": name, "role": name})
        client.ask("auth/role/grant", {"name": APPLICATION, "perm": everything})
        client.ask("auth/enable", {})

    @sunder.maintenance
    def compact(self, cluster, node):
        client = cluster.connect(node)
        revision = client.ask("kv/range", {"key": "AA=="})["header"]["revision"]
        client.ask("kv/compaction", {"revision": revision, "physical": True})

    @sunder.maintenance
    def defragment(self, cluster, node):
        cluster.connect(node).ask("maintenance/defragment", {})

    @sunder.maintenance
    def save_snapshot(self, cluster, node):
        download_snapshot(cluster.connect(node))

    @sunder.maintenance(on="follower")
    def move_leader(self, cluster, node):
        status = cluster.connect(node).ask("maintenance/status", {})
        if status.get("leader") == status["header"]["member_id"]:
            return False
        cluster.connect().ask("maintenance/transfer-leadership", {"targetID": status["header"]["member_id"]})
        return True

    @sunder.maintenance
    def expire_lease(self, cluster, node):
        client = cluster.connect(node)
        lease = client.ask("lease/grant", {"TTL": 2})["ID"]
        client.ask("kv/put", {"key": encode_value(f"leased-{lease}"), "value": "AA==", "lease": lease})

    @sunder.maintenance
    def audit(self, cluster, node):
        """Reads a revision, and notes this in the same transaction."""
        client, key = cluster.connect(node), encode_value("audit")
        revision = max(1, read_revision(client.ask("kv/range", {"key": key})) - self.audit_lag)
        read = {"request_range": {"key": key, "revision": revision if self.audit_lag else 0}}
        try:
            client.ask("kv/txn", {"success": [read, {"request_put": {"key": key, "value": "AA=="}}]})
        except RuntimeError as problem:
            if "compacted" not in str(problem):
                raise


def set_variables(flags):
    """Returns the words that give etcd renamed flags as variables. It ignores unknown variables, but not unknown flags."""
    find_prefix = (
        "prefix=$(grep -qF experimental-compaction-batch-limit $(type -P etcd) && echo EXPERIMENTAL_)"
    )
    variables = (f"ETCD_${{prefix}}{flag.upper().replace('-', '_')}={value}" for flag, value in flags.items())
    return f"env $({find_prefix}; echo {' '.join(variables)}) " if flags else ""


def download_snapshot(client):
    client.http.request("POST", "/v3/maintenance/snapshot", "{}", client.log_in(ADMINISTRATOR))
    return b"".join(b64decode(json.loads(line)["result"]["blob"]) for line in client.http.getresponse())


def list_members(client):
    return client.ask("cluster/member/list", {})["members"]


class EtcdError(RuntimeError):
    """etcd has answered with an error."""

    def __init__(self, answer):
        self.code = answer.get("code")
        super().__init__(f"{answer.get('message')} (code {self.code})")


class Refused(EtcdError):
    """etcd has refused the request."""


class Client(EtcdApi):
    """Uses etcd's HTTP gateway, which understands JSON. Only `digest` and the workload `api` use gRPC."""

    definite = (Refused,)
    reads = sunder.option(
        "nodes that must agree on a read: a majority, or only the one that is asked", "quorum", "local"
    )

    lease_seconds = sunder.option("seconds after which a lock expires, unless its client renews it", 2)
    progress_requests = sunder.option(
        "streams ask etcd up to which revision they are complete", False, varies=(True,)
    )

    authentication = sunder.option(
        "clients log in, and their rights are checked", False, varies=(False, False, True)
    )

    def classify(self, error):
        return ERROR_CLASSES.get(error.code) if isinstance(error, EtcdError) else None

    def open(self, node):
        self.node, self.credentials = node, {}
        self.http = HTTPConnection(node.address, node.port, timeout=self.timeout_seconds)
        self.http.connect()

    def read(self, key):
        return self.fetch_entry(key)[0]

    def write(self, key, value):
        return read_revision(self.ask("kv/put", {"key": encode_value(key), "value": encode_value(value)}))

    def delete(self, key):
        answer = self.ask("kv/deleterange", {"key": encode_value(key)})
        return read_revision(answer) if answer.get("deleted") else None

    def cas(self, key, old, new):
        value, revision = self.fetch_entry(key)
        unchanged = {"key": encode_value(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}
        put = {"request_put": {"key": encode_value(key), "value": encode_value(new)}}
        return value == old and "succeeded" in self.ask("kv/txn", {"compare": [unchanged], "success": [put]})

    def watch(self, key, position):
        answer = self.ask("kv/range", {"key": encode_value(key), "serializable": self.reads == "local"})
        # etcd does not say when a key was deleted, so only a progress notification can end the watch of a missing key.
        is_missing, began, changes = "kvs" not in answer, time.monotonic(), []
        latest = read_revision(answer) if is_missing else int(answer["kvs"][0]["mod_revision"])
        if latest <= position:
            return changes
        with contextlib.closing(Watch(self, key, position).follow(is_missing)) as stream:
            while (seconds := time.monotonic() - began) < self.timeout_seconds:
                for each in next(stream):
                    is_progress = isinstance(each, sunder.Position)
                    changes += [] if is_progress else [each]
                    position = max(position, each if is_progress else each[0])
                if position >= latest and (not is_missing or seconds > SETTLE_SECONDS):
                    return changes
                time.sleep(WAIT_SECONDS * is_missing)
        raise TimeoutError(f"the watch reached only revision {position} of {latest}")

    def stream(self, key, position):
        yield from Watch(self, key, position).follow(self.progress_requests)

    def fetch_entry(self, key):
        """Returns the value and its revision, which is 0 if there is no value."""
        asked = {"key": encode_value(key), "serializable": self.reads == "local"}
        for found in self.ask("kv/range", asked).get("kvs", ()):
            return json.loads(b64decode(found["value"])), found["mod_revision"]
        return None, "0"

    def acquire(self, key):
        lease = self.ask("lease/grant", {"TTL": self.lease_seconds})["ID"]
        self.lease = Renewal(self, lease)
        return int(self.ask("lock/lock", {"name": encode_value(key), "lease": lease})["header"]["revision"])

    def release(self, key, token):
        self.lease.close()
        # Revoking the lease also releases the lock.
        self.ask("lease/revoke", {"ID": self.lease.id})

    def leader(self):
        status = self.ask("maintenance/status", {})
        return status.get("leader") == status["header"]["member_id"]

    def digest(self):
        # The hash covers all revisions since the last compaction, so it shows even a write that was later replaced.
        # Before etcd 3.6, the HTTP gateway cannot ask for it.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(f"{self.node.address}:{self.node.port}", options) as channel:
            call = channel.unary_unary(
                "/etcdserverpb.Maintenance/HashKV", response_deserializer=HashAnswer.FromString
            )
            try:
                answer = call(b"", self.timeout_seconds, [*self.log_in(ADMINISTRATOR).items()])
            except grpc.RpcError as problem:
                raise RuntimeError(f"{problem.details()} ({problem.code().name})") from None
        compacted = max(0, answer.compact_revision)
        return answer.header.revision, f"hash {answer.hash:08x} (compacted up to {compacted})"

    def ask(self, path, request):
        is_ordinary = path.startswith(("kv/", "lease/", "lock/")) and path != "kv/compaction"
        user = APPLICATION if is_ordinary else ADMINISTRATOR
        try:
            return self.post(path, request, self.credentials.get(user, {}))
        except EtcdError as problem:
            if not any(text in str(problem) for text in NOT_LOGGED_IN):
                raise
        return self.post(path, request, self.log_in(user))

    def log_in(self, user):
        """Returns the HTTP headers with a new token. A node forgets tokens when it restarts."""
        if self.authentication:
            token = self.post("auth/authenticate", {"name": user, "password": user}, {})["token"]
            self.credentials[user] = {"authorization": token}
            return self.credentials[user]
        return {}

    def post(self, path, request, headers):
        self.http.request("POST", f"/v3/{path}", json.dumps(request), headers)
        response = self.http.getresponse()
        answer = json.loads(response.read())
        if response.status != 200:
            raise Refused(answer) if answer.get("code") in CERTAIN else EtcdError(answer)
        return answer


class Watch:
    """A watch of one key, on a connection of its own."""

    def __init__(self, client, key, position):
        credentials = "".join(f"{name}: {text}\r\n" for name, text in client.log_in(APPLICATION).items())
        self.socket = socket.create_connection(
            (client.node.address, client.node.port), client.timeout_seconds
        )
        # Only with `Connection: close` does the gateway go on reading requests after it has begun to answer.
        head = "POST /v3/watch HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n"
        self.socket.sendall(f"{head}{credentials}\r\n".encode())
        self.send({"create_request": {"key": encode_value(key), "start_revision": position + 1}})
        self.is_created, self.unread = False, b""

    def send(self, request):
        text = json.dumps(request)
        self.socket.sendall(f"{len(text):x}\r\n{text}\r\n".encode())

    def follow(self, asks_progress):
        """Yields lists of the changes and progress notifications that have arrived. Never waits long for them."""
        with self.socket:
            while True:
                found = []
                try:
                    self.read_results(found, asks_progress)
                except OSError, sunder.Definite:
                    if found:
                        yield found
                    raise
                yield found

    def read_results(self, found, asks_progress):
        if asks_progress and self.is_created:
            with contextlib.suppress(ConnectionError):  # earlier answers may still be readable
                self.send({"progress_request": {}})
        while result := self.receive(0.001 if found else WAIT_SECONDS):
            if result.get("compact_revision"):  # etcd keeps the changes of this revision itself
                raise sunder.Compacted(int(result["compact_revision"]) - 1)
            if result.get("canceled"):
                raise sunder.Definite(f"etcd ended the watch: {result.get('cancel_reason')}")
            if result.get("created"):
                self.is_created = True
                if asks_progress:
                    self.send({"progress_request": {}})
            else:
                found += [*map(read_event, result.get("events", ()))] or [read_revision(result)]

    def receive(self, seconds):
        """Returns the next message, or None if nothing arrives in time."""
        self.socket.settimeout(seconds)
        while True:
            line, is_whole, rest = self.unread.partition(b"\n")
            if is_whole:
                self.unread = rest
                if line.startswith(b"{"):  # the other lines are headers, and the sizes of chunks
                    message = json.loads(line)
                    if "result" not in message:
                        raise sunder.Definite(f"etcd ended the watch: {message}")
                    return message["result"]
                continue
            try:
                more = self.socket.recv(1 << 16)
            except TimeoutError:
                return None
            if not more:
                raise ConnectionResetError("etcd closed the connection of the watch")
            self.unread += more


def read_event(event):
    entry = event["kv"]
    value = None if event.get("type") == "DELETE" else json.loads(b64decode(entry["value"]))
    return [int(entry["mod_revision"]), value]


def read_revision(answer):
    return sunder.Position(answer["header"]["revision"])


class Renewal:
    """Renews a lease in the background."""

    def __init__(self, client, lease):
        self.id = lease
        self.ended = threading.Event()
        threading.Thread(target=self.renew, args=(client,), daemon=True).start()

    def renew(self, client):
        own = Client()
        own.authentication = client.authentication
        with contextlib.suppress(Exception):
            own.open(client.node)
            while not self.ended.wait(client.lease_seconds / 4):
                own.ask("lease/keepalive", {"ID": self.id})
        own.close()

    def close(self):
        self.ended.set()


def encode_value(value):
    return b64encode(json.dumps(value).encode()).decode()
