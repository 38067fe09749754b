"""Checks the versions that a linearizable register returns with its values.

Clients may write the same value twice. The values alone then hide a stale read, but the versions show it. Each answer
may have an integer in `meta["version"]`. For each key:

- A version belongs to one value.
- An operation that began after another one had ended has no older version.
- A compare-and-set found the value of the version just before its own.
- With `exact`, a read returns the version of a write, or the version that the key had before the test.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any, NamedTuple

from sunder.checkers.registers.model import KINDS
from sunder.checkers.registers.overwrites import get_found_value
from sunder.checkers.verdict import Anomaly, anomaly
from sunder.history.history import History, Operation
from sunder.timeline.operations import get_written_value


class Versioned(NamedTuple):
    """A successful operation, with the version and the value that the register had afterwards."""

    op: Operation
    version: int
    value: Any

    def __str__(self) -> str:
        return f"{self.op.f} of {self.op.key} (event {self.op.index}) returned version {self.version}"


def wrong_versions(history: History, *, exact: bool) -> Iterator[Anomaly]:
    """Yields the first anomaly of each key."""
    for ops in history.by_key(*KINDS).values():
        known = [
            Versioned(op, version, get_found_value(op) if op.f == "get" else get_written_value(op))
            for op in ops
            if op.type == "ok" and op.f != "append" and type(version := op.meta.get("version")) is int
        ]
        unwritten = _unwritten(known, ops) if exact else ()
        if found := next(chain(_older(known), _other_value(known), unwritten), None):
            yield found


def _wrong(message: str, *shown: Versioned) -> Anomaly:
    steps = [(each.op, f"has version {each.version}") for each in shown]
    return anomaly("wrong-version", shown[0].op.key, message, steps)


def _older(known: list[Versioned]) -> Iterator[Anomaly]:
    ended = sorted(known, key=lambda each: each.op.end, reverse=True)
    newest: Versioned | None = None
    for each in known:
        while ended[-1].op.end < each.op.index:
            done = ended.pop()
            if newest is None or done.version > newest.version:
                newest = done
        if newest is not None and each.version < newest.version:
            yield _wrong(f"Old version: {each}, although the earlier {newest}", newest, each)


def _other_value(known: list[Versioned]) -> Iterator[Anomaly]:
    first: dict[int, Versioned] = {}
    for each in known:
        if (other := first.setdefault(each.version, each)).value != each.value:
            message = f"One version with two values: {other} with {other.value}, but {each} with {each.value}"
            yield _wrong(message, other, each)
    for each in known:
        # A database need not count a write that changes nothing.
        if each.op.f == "cas" and (expected := each.op.invoke.value[0]) != each.value:
            before = first.get(each.version - 1)
            if before is not None and before.value != expected:
                message = f"Wrong version: {each} and found {expected}, but {before} with {before.value}"
                yield _wrong(message, before, each)


def _unwritten(known: list[Versioned], ops: list[Operation]) -> Iterator[Anomaly]:
    writes = {each.version: each for each in known if each.op.f != "get"}
    # Nobody knows the versions of the other writes.
    others = [op for op in ops if op.f != "get" and op.possible and "version" not in op.meta]
    if not writes or any(op.f == "append" for op in ops):
        return
    possible, oldest = {get_written_value(op) for op in others}, writes[min(writes)]
    for each in known:
        if each.version > oldest.version and each.version not in writes and each.value not in possible:
            yield _wrong(f"Version that nobody wrote: {each} with {each.value}", oldest, each)
