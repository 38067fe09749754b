"""Finds transactions whose reads of registers cannot be explained by any order of the writes.

A list shows the order of its appends, but a register shows only its last write. `arbitration.py` infers the order of
the earlier writes.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from sunder.checkers.isolation_levels import forbidden, ruled_out
from sunder.checkers.transactions.dependencies import Finding
from sunder.checkers.transactions.transaction import Transaction
from sunder.history import compiled

if TYPE_CHECKING:
    from sunder.checkers.transactions.constraints import Uses

EVENTS_PER_TRANSACTION = 5
"""Compiled code saves as much time in the search for the place of one transaction as in judging so many events."""

ANOMALIES = {
    "read-uncommitted": "G0",
    "read-committed": "G1c",
    "read-atomic": "fractured-read",
    "causal": "causal-read",
    "parallel-snapshot-isolation": "G-single",
    "snapshot-isolation": "G-nonadjacent",
    "strong-snapshot-isolation": "G-nonadjacent-realtime",
    "serializable": "G2-item",
    "strong-session-serializable": "G2-item-process",
    "strong-partition-serializable": "G2-item-partition",
    "strict-serializable": "G2-item-realtime",
}
"""Maps each isolation level to the anomaly that is reported if no order of writes fits this level."""


def uses(found: Sequence[Transaction]) -> tuple[Any, Uses] | None:
    """Returns the committed transactions, and how they used registers and lists.

    Returns None if there are no registers, or if values were written twice.
    """
    if not any(_uses_register(step) for each in found for step in each.steps):
        return None
    writes = _index_writes(found)
    if writes is None:
        return None
    reads = [*dict.fromkeys(read for t, each in enumerate(found) for read in _trace_reads(t, each, writes))]
    return _tabulate(found, writes, reads, _order_appends(found, writes))


class _Writes(NamedTuple):
    """The writes that may have taken effect. A transaction is named by its position."""

    writer: dict[tuple[Any, Any], int]
    """The transaction that wrote each (key, value)."""
    last: dict[tuple[int, Any], Any]
    """The last value of each (transaction, key)."""


class _Read(NamedTuple):
    reader: int
    key: Any
    writer: int | None
    """None if the key was empty."""


def _uses_register(step: Any) -> bool:
    return step.f != "append" and not isinstance(step.value, tuple | None)


def _index_writes(found: Sequence[Transaction]) -> _Writes | None:
    """Returns None if two transactions wrote the same value to a key."""
    writes = _Writes({}, {})
    for t, each in enumerate(found):
        for step in each.steps:
            if step.f != "r" and each.status != "fail":
                if writes.writer.setdefault((step.key, step.value), t) != t:
                    return None
                writes.last[t, step.key] = step.value
    return writes


def _trace_reads(t: int, transaction: Transaction, writes: _Writes) -> Iterator[_Read]:
    """Yields the reads of a committed transaction that found an empty key, or the last write of another one."""
    written: set[Any] = set()
    for step in transaction.steps if transaction.status == "ok" else ():
        value = step.value
        if isinstance(value, tuple):  # the last element of another transaction shows the version
            elements = reversed(cast("tuple[Any, ...]", value))
            value = next((v for v in elements if writes.writer.get((step.key, v)) != t), None)
        elif step.f == "w":
            written.add(step.key)
        if step.f != "r" or step.key in written:
            continue
        if value is None:
            yield _Read(t, step.key, None)
        elif (by := writes.writer.get((step.key, value), t)) != t and writes.last[by, step.key] == value:
            yield _Read(t, step.key, by)


def _order_appends(found: Sequence[Transaction], writes: _Writes) -> dict[Any, list[int]]:
    """Returns the writers of each list, in the order of its longest read."""
    longest: dict[Any, tuple[Any, ...]] = {}
    for step in (step for each in found for step in each.steps):
        if isinstance(step.value, tuple):
            longest[step.key] = max(longest.get(step.key, ()), cast("Any", step).value, key=len)
    return {
        key: [writes.writer[key, v] for v in value if (key, v) in writes.writer]
        for key, value in longest.items()
    }


def _list_replacements(lists: dict[Any, list[int]], written: list[tuple[int, Any]]) -> list[tuple[int, int]]:
    """Returns the known pairs of (earlier, later) appenders. Appends that nobody read follow the last one that was read."""
    read = [(a, b) for appended in lists.values() for a, b in pairwise(appended) if a != b]
    return read + [(lists[key][-1], t) for t, key in written if lists.get(key) and t not in lists[key]]


def _tabulate(
    found: Sequence[Transaction], writes: _Writes, reads: list[_Read], lists: dict[Any, list[int]]
) -> tuple[Any, Uses]:
    import numpy as np  # noqa: PLC0415  loading it takes time, and most histories have lists

    from sunder.checkers.transactions.constraints import UNSET, Uses  # noqa: PLC0415

    def column(values: Iterable[int], kind: type[Any] = np.int32) -> Any:
        return np.array(list(values), kind)

    seen = {each.writer for each in reads}.union(*lists.values())
    committed = [t for t, each in enumerate(found) if each.status == "ok" or t in seen]
    number = _number(committed) | {None: UNSET}
    keys = _number([*(key for _, key in writes.last), *(each.key for each in reads)])
    processes = _number(found[t].process for t in committed)
    written = [(t, key) for t, key in writes.last if t in number]
    place = {(t, key): i for key, appended in lists.items() for i, t in enumerate(appended)}
    return column(committed), Uses(
        column((found[t].invoked for t in committed), np.int64),
        column((found[t].completed for t in committed), np.int64),
        column(processes[found[t].process] for t in committed),
        column(number[each.reader] for each in reads),
        column(keys[each.key] for each in reads),
        column(number[each.writer] for each in reads),
        column(number[t] for t, _ in written),
        column(keys[key] for _, key in written),
        column(place.get(each, UNSET) for each in written),
        len(keys),
        column(number[t] for pair in _list_replacements(lists, written) for t in pair).reshape(-1, 2),
    )


def _number(items: Iterable[Any]) -> dict[Any, int]:
    """Numbers the different items in the order of their first appearance."""
    return {each: i for i, each in enumerate(dict.fromkeys(items))}


def impossible(
    found: list[Transaction], anomalies: frozenset[str], level: str, *, timed: bool
) -> tuple[list[Finding], tuple[str, ...]]:
    """Returns an anomaly for each isolation level that the history violates. Leaves out levels that the known `anomalies`
    already rule out.

    Also returns the undecided levels, for which neither a violation nor a valid order was found.
    """
    used = uses(found)
    if used is None:
        return [], ()
    from sunder.checkers.transactions import arbitration  # noqa: PLC0415  loads numpy

    committed, seen = used
    fast = compiled.worthwhile(len(found) * EVENTS_PER_TRANSACTION) and compiled.available()
    proofs, unknown = arbitration.impossible(seen, level, timed=timed, fast=fast, known=ruled_out(anomalies))
    return explain_violations(
        found, {level: committed[proof].tolist() for level, proof in proofs.items()}, anomalies
    ), unknown


def explain_violations(
    found: list[Transaction], proofs: dict[str, list[int]], anomalies: Iterable[str]
) -> list[Finding]:
    """Returns an anomaly for each isolation level that the history violates, unless the known `anomalies` already rule
    out this level.

    `proofs` maps each violated level to the transactions that prove the violation.
    """
    known = set(anomalies)
    findings: list[Finding] = []
    for level, name in ANOMALIES.items():
        if level in proofs and not forbidden(level) & known:
            proof: list[int] = proofs[level]
            if used := uses([found[t] for t in proof]):
                committed, seen = used
                proof = [proof[int(committed[t])] for t in _fewest(seen, level)]
            known.add(name)
            names = ", ".join(f"T{i}" for i in range(1, len(proof) + 1))
            findings.append(Finding(name, None, tuple(proof), f"no order of {names} explains what they read"))
    return findings


def _fewest(seen: Uses, level: str) -> list[int]:
    """Returns the transactions of a proof without the unnecessary ones. The others still have no valid order."""
    from sunder.checkers.transactions.arbitration import RULES, search  # noqa: PLC0415

    kept = list(range(len(seen.invoked)))
    for t in list(kept):
        fewer = [other for other in kept if other != t]
        if search(seen.only(fewer), RULES[level]).possible is False:
            kept = fewer
    return kept
