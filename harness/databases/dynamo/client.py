"""The client of the built-in store. It speaks the store's HTTP protocol (docs/reference/store.md)."""

import re
from functools import lru_cache
from typing import ClassVar
from urllib.parse import quote

import msgspec

from sunder.harness.core.spec.client import Client, Node
from sunder.harness.core.spec.transport import build_request, send_request, split_response
from sunder.harness.databases.dynamo.probe import BUCKET
from sunder.history.errors import ErrorClass
from sunder.workloads.connection import Definite, Indefinite, Siblings, Value
from sunder.workloads.marks import earlier, operation

TIMEOUT_NS = 2_000_000_000
"""It is longer than the coordinator's timeout, so that clients still receive the coordinator's error."""

_NUMBER = re.compile(rb'{"id":(\d+)} *')
"""How a number is stored. Like all other values it is JSON with an id, so that probes and invariants can trace it."""

_listed = msgspec.json.Decoder(list[bytes | None]).decode
"""Decodes the JSON list of a key's siblings. `null` stands for a tombstone."""


class DynamoClient(Client):
    """Reads and writes keys through one node."""

    timeout_seconds = 0  # each request has its own time limit
    indefinite = ()
    workloads = ("cart", "set", "register", "sessions", "deletes", "api")

    n: int = 3
    """The number of replicas of each key."""
    value_bytes: int = 0
    """The minimum size of written values. Shorter values are padded with spaces."""
    returnbody: bool = True
    """Whether the response to a write contains the key's values."""

    async def open(self, node: Node) -> None:
        self._node = node.name

    async def read(self, key: str, r: int | None = None, pr: int | None = None) -> Siblings:
        query = _query(r=r, pr=pr)
        target = f"{_path(key)}?{query[1:]}" if query else _path(key)
        status, siblings = await self._ask(build_request("GET", target, self._node))
        if status not in (200, 300, 404):
            raise Indefinite(f"status {status}", error_class=_classify_status(status))
        return siblings

    async def write(
        self,
        key: str,
        value: Value,
        context: str | None,
        w: int | None = None,
        pw: int | None = None,
        ttl_seconds: int | None = None,
    ) -> Siblings | None:
        body = (f'{{"id":{value}}}' if isinstance(value, int) else value).encode().ljust(self.value_bytes)
        return await self._change("PUT", key, body, context, _query(w=w, pw=pw, ttl_seconds=ttl_seconds))

    async def delete(
        self, key: str, context: str | None, w: int | None = None, pw: int | None = None
    ) -> Siblings | None:
        return await self._change("DELETE", key, b"", context, _query(w=w, pw=pw))

    # Operations for the workload `api`. They use majorities of the primary replicas, which overlap, so a read sees
    # every completed write. A read may see only some of the writes in progress, so it never runs in a concurrent burst.

    accepted: ClassVar = {
        "look.context has the rule equality or masked": "a context names the nodes that coordinated the writes",
        "store(context) is no condition": "a write with an old context adds a sibling",
    }

    @operation(context=earlier("context", of="look"))
    async def store(self, key: str, value: str, context: str | None = None) -> None:
        await self.write(key, value, context, pw=self.n // 2 + 1)

    @operation(context=earlier("context", of=("store", "look")))
    async def remove(self, key: str, context: str) -> None:
        await self.delete(key, context, pw=self.n // 2 + 1)

    @operation(reads=True, concurrent=False)
    async def look(self, key: str) -> dict[str, object]:
        found = await self.read(key, pr=self.n // 2 + 1)
        return {"values": sorted(map(str, found.values)), "context": found.context if found.values else None}

    async def _change(
        self, method: str, key: str, body: bytes, context: str | None, query: str
    ) -> Siblings | None:
        more = f"X-Causal-Context: {context}\r\n" if context else ""
        target = f"{_path(key)}?returnbody={str(self.returnbody).lower()}{query}"
        status, siblings = await self._ask(build_request(method, target, self._node, body, more))
        if status in (200, 204, 300):
            return siblings if self.returnbody else None
        if 400 <= status < 500:
            raise Definite(f"status {status}", error_class=_classify_status(status))
        raise Indefinite(f"status {status}", error_class=_classify_status(status))

    async def _ask(self, payload: bytes) -> tuple[int, Siblings]:
        return parse_siblings(await send_request(self.transport, payload, TIMEOUT_NS))


def parse_siblings(response: bytes) -> tuple[int, Siblings]:
    """Returns the HTTP status and the siblings (concurrent values) from a response about a key."""
    status, head, body = split_response(response)
    _, _, after = head.partition(b"\r\nX-Causal-Context: ")
    context = after.partition(b"\r\n")[0].decode("latin-1") or None
    truncated = b"\r\nX-Clock-Truncated: true" in head
    match status:
        case 200:
            return status, Siblings((_value(body),), context, False, truncated)
        case 300:
            listed = _listed(body)
            values = tuple([_value(v) for v in listed if v is not None])
            return status, Siblings(values, context, None in listed, truncated)
        case _:
            return status, Siblings((), context, context is not None, truncated)


def _classify_status(status: int) -> ErrorClass:
    """Returns the error class of an HTTP status. 409 does not count as a conflict: the store uses it for too many siblings."""
    return "unavailable" if status == 503 else "other"


@lru_cache(4_096)
def _path(key: str) -> str:
    return f"/kv/{BUCKET}/{quote(key, safe='')}"


def _value(body: bytes) -> Value:
    number = _NUMBER.fullmatch(body)
    return int(number[1]) if number else body.decode("utf-8", "surrogateescape")


def _query(**parameters: int | None) -> str:
    """Returns all parameters except those that are None, in the form of a URL query."""
    return "".join([f"&{name}={count}" for name, count in parameters.items() if count is not None])
