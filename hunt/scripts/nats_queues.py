"""NATS JetStream as a queue: work queues, streams that keep messages for their consumers, and sourced queues."""

import json
from urllib.error import HTTPError
from urllib.request import urlopen

import nats as driver
from nats.js.api import ConsumerConfig
from nats.js.errors import APIError

import sunder
from sunder.harness.databases import nats

ACK_WAIT = 4
EXISTS = 10058


class NatsQueues(nats.Nats):
    guarantees = {"queue": {"delivery": "at-least-once"}}
    shape = sunder.option(
        "what kind of queue: `sourced` is a work queue whose messages move to another one",
        "workqueue",
        "interest",
        "sourced",
    )
    storage = sunder.option("where streams store their messages", "file", "memory")

    def files(self, node, nodes):
        return {name: text + "http: 8222\n" for name, text in super().files(node, nodes).items()}

    async def formed(self, cluster):
        client = await cluster.connect()
        common = {"num_replicas": 3, "storage": self.storage, "retention": "workqueue"}
        if self.shape == "sourced":
            await client.create({"name": "origin", "subjects": ["queue"], **common})
            mover = {
                "name": "mover",
                "durable_name": "mover",
                "deliver_subject": "moved",
                "ack_policy": "flow_control",
                "flow_control": True,
                "idle_heartbeat": 1_000_000_000,
            }
            await client.ask("CONSUMER.CREATE.origin.mover", {"stream_name": "origin", "config": mover})
            source = {"name": "origin", "consumer": {"name": "mover", "deliver_subject": "moved"}}
            await client.create({"name": "queue", "sources": [source], **common})
        else:
            await client.create({"name": "queue", "subjects": ["queue"], **common, "retention": self.shape})
        await client.receiver()
        return True


class Waiting(Exception):
    """No message arrived, but there are some."""


class Client(sunder.Client):
    definite = (Waiting,)
    timeout_seconds = 8
    close = nats.Client.close

    async def open(self, node):
        await nats.Client.open(self, node)
        self.health = f"http://{node.address}:8222/healthz"
        self.messages = None

    async def leader(self):
        return (await self.ask("STREAM.INFO.queue"))["cluster"].get("leader")

    async def receiver(self):
        config = ConsumerConfig(durable_name="all", ack_policy="explicit", ack_wait=ACK_WAIT)
        return await self.stream.pull_subscribe("", "all", "queue", config=config)

    async def enqueue(self, key, message):
        await self.stream.publish("queue", str(message).encode())

    async def dequeue(self, key):
        self.messages = self.messages or await self.receiver()
        try:
            [message] = await self.messages.fetch(1, timeout=1)
        except driver.errors.TimeoutError:
            await self.ensure_empty()
            return None
        await message.ack_sync(timeout=3)
        return int(message.data)

    async def ensure_empty(self):
        """Fails if a message may still arrive."""
        about = await self.ask("CONSUMER.INFO.queue.all")
        waiting = about["num_pending"] + about["num_ack_pending"]
        if not waiting and await self.ask("STREAM.NAMES", {"subject": "queue"}) == ["origin"]:
            waiting = (await self.ask("STREAM.INFO.origin"))["state"]["messages"]
        if waiting:
            raise Waiting(f"{waiting} messages")

    async def create(self, config):
        try:
            await self.ask(f"STREAM.CREATE.{config['name']}", config)
        except APIError as problem:
            if problem.err_code != EXISTS:
                raise

    async def ask(self, path, request=None):
        answer = await self.server.request(
            f"$JS.API.{path}", json.dumps(request or {}).encode(), self.timeout_seconds
        )
        found = json.loads(answer.data)
        if "error" in found:
            APIError.from_error(found["error"])  # raises the driver's exception
        return found.get("streams", found) if path == "STREAM.NAMES" else found

    @sunder.always
    def writes(self):
        """No replica has stopped after an error."""
        try:
            urlopen(self.health, timeout=2).close()
        except HTTPError as problem:
            health = problem.read().decode()
            assert "write error" not in health, health
