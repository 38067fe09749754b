"""Explains anomalies of transactions in plain sentences."""

from collections.abc import Collection, Iterable, Sequence
from typing import Any

from sunder.checkers.isolation_levels import forbidden
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.transactions.cycles import Cycle
from sunder.checkers.transactions.dependencies import FIRST, INITIAL, SECOND, Dependency, Finding
from sunder.checkers.transactions.durability import LOST_COMMIT
from sunder.checkers.transactions.transaction import Transaction
from sunder.checkers.verdict import Anomaly, Edge

NAMES = {
    LOST_COMMIT: "lost commit",
    "unwritten": "read of a value that nobody wrote",
    "duplicate-elements": "append that took effect twice",
    "future-read": "read of a later write",
    "G0": "dirty write",
    "incompatible-order": "contradictory order of appends",
    "G1a": "aborted read",
    "dirty-update": "update of an aborted write",
    "G1b": "intermediate read",
    "G1c": "circular information flow",
    "internal": "contradiction within one transaction",
    "lost-update": "lost update",
    "fractured-read": "fractured read",
    "causal-read": "violation of causality",
    "G-single": "read skew",
    "G-nonadjacent": "long fork",
    "G2-item": "write skew",
}
"""The common names of all kinds of anomaly, worst first. Kinds that end with `-process` or `-realtime` come after all of these."""

_ORDERS = {"process": "within one session", "partition": "in real time", "realtime": "in real time"}
_RELATIONS = {"process": "session", "partition": "real-time", "realtime": "real-time"}

KINDS = tuple(
    Kind(name + suffix, title.capitalize(), Category.LOSS if name == LOST_COMMIT else Category.WRONG_ANSWER)
    for suffix in ("", *(f"-{order}" for order in _ORDERS))
    for name, title in NAMES.items()
)


def rank(kind: str) -> tuple[int, int]:
    """Returns a sort key that puts the worst kinds of anomaly first."""
    base, order = _split(kind)
    return (1 if order == "process" else 2 if order else 0, list(NAMES).index(base))


def _split(kind: str) -> tuple[str, str]:
    base, _, order = kind.rpartition("-")
    return (base, order) if order in _ORDERS else (kind, "")


def _add_title(kind: str, message: str, *, only_reads: bool = False) -> str:
    """Puts the common name of the anomaly before the sentence. `only_reads` is true if one of the transactions writes nothing."""
    base, order = _split(kind)
    name = "stale read" if kind in ("G-single-partition", "G-single-realtime") else NAMES[base]
    if base == "G2-item" and only_reads:
        name = "read-only transaction anomaly"
    if order and name != "stale read":
        name += f" {_ORDERS[order]}"
    return f"{name}: {message}" if name == kind.replace("-", " ") else f"{name} ({kind}): {message}"


def _names(transactions: Iterable[int]) -> dict[int, str]:
    """Names transactions T1, T2 and so on, in the order in which they began."""
    return {t: f"T{i}" for i, t in enumerate(sorted(set(transactions)), 1)}


def direct(finding: Finding, found: list[Transaction]) -> Anomaly:
    """Explains an anomaly other than a cycle."""
    name = _names(finding.transactions)
    message = finding.message
    for placeholder, t in zip((FIRST, SECOND), finding.transactions, strict=False):
        message = message.replace(placeholder, name[t])

    def did(t: int) -> str:
        return ", ".join(step.past for step in found[t].steps if finding.key in (None, step.key))

    return Anomaly(
        kind=finding.name,
        key=finding.key,
        message=_add_title(finding.name, message)
        if finding.key is not None
        else f"contradictory reads ({finding.name}): {message}",
        witness=tuple(found[t].index for t in name),
        why=tuple(f"{name[t]} {did(t)}" for t in name),
    )


def circular(cycle: Cycle, found: list[Transaction]) -> Anomaly:
    """Explains a cycle. Each transaction had to come before the next one, and the last one before the first."""
    first = min(range(len(cycle.steps)), key=lambda i: cycle.steps[i][0])
    steps = [*cycle.steps[first:], *cycle.steps[:first]]
    inside = [t for t, _ in steps]
    following = [*inside[1:], inside[0]]
    readers = _readers(steps, found)
    name = _names([*inside, *readers])
    told = _relations(steps, found, name)
    everybody = _join_names(sorted(name[t] for t in inside))
    message = f"no order of {everybody} is possible: {'; '.join(told.values())}"
    if cycle.anomaly != cycle.name:
        unanswered = [name[t] for t in inside if found[t].status != "ok"]
        message += f"; {' and '.join(unanswered)} had no answer, and may have been aborted"
    if cycle.opposite:
        message += (
            "; no read shows which append came first, but the opposite order also leads to a contradiction"
        )
        if name.keys() >= {t for t, _ in cycle.opposite}:
            supposed = [(d.kind, d.new) == ("ww", None) for _, d in cycle.opposite].index(True)
            opposite = [*cycle.opposite[supposed:], *cycle.opposite[:supposed]]
            message += f": {'; '.join(_relations(opposite, found, name).values())}"
    ordered = {
        t: f", so {name[t]} must come before {name[other]}"
        for (t, d), other in zip(steps, following, strict=True)
        if d.kind in ("ww", "wr", "rw") and d.new is not None
    }
    told |= {t: f"{name[t]} saw the order: {found[t]}" for t in readers}
    return Anomaly(
        kind=cycle.anomaly,
        key=next((d.key for _, d in steps if d.key is not None), None),
        message=_add_title(
            cycle.anomaly, message, only_reads=any(all(s.f == "r" for s in found[t].steps) for t in inside)
        ),
        witness=tuple(found[t].index for t in name),
        why=tuple(f"{told[t]}{ordered.get(t, '')}" for t in name),
        edges=tuple(
            Edge(found[t].index, found[other].index, _RELATIONS.get(d.kind, d.kind))
            for (t, d), other in zip(steps, following, strict=True)
        ),
    )


def _readers(steps: Iterable[tuple[int, Dependency]], found: list[Transaction]) -> list[int]:
    """Returns transactions that are not in the cycle, but whose reads show the order of its writes."""
    inside = {t for t, _ in steps}
    readers: list[int] = []
    for _, d in steps:
        if d.kind != "ww" or d.old in (None, INITIAL):
            continue

        def shows(t: int, d: Dependency = d) -> bool:
            read: list[Any] = [s.value for s in found[t].steps if s.key == d.key]
            return found[t].status == "ok" and any(
                isinstance(value, tuple) and d.old in value and d.new in value for value in read
            )

        if not any(map(shows, (*inside, *readers))):
            readers += [t for t in range(len(found)) if shows(t)][:1]
    return readers


def _relations(
    steps: Sequence[tuple[int, Dependency]], found: list[Transaction], name: dict[int, str]
) -> dict[int, str]:
    """Says, for each transaction of a cycle, why it came before the next one."""
    following = [t for t, _ in (*steps[1:], steps[0])]
    return {
        t: _relation(d, found, t, other, name[t], name[other])
        for (t, d), other in zip(steps, following, strict=True)
    }


def _relation(d: Dependency, found: list[Transaction], t: int, other: int, a: str, b: str) -> str:
    """Says why transaction `a` came before transaction `b`."""

    def wrote(by: int) -> str:
        lists = any(step.f == "append" and step.key == d.key for step in found[by].steps)
        return "appended" if lists else "wrote"

    match d.kind:
        case "ww" if d.new is None:
            keys = [{step.key for step in found[i].steps if step.f == "append"} for i in (t, other)]
            return f"suppose that {a} appended to {_join_names(sorted(map(str, keys[0] & keys[1])))} before {b} did"
        case "ww":
            return f"{a} {wrote(t)} {d.old} to {d.key}, and {b} then {wrote(other)} {d.new}"
        case "wr":
            return f"{a} {wrote(t)} {d.new} to {d.key}, and {b} read it"
        case "rw":
            return f"{a} read {d.key} but did not see {d.new}, which {b} {wrote(other)}"
        case "process":
            return f"{a} came before {b} in the same session"
        case "partition" | "realtime":
            return f"{a} had ended before {b} began"


def levels(possible: Collection[str], ruled_out: Collection[str], unknown: Collection[str]) -> str:
    """Says which isolation levels a history rules out, and which it still allows. `unknown` lists the undecided levels."""

    def weakest(names: Collection[str]) -> str:
        return _join_names([a for a in names if not any(forbidden(b) < forbidden(a) for b in names)], "or")

    strongest = [a for a in possible if not any(forbidden(a) < forbidden(b) for b in possible)]
    said: list[str] = []
    if strongest:
        said.append(
            f"possible at {'' if ruled_out or unknown else 'every level up to '}{_join_names(strongest)}"
        )
    if ruled_out:
        said.append(f"{'but not at' if strongest else 'impossible even at'} {weakest(ruled_out)}")
    if unknown := [name for name in unknown if name not in ruled_out]:
        said.append(f"undecided at {weakest(unknown)}")
    return f"isolation: {', '.join(said)}"


def _join_names(names: Iterable[str], word: str = "and") -> str:
    *most, last = names
    return f"{', '.join(most)} {word} {last}" if most else last
