"""NATS JetStream: transactions as atomic batches of messages, and counters that the server adds up."""

import json
import uuid
from base64 import b64decode

from nats.js.errors import APIError

import sunder
from sunder.harness.databases import nats

WRONG_LAST_SEQUENCE = (10071, 10164)
NO_MESSAGE = 10037


class NatsStreams(nats.Nats):
    guarantees = {"append": "strict-serializable"}

    async def formed(self, cluster):
        client = await cluster.connect()
        common = {"num_replicas": min(5, len(cluster.nodes)), "storage": "file", "retention": "limits"}
        await client.ask("CREATE.txn", {"name": "txn", "subjects": ["txn.*"], "allow_atomic": True, **common})
        await client.ask(
            "CREATE.count", {"name": "count", "subjects": ["count.*"], "allow_msg_counter": True, **common}
        )
        return True


class Replicas(sunder.Fault):
    """The streams have only one replica for a while."""

    async def observe(self, cluster, node):
        about = await (await cluster.connect()).ask("INFO.txn", {})
        return about["config"]["num_replicas"]

    async def inject(self, cluster, node):
        await self.change(cluster, 1)

    async def heal(self, cluster, node):
        await self.change(cluster, 3)

    async def change(self, cluster, replicas):
        client = await cluster.connect()
        for name in ("txn", "count"):
            config = (await client.ask(f"INFO.{name}", {}))["config"]
            await client.ask(f"UPDATE.{name}", config | {"num_replicas": replicas})


class Refused(Exception):
    """The stream has changed since the transaction read it."""


class Client(sunder.Client):
    definite = (Refused,)
    open = nats.Client.open
    close = nats.Client.close

    async def leader(self):
        return (await self.ask("INFO.txn", {}))["cluster"].get("leader")

    async def txn(self, steps):
        # NATS refuses the batch if the stream receives a message after `last`, so the transaction reads current data.
        last = (await self.ask("INFO.txn", {}))["state"]["last_seq"]
        lists = {key: await self.latest("txn", key) or [] for _, key, _ in steps}
        changed, done = {"reader": []}, []
        for kind, key, value in steps:
            if kind == "append":
                changed[key] = lists[key] = [*lists[key], value]
            done.append([kind, key, value if kind == "append" else lists[key]])
        batch = {"Nats-Batch-Id": uuid.uuid4().hex}
        for number, (key, values) in enumerate(changed.items(), 1):
            headers = batch | {"Nats-Batch-Sequence": str(number)}
            if number == 1:
                headers["Nats-Expected-Last-Sequence"] = str(last)
            if number < len(changed):
                await self.server.publish(f"txn.{key}", json.dumps(values).encode(), headers=headers)
        headers["Nats-Batch-Commit"] = "1"
        await self.publish(f"txn.{key}", json.dumps(values).encode(), headers)
        return done

    async def add(self, key, amount):
        await self.publish(f"count.{key}", b"", {"Nats-Incr": f"{amount:+}"})

    async def read(self, key):
        # Adding 0 returns the sum. Unlike a read, this needs a majority.
        return int((await self.publish(f"count.{key}", b"", {"Nats-Incr": "+0"}))["val"])

    async def latest(self, stream, key):
        try:
            found = await self.ask(f"MSG.GET.{stream}", {"last_by_subj": f"{stream}.{key}"})
        except APIError as problem:
            if problem.err_code == NO_MESSAGE:
                return None
            raise
        return json.loads(b64decode(found["message"]["data"]))

    async def publish(self, subject, data, headers):
        return self.checked(await self.server.request(subject, data, self.timeout_seconds, headers=headers))

    async def ask(self, path, request):
        answer = await self.server.request(
            f"$JS.API.STREAM.{path}", json.dumps(request).encode(), self.timeout_seconds
        )
        return self.checked(answer)

    def checked(self, answer):
        found = json.loads(answer.data)
        if "error" in found:
            if found["error"]["err_code"] in WRONG_LAST_SEQUENCE:
                raise Refused(found["error"]["description"])
            APIError.from_error(found["error"])  # raises the driver's exception
        return found
