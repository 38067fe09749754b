"""NATS JetStream: sets that are changed only if the last message is still the one that the client has read."""

import hashlib
import json
from base64 import b64decode
from urllib.error import HTTPError
from urllib.request import urlopen

from nats.js.errors import APIError

import sunder
from sunder.harness.databases import nats

NO_MESSAGE, NO_STREAM, WRONG_LAST_ID, WRONG_LAST_SEQUENCE = 10037, 10059, 10070, 10071


class MessageIds(nats.Nats):
    def files(self, node, nodes):
        return {name: text + "http: 8222\n" for name, text in super().files(node, nodes).items()}

    async def formed(self, cluster):
        await (await cluster.connect()).read("set")
        return True


class Client(sunder.Client):
    close = nats.Client.close

    async def open(self, node):
        await nats.Client.open(self, node)
        self.health = f"http://{node.address}:8222/healthz"

    async def leader(self):
        return (await self.ask("STREAM.INFO.set", {}))["cluster"].get("leader")

    async def read(self, key):
        try:
            found = await self.ask(f"STREAM.MSG.GET.{key}", {"last_by_subj": key})
        except APIError as problem:
            if problem.err_code == NO_STREAM:
                await self.ask(f"STREAM.CREATE.{key}", {"name": key, "subjects": [key], "num_replicas": 3})
            elif problem.err_code != NO_MESSAGE:
                raise
            return None
        return b64decode(found["message"]["data"]).decode()

    async def cas(self, key, old, new):
        # The id of each message is the hash of its text. NATS refuses the new message unless the last stored
        # message has the id of `old`.
        expected = {"Last-Sequence": "0"} if old is None else {"Last-Msg-Id": digest(old)}
        headers = {"Nats-Msg-Id": digest(new)} | {
            f"Nats-Expected-{name}": value for name, value in expected.items()
        }
        try:
            answer = checked(
                await self.server.request(key, new.encode(), self.timeout_seconds, headers=headers)
            )
        except APIError as problem:
            if problem.err_code in (WRONG_LAST_ID, WRONG_LAST_SEQUENCE):
                return False
            raise
        return not answer.get("duplicate")

    async def ask(self, path, request):
        subject = f"$JS.API.{path}"
        return checked(await self.server.request(subject, json.dumps(request).encode(), self.timeout_seconds))

    @sunder.always
    def writes(self):
        """No replica has stopped after an error."""
        try:
            urlopen(self.health, timeout=2).close()
        except HTTPError as problem:
            health = problem.read().decode()
            assert "write error" not in health, health


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def checked(answer):
    """Returns the content of an answer, or raises the driver's exception."""
    found = json.loads(answer.data)
    if "error" in found:
        APIError.from_error(found["error"])
    return found
