"""NATS JetStream, a replicated log with a key-value API; it syncs its disk only every two minutes by default."""

import json
from functools import cache
from pathlib import Path

import nats
from nats.errors import ConnectionClosedError, NoRespondersError, StaleConnectionError
from nats.js.api import KeyValueConfig, StorageType
from nats.js.errors import (
    BucketNotFoundError,
    KeyNotFoundError,
    KeyWrongLastSequenceError,
    NoStreamResponseError,
    ServiceUnavailableError,
)

import sunder

OPERATOR = {"user": "operator", "password": "operator"}
ONCE = {"allow_reconnect": False, "max_reconnect_attempts": 1, "reconnect_time_wait": 0}
"""Makes the driver report soon that a server is dead. By default, it tries to connect for two minutes."""


class NatsMembership(sunder.Membership):
    async def leave(self, cluster, node):
        servers = await self._list_servers(cluster)
        if node_of(servers[0]) == node.name:
            # Elect another leader first, because a leader that removes itself does not remove its copies of the data.
            await operate(cluster, "$JS.API.META.LEADER.STEPDOWN")
            raise RuntimeError(f"{node.name} still leads")
        for server in servers:
            if node_of(server) == node.name:
                await operate(cluster, "$JS.API.SERVER.REMOVE", {"peer": server})

    def join(self, cluster, node):
        """NATS accepts any new server, and copies the data to it."""

    async def joined(self, cluster, node):
        copies = (await (await cluster.connect()).stream.stream_info("KV_sunder")).cluster.replicas
        if len(copies) < min(5, len(cluster.nodes)) - 1 or not all(copy.current for copy in copies):
            raise RuntimeError("the copies are not complete yet")

    async def members(self, cluster):
        return [node_of(server) for server in await self._list_servers(cluster)]

    async def _list_servers(self, cluster):
        about = await operate(cluster, "$SYS.REQ.SERVER.PING.JSZ", {"leader_only": True})
        group = about["data"]["meta_cluster"]
        return [group["leader"], *(each["name"] for each in group["replicas"])]


class Nats(sunder.Database):
    packages = ("nats-server",)
    port = 4222
    deployment = sunder.Deployment(nodes_min=2)
    tolerance = sunder.Tolerance(
        excluded_faults={
            "disk-full": "a server with a full disk turns JetStream off until an operator restarts it"
        },
    )
    timing = sunder.Timing(election_seconds=4.0)
    membership = NatsMembership()
    sync_interval = sunder.option(
        "how often NATS syncs its files; needs version 2.10 or later",
        "2m",
        "always",
        varies=("always",),
        protects_from=("power-loss",),
    )
    replicas_min = sunder.option("fewest replicas that the maintenance gives the bucket", 5, varies=(1, 3))
    history = sunder.option("values that the bucket keeps for each key", 1, varies=(2, 64))

    def problems(self):
        if self.sync_interval != "2m" and not knows_setting(
            sunder.Releases.of(self).release, "sync_interval"
        ):
            yield "sync_interval needs NATS 2.10, which not every Debian has: add --option release=FOLDER with it or a newer one"

    def command(self, node, nodes):
        return "nats-server --config nats.conf"

    def files(self, node, nodes):
        routes = ", ".join(f'"nats://{each.address}:6222"' for each in nodes)
        # Versions before 2.10 refuse this setting.
        sync = "" if self.sync_interval == "2m" else f", sync_interval: {self.sync_interval}"
        # Add a number to the name, because NATS ignores a node that has left and comes back with its old name.
        name = f"{node.name}+{self.membership.joins}" if self.membership.joins else node.name
        return {
            "nats.conf": f'server_name: {name}\nport: {self.port}\njetstream {{ store_dir: "{self.data}"{sync} }}\n'
            f"cluster {{ name: sunder, port: 6222, routes: [{routes}] }}\n"
            f"accounts {{ $SYS {{ users: [{json.dumps(OPERATOR)}] }} }}\n"
        }

    @sunder.maintenance
    async def move_leader(self, cluster, node):
        await manage(await cluster.connect(node), "STREAM.LEADER.STEPDOWN.KV_sunder")

    @sunder.maintenance
    async def move_meta_leader(self, cluster, node):
        if error := (await operate(cluster, "$JS.API.META.LEADER.STEPDOWN")).get("error"):
            raise RuntimeError(error["description"])

    @sunder.maintenance
    async def update_stream(self, cluster, node):
        client = await cluster.connect(node)
        config = (await manage(client, "STREAM.INFO.KV_sunder"))["config"]
        await manage(
            client, "STREAM.UPDATE.KV_sunder", config | {"description": f"changed through {node.name}"}
        )

    @sunder.maintenance
    async def change_replicas(self, cluster, node):
        """Takes replicas from the bucket, or gives them back."""
        client, usual = await cluster.connect(node), min(5, len(cluster.nodes))
        config = (await manage(client, "STREAM.INFO.KV_sunder"))["config"]
        # A node that leaves the cluster must not have the only copy.
        fewer = usual if "membership" in self.test.possible_families else min(usual, self.replicas_min)
        if fewer == usual:
            return False
        wanted = fewer if config["num_replicas"] == usual else usual
        await manage(client, "STREAM.UPDATE.KV_sunder", config | {"num_replicas": wanted})
        return True

    @sunder.maintenance
    async def create_and_drop(self, cluster, node):
        client = await cluster.connect(node)
        await manage(
            client, "STREAM.CREATE.scratch", {"name": "scratch", "num_replicas": min(3, len(cluster.nodes))}
        )
        await client.stream.publish("scratch", b"1")
        await manage(client, "STREAM.PURGE.scratch")
        await manage(client, "STREAM.DELETE.scratch")

    async def formed(self, cluster):
        client = await cluster.connect()
        copies = min(5, len(cluster.nodes))
        # Creating the bucket fails until enough nodes have joined. If an earlier bucket was lost, the new one is empty,
        # so reads will show the loss.
        try:
            await client.values()
        except BucketNotFoundError:
            await client.stream.create_key_value(
                KeyValueConfig("sunder", replicas=copies, history=self.history, storage=StorageType.FILE)
            )
        return True


@cache
def knows_setting(release, name):
    programs = (Path(release, folder, "nats-server") for folder in ("", "bin"))
    return bool(release) and all(name.encode() in each.read_bytes() for each in programs if each.is_file())


def node_of(server):
    return server.partition("+")[0]


async def manage(client, subject, request=None):
    """Sends a request to the API of JetStream, and returns the answer."""
    content = json.dumps(request).encode() if request else b""
    answer = json.loads((await client.server.request(f"$JS.API.{subject}", content, 5)).data)
    if "error" in answer:
        raise RuntimeError(answer["error"]["description"])
    return answer


async def operate(cluster, subject, request=None):
    """Sends a request with the rights of an operator, and returns the answer."""
    return await ask_as_operator(cluster.members[0], subject, request)


async def ask_as_operator(node, subject, request):
    client = await nats.connect(
        f"nats://{node.address}:{node.port}", **OPERATOR, **ONCE, error_cb=ignore_error
    )
    try:
        return json.loads((await client.request(subject, json.dumps(request or {}).encode(), 5)).data)
    finally:
        await client.close()


def describe_copy(state):
    return state[
        "last_seq"
    ], f"{state['messages']} messages of {state['bytes']} bytes from {state['first_seq']} on"


async def ignore_error(_problem):
    """Ignores errors that the driver reports. By default, the driver would print them, although its methods also raise
    them.
    """


class Client(sunder.Client):
    definite = (KeyWrongLastSequenceError,)

    def classify(self, error):
        match error:
            case KeyWrongLastSequenceError():
                return "lost-race"
            case NoRespondersError() | NoStreamResponseError() | ServiceUnavailableError():
                return "unavailable"
            case ConnectionClosedError() | StaleConnectionError():
                return "disconnected"

    async def open(self, node):
        self.node = node
        address = f"nats://{node.address}:{node.port}"
        self.server = await nats.connect(address, **ONCE, error_cb=ignore_error)
        self.stream = self.server.jetstream(timeout=self.timeout_seconds)

    async def close(self):
        await self.server.close()

    async def leader(self):
        return node_of((await self.stream.stream_info("KV_sunder")).cluster.leader or "")

    async def digest(self):
        """Returns the state of this server's own copy. A server that should have no copy repeats that of the leader."""
        own = f"$SYS.REQ.SERVER.{self.server._server_info['server_id']}.JSZ"
        about = await ask_as_operator(self.node, own, {"accounts": True, "streams": True})
        for account in about["data"].get("account_details", ()):
            for stream in account.get("stream_detail", ()):
                if stream["name"] == "KV_sunder":
                    return describe_copy(stream["state"])
        info = await self.stream.stream_info("KV_sunder")
        holders = [info.cluster.leader, *(each.name for each in info.cluster.replicas or ())]
        return None if self.node.name in map(node_of, holders) else describe_copy(vars(info.state))

    async def read(self, key):
        return (await self.fetch_entry(key))[0]

    async def write(self, key, value):
        await (await self.values()).put(key, str(value).encode())

    async def delete(self, key):
        await (await self.values()).delete(key)

    async def cas(self, key, old, new):
        value, revision = await self.fetch_entry(key)
        if value != (None if old is None else str(old).encode()):
            return False
        await (await self.values()).update(key, str(new).encode(), last=revision)
        return True

    async def values(self):
        return await self.stream.key_value("sunder")

    async def fetch_entry(self, key):
        """Returns the value and its revision."""
        try:
            entry = await (await self.values()).get(key)
        except KeyNotFoundError as missing:
            return None, missing.entry.revision if missing.entry else 0
        return entry.value, entry.revision
