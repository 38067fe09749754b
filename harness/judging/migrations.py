"""Converts the anomalies, failures and figures of earlier releases. All values are plain JSON."""

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from sunder.checkers.figures.convergence import NO_REPLICAS
from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.checkers.health.origins import drop_line, identify_bug, name_error
from sunder.checkers.kinds import Category
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly, Verdict, label
from sunder.harness.judging.failure import ALARMS, Failure
from sunder.history.alarms import Match

_LOST = (
    *("lost", "lost-commit", "vanished", "rolled-back", "clobbered", "clobbered-in-order"),
    *("too-low", "inconsistent-offset"),
)
"""These kinds had the symptom `lost`, whichever checker reported them."""

_HALF_ALIVE = ("deaf", "hung-disk")
"""A missed failover with one of these origins was stored as an alarm of this kind."""

_ALARM = re.compile(
    r"[^:]+: .*? (?:exited|logged)(?: at \S+ s| before the run)?(?: \([^()]*?(?P<signal>SIG\w+)?\))?"
    r"(?:: (?P<quote>.*?)(?: \(\d+ times\)|\. The last fault was on .*)?$)?"
)
"""Matches the message of a crash or an alarm."""
_WHERE = re.compile(r" \((?:[^()]|\([^()]*\))*\)$")
_NOTICE = re.compile(r"Segmentation fault|Aborted|Bus error|Illegal instruction|Floating point exception")


def migrate_failure(failure: dict[str, Any], message: str) -> dict[str, Any]:
    """Returns a failure in today's form. `message` is that of its anomaly. Raises msgspec.ValidationError if it is damaged."""
    if "category" in failure:
        return failure
    old = msgspec.convert(failure, Failure)
    if old.checker == ALARMS and old.kind in _HALF_ALIVE:
        changes = {
            "checker": "availability",
            "kind": "no-failover",
            "origin": old.kind,
            "category": Category.OUTAGE,
        }
    elif old.checker == ALARMS:
        changes = {"category": Category.ALARM, "error": _read_error(f"{old.kind}/{old.origin}", message)}
        if (origin := drop_line(old.origin, message)) != old.origin:
            changes |= {"origin": origin, "old_origin": old.origin}
    elif old.checker in ("harness", "unknown"):
        return failure
    else:
        changes = {"category": find_checker(old.checker).find_kind(old.kind).category}
    return failure | changes


def migrate_verdicts(verdicts: Iterable[Verdict]) -> tuple[Verdict, ...]:
    """Adds the checker, the category and the error to the anomalies that lack them."""
    errors: dict[str, str] = {}  # `crashes` comes first, and knows the signal

    def add_error(each: Anomaly) -> Anomaly:
        if not (each.origin and each.category.breaks_node):
            return each
        error = errors.setdefault(each.origin, _read_error(each.origin, each.message, each.trace))
        kind, slash, frames = each.origin.partition("/")
        return msgspec.structs.replace(
            each, error=error, origin=kind + slash + drop_line(frames, each.message)
        )

    return tuple(
        verdict
        if all(each.checker for each in verdict.anomalies)
        else msgspec.structs.replace(
            verdict, anomalies=tuple(map(add_error, label(find_checker(verdict.checker), verdict.anomalies)))
        )
        for verdict in verdicts
    )


def migrate_chosen(failure: dict[str, Any], anomalies: Iterable[Anomaly]) -> dict[str, Any]:
    """Like `migrate_failure`, for the failure that a run with these anomalies stands for."""
    for each in () if "category" in failure else anomalies:
        frames = drop_line(str(failure.get("origin")), each.message)
        if each.origin == f"{failure.get('kind')}/{frames}":
            return migrate_failure(failure, each.message) | {"error": each.error}
    return migrate_failure(failure, "")


def migrate_figures(figures: dict[str, Any]) -> dict[str, Any]:
    """Adds the outcomes to the convergence times of a result of version 2. Raises msgspec.ValidationError if they are damaged."""
    if not (time := msgspec.convert(figures.get("convergence"), dict[str, Any] | None)):
        return figures
    heals: list[dict[str, Any]] = []
    for name, unfinished in ("rounds", TimeOutcome.NEVER), ("cut_short", TimeOutcome.INTERRUPTED):
        own = msgspec.convert(time.get(name, ()), list[dict[str, Any]])
        time[name] = [
            each | {"outcome": unfinished if each.get("upper") is None else TimeOutcome.AGREED}
            for each in own
        ]
        heals += time[name]
    slowest = max(heals, key=lambda each: msgspec.convert(each, Time).rank, default=None)
    time["outcome"] = TimeOutcome.NEVER if time.get("seconds") is None else TimeOutcome.AGREED
    time["note"] = slowest.get("came_last", "") if slowest else ""
    time["advice"] = NO_REPLICAS if time.get("source") == "answers" else ""
    if time["outcome"] is TimeOutcome.AGREED and figures.get("diverged"):
        time |= {
            "outcome": TimeOutcome.NEVER,
            "seconds": None,
            "differed_seconds": 0,
            "watched_seconds": 0,
            "note": "",
        }
    elif slowest and slowest["outcome"] is TimeOutcome.INTERRUPTED:
        time |= {"outcome": TimeOutcome.INTERRUPTED, "seconds": None, "differed_seconds": slowest["lower"]}
    return figures | {"convergence": time}


def migrate_needs(needs: dict[str, Any], system: str, anomalies: Iterable[Anomaly]) -> dict[str, Any]:
    """The results of experiments named their anomaly by its message."""
    for each in anomalies:
        if each.message == needs.get("anomaly"):
            return needs | {"failure": msgspec.to_builtins(Failure.of(system, each)), "key": each.key}
    return needs


def find_old_symptom(failure: Failure) -> str:
    """Returns the symptom under which earlier releases filed this failure."""
    if failure.origin in _HALF_ALIVE and failure.category is Category.OUTAGE:
        return Failure(failure.system, ALARMS, failure.origin, Category.ALARM).symptom
    category = Category.LOSS if failure.kind in _LOST else Category.WRONG_ANSWER
    origin = failure.old_origin or failure.origin
    return msgspec.structs.replace(failure, category=category, origin=origin, error="").symptom


def migrate_fingerprint(fingerprint: str) -> str:
    """Returns today's symptom for a fingerprint of an earlier release. That of an alarm lacks its error.

    >>> [*map(migrate_fingerprint, ["cart/lost/redis", "lost_writes/vanished", "watch/lost/etcd", "sessions/stale-read"])]
    ['lost/redis', 'lost', 'watch/lost/etcd', 'sessions/stale-read']
    """
    checker, _, rest = fingerprint.partition("/")
    kind, slash, system = rest.partition("/")
    return (
        f"lost{slash}{system}" if kind in _LOST and checker not in (ALARMS, "watch", "lost") else fingerprint
    )


def _read_error(origin: str, message: str, trace: Sequence[str] = ()) -> str:
    """Finds the error in the message of a crash or an alarm. `origin` is that of its anomaly."""
    if (found := _ALARM.match(message)) is None:
        return ""
    quote, frames = found["quote"], origin.partition("/")[2]
    if quote and identify_bug(Match(0, "crash", quote))[0] == f"crash/{frames}":
        return ""  # it had no stack trace, so its origin is its text
    if not quote or (found["signal"] and _NOTICE.search(quote)):
        return found["signal"] or ""
    return name_error(_WHERE.sub("", quote), frames, trace)
