"""A node of txdb: takes the requests of clients and runs them as transactions."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from ..runtime import Runtime
from .operations import OPERATIONS, only_reads
from .replication import NoLeader, Replication, Unanswered
from .transaction import Conflict, Data, Isolation, Refused, Transaction

ATTEMPTS_MAX = 20
"""The maximum number of attempts to run an operation that conflicts with other transactions. A `txn` is tried only
once, so that clients see conflicts."""


class Request(msgspec.Struct, frozen=True):
    """The body of a request. The path names the operation."""

    key: str = ""
    value: Any = None


class Node:
    """Implements the interface of simulated nodes. A request is `POST /OPERATION` with a `Request` as JSON.

    The status is 200 for a result, 409 if the operation certainly had no effect, and 504 if that is unknown.
    """

    def __init__(
        self,
        nodes: tuple[str, ...],
        isolation: Isolation,
        runtime: Runtime,
        uncertainty_ns: int = 0,
        commit_wait: bool = True,
    ) -> None:
        """If `uncertainty_ns` is not 0, log entries have timestamps, and read-only transactions need no commit."""
        self._isolation: Isolation = isolation
        self._runtime = runtime
        self._data = Data()
        self._replication = Replication(nodes, runtime, self._data.apply, uncertainty_ns, commit_wait)
        self._requests = 0

    @property
    def leads(self) -> bool:
        """Whether this node considers itself the leader."""
        return self._replication.leader == self._runtime.node

    @property
    def term(self) -> int:
        return self._replication.term

    async def start(self) -> None:
        await self._replication.start()
        self._runtime.log(f"started with the isolation level {self._isolation}")

    async def stop(self) -> None: ...

    def exposition(self) -> bytes:
        return f"txdb_requests_total {self._requests}\n".encode()

    async def http(self, request: bytes) -> bytes:
        head, _, body = request.partition(b"\r\n\r\n")
        _, path, _ = head.split(b" ", 2)
        if path == b"/ping":
            return _response(200, "pong")
        self._requests += 1
        try:
            asked = msgspec.json.decode(body, type=Request)
            return _response(200, await self._run(path[1:].decode(), asked))
        except NoLeader:
            return _response(409, "this node knows no leader")
        except (Refused, msgspec.MsgspecError) as problem:
            return _response(409, str(problem))
        except Unanswered:
            return _response(504, "no majority has answered")

    async def _run(self, name: str, asked: Request) -> Any:
        if name not in OPERATIONS:
            raise Refused(f"there is no operation {name!r}")
        await self._replication.until_caught_up()
        attempts = 1 if name == "txn" else ATTEMPTS_MAX
        request = self._requests
        while True:
            attempts -= 1
            id = f"{self._runtime.draw('transaction', request, attempts):x}"
            t = Transaction(self._isolation, self._data, self._replication, self._runtime, id)
            try:
                if self._replication.uncertainty_ns and only_reads(name, asked.value):
                    await t.read_only()
                result = await OPERATIONS[name](t, asked.key, asked.value)
                await t.commit()
                return result
            except Refused as problem:
                with suppress(Refused, Unanswered):
                    await t.roll_back()
                if not isinstance(problem, Conflict) or not attempts:
                    raise


def _response(status: int, content: Any) -> bytes:
    return b"HTTP/1.1 %d \r\n\r\n%s" % (status, msgspec.json.encode(content))
