"""The requests that clients can send to a system under test, and the two kinds of errors."""

from collections.abc import Sequence
from typing import Any, Protocol

import msgspec


class Definite(Exception):
    """The request certainly had no effect.

    For example, the connection was refused, or the status was 4xx. The operation ends as `fail`.
    """


class Indefinite(Exception):
    """The request may have taken effect, or may still do so.

    For example, it timed out, the connection was reset, or a write got a 5xx status. When in doubt, raise this error.
    """


Value = int | str
"""What workloads store: the unique number of a write, or text that starts with this number (body.py)."""


class Siblings(msgspec.Struct, frozen=True):
    """All current values of a key. `read` returns this if the database keeps concurrent values, as Dynamo and Riak do.

    `tombstone` means that the key also has a deleted version. `truncated` means that its vector clock has lost entries.
    """

    values: Sequence[Value] = ()
    """The values, in any order. Leave out tombstones."""
    context: Any = None
    """Whatever the database needs to replace exactly these values, such as a vector clock. The client's next `write` or
    `delete` of the key gets it."""
    tombstone: bool = False
    truncated: bool = False
    shown: bool = True
    """Whether the answer contains the key's values. The answer to a successful write may lack them."""


class Connection(Protocol):
    """A client's connection to the system through one node. Its methods raise only Definite or Indefinite."""

    @property
    def node(self) -> str: ...

    async def get(self, key: str, *, r: int | None = None, pr: int | None = None) -> Siblings:
        """Reads from `r` replicas. At least `pr` of them must be home replicas. None means the configured number."""
        ...

    async def put(
        self,
        key: str,
        value: Value,
        *,
        context: str | None = None,
        w: int | None = None,
        pw: int | None = None,
        ttl_seconds: int | None = None,
    ) -> Siblings:
        """Writes a value.

        Returns all values that the key has after the write. The write replaces the values of the earlier read that
        returned `context`. If `context` is None, it replaces nothing. `w` and `pw` set the number of replicas, like
        `r` and `pr` of `get`. The value expires after `ttl_seconds`.
        """
        ...

    async def delete(
        self, key: str, *, context: str | None, w: int | None = None, pw: int | None = None
    ) -> Siblings:
        """Removes the values that an earlier read returned.

        `context` comes from this read. It is None only if the system does not use contexts. Returns the remaining
        values.
        """
        ...

    def close(self) -> None: ...


class Operations(Protocol):
    """A client's connection to a system that performs the workload's operations directly, such as transactions.

    Like the methods of `Connection`, `perform` raises only Definite or Indefinite.
    """

    hold_ns: int
    """How long the next operation should keep its transaction open, if the system can do that."""

    @property
    def node(self) -> str: ...

    async def perform(self, f: str, key: Any, value: Any) -> Any:
        """Performs the operation `f`, such as `txn` or `enqueue`. Returns the value of its completion."""
        ...

    def close(self) -> None: ...
