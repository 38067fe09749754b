"""Finds transactions whose reads of registers cannot be explained by any order of the writes.

A list shows the order of its appends, but a register shows only its last write. `arbitration.py` infers the order of
the earlier writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any, cast

from sunder.checkers.isolation_levels import forbidden, ruled_out
from sunder.checkers.transactions.dependencies import Finding
from sunder.checkers.transactions.transaction import Transaction
from sunder.history import compiled

if TYPE_CHECKING:
    from sunder.checkers.transactions.constraints import Uses

PLAIN_MAX = 5_000
"""Histories with more transactions than this use compiled code, if it is available."""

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
    import numpy as np  # noqa: PLC0415  loading it takes time, and most histories have lists

    from sunder.checkers.transactions.constraints import UNSET, Uses  # noqa: PLC0415

    writer: dict[tuple[Any, Any], int] = {}
    last: dict[tuple[int, Any], Any] = {}
    longest: dict[Any, tuple[Any, ...]] = {}
    registers = False
    for t, each in enumerate(found):
        for step in each.steps:
            if step.f != "r" and each.status != "fail":
                if writer.setdefault((step.key, step.value), t) != t:
                    return None
                last[t, step.key] = step.value
            if isinstance(step.value, tuple):
                elements: tuple[Any, ...] = cast("Any", step).value
                longest[step.key] = max(longest.get(step.key, ()), elements, key=len)
            elif step.f != "append" and step.value is not None:
                registers = True
    if not registers:
        return None
    reads: list[tuple[int, Any, int]] = []
    for t, each in enumerate(found):
        written: set[Any] = set()
        for step in each.steps if each.status == "ok" else ():
            value = step.value
            if isinstance(value, tuple):
                # Ignore this transaction's own appends: the last remaining element shows which version was read.
                others = (
                    v for v in reversed(cast("tuple[Any, ...]", value)) if writer.get((step.key, v)) != t
                )
                value = next(others, None)
            elif step.f == "w":
                written.add(step.key)
            if step.f == "r" and step.key not in written:
                by = UNSET if value is None else writer.get((step.key, value), t)
                if by != t and (by == UNSET or last[by, step.key] == value):
                    reads.append((t, step.key, by))
    lists = {
        key: [t for v in value if (t := writer.get((key, v))) is not None] for key, value in longest.items()
    }
    seen = {by for _, _, by in reads}.union(*lists.values())
    committed = [t for t, each in enumerate(found) if each.status == "ok" or t in seen]
    number = {t: i for i, t in enumerate(committed)} | {UNSET: UNSET}
    keys = {key: i for i, key in enumerate(dict.fromkeys(key for _, key in [*last, *(r[:2] for r in reads)]))}
    processes = {process: i for i, process in enumerate(dict.fromkeys(found[t].process for t in committed))}
    reads = list(dict.fromkeys(reads))
    writes = [(number[t], keys[key]) for t, key in last if t in number]
    place = {(t, key): i for key, appended in lists.items() for i, t in enumerate(appended)}
    replaced = [pair for appended in lists.values() for pair in pairwise(appended) if pair[0] != pair[1]]
    # Appends that nobody read came after the last append that was read.
    replaced += [
        (lists[key][-1], t) for t, key in last if t in number and lists.get(key) and t not in lists[key]
    ]

    def column(values: Iterable[int], kind: type[Any] = np.int32) -> Any:
        return np.array(list(values), kind)

    return column(committed), Uses(
        column((found[t].invoked for t in committed), np.int64),
        column((found[t].completed for t in committed), np.int64),
        column(processes[found[t].process] for t in committed),
        column(number[t] for t, _, _ in reads),
        column(keys[key] for _, key, _ in reads),
        column(number[by] for _, _, by in reads),
        column(t for t, _ in writes),
        column(key for _, key in writes),
        column(place.get((t, key), UNSET) for t, key in last if t in number),
        len(keys),
        column(number[t] for pair in replaced for t in pair).reshape(-1, 2),
    )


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
    fast = len(found) > PLAIN_MAX and compiled.available()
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
                proof = [
                    proof[t]
                    for t in cast("list[int]", committed[_fewest(seen, level, range(len(committed)))])
                ]
            known.add(name)
            findings.append(_finding(name, proof))
    return findings


def _finding(name: str, transactions: list[int]) -> Finding:
    names = ", ".join(f"T{i}" for i in range(1, len(transactions) + 1))
    return Finding(name, None, tuple(transactions), f"no order of {names} explains what they read")


def _fewest(seen: Uses, level: str, proof: Any) -> Any:
    """Returns the proof without unnecessary transactions. The remaining transactions still have no valid order."""
    from sunder.checkers.transactions.arbitration import RULES, search  # noqa: PLC0415

    kept = list(proof)
    for t in list(kept):
        fewer = [other for other in kept if other != t]
        if search(seen.only(fewer), RULES[level]).possible is False:
            kept = fewer
    return kept
