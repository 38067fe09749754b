"""Runs transactions at one of six isolation levels.

A transaction runs on one node. It reads the node's own copy of the data. Its writes stay on this node until the commit,
except with read uncommitted. The commit is an entry of the replicated log. If certain keys have changed in the
meantime, all nodes refuse the commit. The levels differ in the data that a transaction reads, and in the keys that must
not change:

| level | reads | must not change before the commit |
|---|---|---|
| read uncommitted | the newest writes, committed or not | its locks on the keys that it writes |
| read committed | the newest committed data | the keys that it writes, after its first write of each |
| snapshot | the data at its start | the keys that it writes |
| repeatable read, serializable | the data at its start | the keys that it reads or writes |
| strict serializable | the data at its start | the keys that it reads or writes, even in read-only transactions |

Repeatable read and serializable differ only for reads of ranges (Adya 1999), which txdb does not have.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any, Literal, NamedTuple

import msgspec

from ..runtime import Runtime
from .replication import Replication, Unanswered

Isolation = Literal[
    "read-uncommitted", "read-committed", "repeatable-read", "snapshot", "serializable", "strict-serializable"
]

STEP_NS = 2_000_000
"""The maximum pause between two steps of a transaction. The pauses imitate a client that sends the steps one by one."""

LOCK_ENTRIES = 200
"""After this many further log entries, a transaction loses its locks, because the node that runs it may have died."""


class Rules(NamedTuple):
    """The rules of one isolation level. The table at the top of this file explains them."""

    locks: bool = False
    snapshot: bool = False
    checks_reads: bool = False
    commits_reads: bool = False


RULES: dict[Isolation, Rules] = {
    "read-uncommitted": Rules(locks=True),
    "read-committed": Rules(),
    "snapshot": Rules(snapshot=True),
    "repeatable-read": Rules(snapshot=True, checks_reads=True),
    "serializable": Rules(snapshot=True, checks_reads=True),
    "strict-serializable": Rules(snapshot=True, checks_reads=True, commits_reads=True),
}


class Refused(Exception):
    """The transaction had no effect."""


class Conflict(Refused):
    """Another transaction has changed the same data first."""


class Version(NamedTuple):
    """A value of a key, and the log entry that wrote it.

    While the transaction that wrote the value has a lock on the key, `owner` is the id of this transaction.
    """

    entry: int = 0
    value: Any = None
    owner: str = ""
    replaced: Version | None = None
    """The last committed version. It is restored if the owner is rolled back."""


ABSENT = Version()


class Command(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An entry of the log. It writes the values in `written` if all keys still have the versions in `expected`.

    If there is an `owner`, these values are not committed yet. A later command of the same owner sets `ends`, which
    commits or rolls back everything that the owner wrote.
    """

    expected: dict[str, int] = {}
    written: dict[str, Any] = {}
    owner: str = ""
    ends: Literal["", "commit", "rollback"] = ""


class Data:
    """One node's copy of the data. All nodes apply the same commands in the same order."""

    def __init__(self) -> None:
        self.versions: dict[str, Version] = {}
        """Each change creates a new dict, so that a transaction can keep the old one as a snapshot."""

    def apply(self, entry: int, content: Any) -> bool:
        """Applies an entry of the log. Returns whether its command took effect."""
        if content is None:
            return True
        command = msgspec.convert(content, Command)
        if command.ends:
            return self._end(command.owner, command.ends == "commit", command.expected.keys())
        for key, expected in command.expected.items():
            version = self.versions.get(key, ABSENT)
            if version.owner not in ("", command.owner):
                if version.entry + LOCK_ENTRIES > entry:
                    return False
                self._end(version.owner, False, ())
                version = self.versions.get(key, ABSENT)
            if version.entry != expected:
                return False
        changed: dict[str, Version] = {}
        for key, value in command.written.items():
            before = self.versions.get(key, ABSENT)
            replaced = before.replaced if before.owner else before
            changed[key] = Version(entry, value, command.owner, replaced)
        self.versions = {**self.versions, **changed}
        return True

    def _end(self, owner: str, commit: bool, written: Collection[str]) -> bool:
        """Commits the owner's writes or rolls them back, and releases its locks. If the owner has lost one of its locks,
        always rolls back."""
        held = {key: version for key, version in self.versions.items() if version.owner == owner}
        kept = commit and len(held) == len(written)
        changed = {
            key: Version(v.entry, v.value) if kept else v.replaced or ABSENT for key, v in held.items()
        }
        self.versions = {**self.versions, **changed}
        return kept or not commit


class Transaction:
    """One attempt to run a transaction. Every method may raise Refused or NoLeader.

    Methods may also raise Unanswered. In this case, the transaction may have committed.
    """

    def __init__(
        self, isolation: Isolation, data: Data, replication: Replication, runtime: Runtime, id: str
    ) -> None:
        self.id = id
        self._rules = RULES[isolation]
        self._data = data
        self._replication = replication
        self._runtime = runtime
        self._start = data.versions
        self._read_index: int | None = None
        self._steps = 0
        self._expected: dict[str, int] = {}
        self._written: dict[str, Any] = {}

    async def read_only(self) -> None:
        """Prepares a transaction that writes nothing. Waits until this node has all data that was committed before
        the call.

        The transaction then needs no commit of its own.
        """
        self._read_index = await self._replication.read_index()
        self._start = self._data.versions

    async def read(self, key: str) -> Any:
        """Returns the value of a key, or None if it has none."""
        return (await self.read_all([key]))[0]

    async def read_all(self, keys: Iterable[str]) -> list[Any]:
        """Returns the values of several keys. All of them are read at the same moment."""
        await self._pause()
        return [self._written[key] if key in self._written else self._read(key) for key in keys]

    def _read(self, key: str) -> Any:
        version = self._version(key)
        if self._rules.checks_reads:
            self._expected[key] = version.entry
        return version.value

    async def write(self, key: str, value: Any) -> None:
        await self._pause()
        await self._replace(key, lambda _: value)

    async def append(self, key: str, value: Any) -> None:
        """Adds a value to the end of a list."""
        await self._pause()
        await self._replace(key, lambda before: [*(before or ()), value])

    async def commit(self) -> None:
        if self._rules.locks:
            if self._written:
                await self._propose(Command(dict.fromkeys(self._written, 0), {}, self.id, "commit"))
        elif self._written or (self._rules.commits_reads and self._read_index is None):
            await self._propose(Command(self._expected, self._written))

    async def roll_back(self) -> None:
        """Undoes this transaction's writes if other transactions can already see them, as with read uncommitted."""
        if self._rules.locks and self._written:
            await self._propose(Command({}, {}, self.id, "rollback"))

    async def _pause(self) -> None:
        self._steps += 1
        if self._steps > 1:
            await self._runtime.sleep(self._runtime.draw("step", self.id, self._steps) % STEP_NS)

    def _version(self, key: str) -> Version:
        version = (self._start if self._rules.snapshot else self._data.versions).get(key, ABSENT)
        while self._read_index is not None and version.entry > self._read_index:
            version = version.replaced or ABSENT
        return version

    async def _replace(self, key: str, change: Callable[[Any], Any]) -> None:
        """Writes `change(value)`, where `value` is the key's current value."""
        version = self._version(key)
        value = change(self._written.get(key, version.value))
        if self._rules.locks:
            await self._propose(Command({key: version.entry}, {key: value}, self.id))
        else:
            self._expected.setdefault(key, version.entry)
        self._written[key] = value

    async def _propose(self, command: Command) -> None:
        """Raises Conflict if the command is refused."""
        try:
            accepted = await self._replication.propose(msgspec.to_builtins(command))
        except Unanswered:
            if self._written or command.written:
                raise
            raise Refused("no answer, but nothing was written") from None
        if not accepted:
            raise Conflict("another transaction came first")
