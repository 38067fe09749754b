"""NATS JetStream with a fault that raises the number of replicas from one to three."""

from nats.js.api import KeyValueConfig
from nats.js.errors import BucketNotFoundError

import sunder
from sunder.harness.databases import nats


class GrowingNats(nats.Nats):
    async def formed(self, cluster):
        client = await cluster.connect()
        try:
            await client.values()
        except BucketNotFoundError:
            await client.stream.create_key_value(KeyValueConfig("sunder", replicas=1))
        return True


class Grow(sunder.Fault):
    """The data gets two more copies."""

    async def observe(self, cluster, node):
        return (await (await cluster.connect()).stream.stream_info("KV_sunder")).config.num_replicas

    async def inject(self, cluster, node):
        stream = (await cluster.connect()).stream
        await stream.update_stream((await stream.stream_info("KV_sunder")).config, num_replicas=3)


class Client(nats.Client):
    """The usual client."""
