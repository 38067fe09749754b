"""The requests that clients can send to a system under test, and the two kinds of errors."""

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from sunder.history.errors import ClassifiedError

METHODS = {"get": "read", "put": "write"}
"""Maps operations of the workloads to methods of the client, if the names differ."""


class Definite(ClassifiedError):
    """The request certainly had no effect.

    For example, the connection was refused, or the status was 4xx. The operation ends as `fail`. The keyword
    `error_class` says what kind of error it is, as `Client.classify` does.
    """


class Indefinite(ClassifiedError):
    """The request may have taken effect, or may still do so.

    For example, it timed out, the connection was reset, or a write got a 5xx status. When in doubt, raise this error.
    It takes `error_class` too.
    """


class Compacted(Definite):
    """The database has discarded the changes up to `position`, so a watch can continue only after it."""

    def __init__(self, position: int) -> None:
        super().__init__(position)
        self.position = position

    def __str__(self) -> str:
        return f"the changes up to position {self.position} are compacted"


class Position(int):
    """A position in the database's list of changes.

    A stream yields it to say that it has delivered all changes up to there. `write` and `delete` may return it to say
    where their change is, if one counter numbers the changes of all keys.
    """


Value = int | str
"""What workloads store: the unique number of a write, or text that starts with this number (body.py)."""


class Content(NamedTuple):
    """What a read of a key must return."""

    type: Any = Value | None
    description: str = "a whole number, text or None"
    empty: Any = None
    """What the history records if the client returns None."""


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
        """Reads from `r` replicas. At least `pr` of them must be primary replicas. None means the configured number."""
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


class Delivery(msgspec.Struct, kw_only=True):
    """The answer to one operation `watch`. The history has the fields after `changes` in the `meta` of its completion."""

    changes: list[tuple[int, Value | None]] = []
    """The position and the new value of each change. The value of a delete is None."""
    until: int = 0
    """The position of the latest progress notification."""
    compacted: int = 0
    """The position up to which the database has refused to deliver changes, because it has discarded them."""
    stream: int = 0
    """The number of the stream, or 0 if the watch ended with this operation."""
    opened: bool = False
    """Whether the stream was started or resumed for this operation."""


class Watches(Operations, Protocol):
    """A connection that can also watch keys."""

    def find_position(self, key: str, offset: int | None) -> int:
        """Returns where the next watch of a key continues. With an `offset`, a stream starts that far from the present."""
        ...

    async def watch(self, key: str, position: int, *, is_final: bool) -> Delivery:
        """Returns changes after a position. A final watch returns all of them."""
        ...
