"""NATS JetStream: messages that are delivered later. They must also arrive if the account was full when they were due."""

import json
import time
import uuid
from datetime import UTC, datetime

from nats.js.errors import APIError

import sunder
from sunder.harness.databases import nats

DELAY = 2
LATE = 12
ACCOUNT = """no_auth_user: app
accounts { APP { users: [{user: app, password: app}], jetstream: {max_file: 9MB} },"""


class NatsSchedules(nats.Nats):
    def files(self, node, nodes):
        return {
            name: text.replace("accounts {", ACCOUNT) for name, text in super().files(node, nodes).items()
        }

    async def formed(self, cluster):
        client = await cluster.connect()
        later = {"allow_msg_schedules": True, "allow_rollup_hdrs": True}
        for config in ({"name": "later", "subjects": ["plan.*.*", "done.*"], **later}, {"name": "filler"}):
            await ask(
                client,
                f"$JS.API.STREAM.CREATE.{config['name']}",
                json.dumps({"num_replicas": 3} | config).encode(),
            )
        return True


class Full(sunder.Fault):
    """The account has no space left."""

    async def observe(self, cluster, node):
        about = await ask(await cluster.connect(), "$JS.API.STREAM.INFO.filler")
        return about["state"]["messages"] > 1

    async def inject(self, cluster, node):
        client = await cluster.connect()
        for size in (100_000, 10_000, 1000, 100, 10):
            try:
                while True:
                    await ask(client, "filler", b"x" * size)
            except APIError:
                """This size does not fit any more."""

    async def heal(self, cluster, node):
        await ask(await cluster.connect(), "$JS.API.STREAM.PURGE.filler")


class Client(sunder.Client):
    definite = (APIError,)
    open = nats.Client.open
    close = nats.Client.close

    async def delay(self, key):
        due = int(time.time()) + DELAY
        name = uuid.uuid4().hex
        when = datetime.fromtimestamp(due, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        headers = {"Nats-Schedule": f"@at {when}", "Nats-Schedule-Target": f"done.{name}"}
        await ask(self, f"plan.{due}.{name}", b"", headers)
        return "ok"

    @sunder.always
    async def late(self):
        """A delayed message arrives soon after it was due."""
        about = await ask(self, "$JS.API.STREAM.INFO.later", b'{"subjects_filter": "plan.>"}')
        for subject in about["state"].get("subjects") or ():
            late = time.time() - int(subject.split(".")[1])
            assert late < LATE, f"{subject} is {late:.0f} s late"


async def ask(client, subject, data=b"", headers=None):
    answer = await client.server.request(subject, data, client.timeout_seconds, headers=headers)
    found = json.loads(answer.data)
    if "error" in found:
        APIError.from_error(found["error"])  # raises the driver's exception
    return found


delays = sunder.Model(None, lambda state, f, value: (state, "ok"))
