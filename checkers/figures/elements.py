"""The account of a set or a cart: which read shows its last state, and the fate of each element."""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from sunder.checkers.figures.counts import Fate
from sunder.history.history import History, Operation


class Reads(msgspec.Struct, frozen=True):
    """The successful reads of one key, in the order in which they began."""

    reads: tuple[Operation, ...]
    final: tuple[Operation, ...]
    """The reads after the heal."""
    last: Operation | None
    """The read that shows the final state: the last read after the heal, or the last of all reads if the history has no
    phases. If a run ended before its final reads, it is the last read after a round that had settled."""
    is_early: bool = False
    """Whether `last` is such a read after a round. It can prove that an element is lost, but not that none is."""


def reads_by_key(history: History) -> dict[Any, Reads]:
    """Returns the reads of every set and cart. Ignores reads of counters."""
    found: dict[Any, Reads] = {}
    for key, ops in history.by_key("add", "remove", "read").items():
        reads = [op for op in ops if op.f == "read" and op.type == "ok" and isinstance(op.value, list | None)]
        final = [read for read in reads if read.invoke.meta.get("final")]
        judges = final or ([] if history.phases else reads)
        is_early = not judges and not any(op.invoke.meta.get("final") for op in ops)
        if is_early:
            judges = [read for read in reads if read.invoke.meta.get("settled")]
        found[key] = Reads(
            tuple(reads), tuple(final), judges[-1] if judges else None, is_early and bool(judges)
        )
    return found


def list_fates(changes: Sequence[Operation], last: Operation | None) -> Iterator[tuple[Operation, Fate]]:
    """Yields the acknowledged add of each element of one key, with its fate. `changes` are its adds and removes."""
    removes = (op for op in changes if op.f == "remove" and op.possible)
    removed = {op.invoke.value for op in removes if op.meta.get("observed") is not False}
    shown = set[Any](last.value or () if last else ())
    first = {op.invoke.value: op for op in reversed(changes) if op.f == "add"}
    for add in (op for op in changes if op.type == "ok" and first.get(op.invoke.value) is op):
        if last is None or add.end > last.index:
            yield add, Fate.NOT_JUDGED
        elif add.invoke.value in shown:
            yield add, Fate.KEPT
        else:
            yield add, Fate.DELETED if add.invoke.value in removed else Fate.LOST


def list_element_fates(history: History) -> Iterator[tuple[Operation, Fate]]:
    """Yields the acknowledged add of each element of all sets and carts, with its fate."""
    changes = history.by_key("add", "remove")
    for key, reads in reads_by_key(history).items():
        yield from list_fates(changes.get(key, ()), reads.last)
