"""Reads the state of individual nodes of the built-in store."""

import asyncio
from base64 import b64decode
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

import msgspec

from sunder.harness.core.spec.inspector import Copy
from sunder.harness.core.spec.transport import Silence, Transport, build_request, split_response
from sunder.store.changes import Query, Report
from sunder.workloads.body import id_of

BUCKET = "b"
PROBE_TIMEOUT_NS = 1_000_000_000

_decode_report = msgspec.json.Decoder(Report).decode


@dataclass(eq=False)
class Probe:
    """Reads the state of one node, without causing repairs.

    The methods raise Silence or Refused if the node does not answer.
    """

    transport: Transport
    node: str
    _turn: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)
    """Several watches may ask at once, but a transport takes one request at a time."""

    async def _page(self, path: str) -> Any:
        return msgspec.json.decode(await self._bytes(path))

    async def _bytes(self, path: str, query: bytes | None = None, *, may_lack: bool = False) -> bytes:
        request = build_request("GET" if query is None else "POST", path, self.node, query)
        async with self._turn:
            response = await self.transport.request(request, PROBE_TIMEOUT_NS)
        status, _, body = split_response(response)
        if status != 200 and not (may_lack and status == 404):
            raise Silence(f"{path}: status {status}")
        return body

    async def replica(self) -> tuple[dict[str, list[int | str]], list[str]]:
        """Returns the ids of the values of each key, and a list of the keys that have a tombstone."""
        held: dict[str, Any] = await self._page(f"/admin/replica/{BUCKET}")
        ids = {key: _ids(record["values"]) for key, record in sorted(held.items())}
        return ids, [key for key, record in sorted(held.items()) if record["tombstones"]]

    async def stored(self, key: str) -> Copy:
        """Returns what the node holds of one key. A fallback node includes its hints."""
        page = await self._bytes(f"/admin/replica/{BUCKET}/{quote(key, safe='')}", may_lack=True)
        record = msgspec.json.decode(page)
        return Copy(tuple(sorted(_ids(record.get("values", [])), key=str)), record.get("truncated", False))

    async def hints(self) -> list[list[Any]]:
        """Returns the hints on the node's disk, each as [target node, key, ids of the values]."""
        hints: list[dict[str, Any]] = await self._page("/admin/hints")
        return [[h["target"], h["key"].removeprefix(f"{BUCKET}/"), _ids(h["values"])] for h in hints]

    async def digest(self) -> dict[str, str]:
        """Returns a digest of the node's data for each token range."""
        return await self._page("/admin/digest")

    async def changes(self, query: Query) -> Report:
        """Returns the latest changes of the node's records."""
        return _decode_report(await self.encoded_changes(query))

    async def encoded_changes(self, query: Query) -> bytes:
        return await self._bytes("/admin/changes", msgspec.json.encode(query))

    async def exchanged(self) -> int:
        """Returns the number of keys that the node has sent for anti-entropy since it started."""
        return (await self._page("/admin/anti-entropy"))["keys_sent"]

    async def ranges(self) -> dict[str, list[str]]:
        """Returns the primary replicas of each token range, according to this node."""
        return (await self._page("/admin/ring"))["ranges"]

    async def primaries(self, keys: list[str]) -> dict[str, list[str]]:
        """Returns the primary replicas of each key, according to this node."""
        return {
            key: (await self._page(f"/admin/preference-list/{BUCKET}/{quote(key, safe='')}"))["homes"]
            for key in keys
        }


def _ids(values: list[str]) -> list[int | str]:
    return [id_of(b64decode(value)) for value in values]
