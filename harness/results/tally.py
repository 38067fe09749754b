"""Counts what a run did to the data: acknowledged and lost writes, siblings, and convergence times.

The console, the report and the page of a campaign lead with these numbers, in the same words.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from sunder.checkers.health.agreement import Agreement
from sunder.checkers.health.digests import Catchup
from sunder.checkers.verdict import Verdict
from sunder.history.plural import count

Tally = Mapping[str, int]
"""Numbers by name. The tallies of several runs can be added."""

BOUNDS_SECONDS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60, 86_400)
"""Each round counts for the first of these times within which its replicas agreed."""

ROUNDS, MEMBERS = "rounds", "members"
"""What is counted by its time: rounds until all replicas agreed, and members until they had caught up in a comparison."""

_SOURCES = {
    "acknowledged writes": ("lost_writes", "acknowledged"),
    "lost writes": ("lost_writes", "lost_total"),
    "keys with siblings": ("siblings", "keys_with_siblings"),
}


def name_bucket(counted: str, seconds: float | None) -> str:
    """Returns the name under which a tally counts a round or a member with this time. None stands for never.

    >>> name_bucket(ROUNDS, 0.3), name_bucket(MEMBERS, None)
    ('rounds within 0.5 s', 'members without agreement')
    """
    if seconds is None:
        return f"{counted} without agreement"
    at = min(bisect_left(BOUNDS_SECONDS, seconds), len(BOUNDS_SECONDS) - 1)
    return f"{counted} within {BOUNDS_SECONDS[at]:g} s"


def read_agreement(verdicts: Iterable[Verdict]) -> Agreement | None:
    """Returns the convergence time. Returns None if the replicas were not compared, or if the checker did not run.

    Also returns None if an anomaly refutes that they agreed, because the comparison sees only a part of their state.
    """
    verdicts = [*verdicts]
    compared = (a for v in verdicts if v.checker in ("convergence", "digests") for a in v.anomalies)
    lacks_node = any(v.fails for v in verdicts if v.checker in ("crashes", "availability"))
    time, is_refuted = _read_time(verdicts), lacks_node or any(a.kind != "slow" for a in compared)
    return None if time and time.seconds is not None and is_refuted else time


def _read_time(verdicts: Iterable[Verdict]) -> Agreement | None:
    evidence = next((v.evidence.get("agreement") for v in verdicts if v.checker == "convergence"), None)
    try:
        found = msgspec.convert(evidence, Agreement)
    except msgspec.ValidationError:  # somebody else may have written the results
        return None
    numbers = (
        found.seconds or 0,
        found.watched_seconds,
        found.limit_seconds or 0,
        found.differed_seconds,
        *(x for point in found.curve for x in point),
        *(
            x or 0
            for each in (*found.rounds, *found.cut_short)
            for x in (each.round, each.lower, each.upper, each.siblings)
        ),
    )
    return found if found.curve and all(0 <= number < 1e15 for number in numbers) else None


def read_measured_agreement(verdicts: Iterable[Verdict]) -> Agreement | None:
    """Returns the time as measured. None if the replicas neither agreed nor differed at last, because some refuse reads."""
    time = _read_time(verdicts)
    return time if time and (time.seconds is not None or time.curve[-1][1]) else None


def read_progress(verdicts: Iterable[Verdict]) -> dict[str, list[Catchup]]:
    """Returns how each member caught up after each round. Empty if the members' digests were not compared."""
    evidence = next((v.evidence.get("progress") for v in verdicts if v.checker == "digests"), None)
    try:
        found = msgspec.convert(evidence, dict[str, list[Catchup]])
    except msgspec.ValidationError:  # somebody else may have written the results
        return {}
    numbers = (x or 0 for own in found.values() for each in own for x in msgspec.structs.astuple(each))
    return found if all(found.values()) and all(abs(number) < 1e30 for number in numbers) else {}


def make_tally(verdicts: Iterable[Verdict]) -> dict[str, int]:
    """Returns the numbers of one run. Leaves out those that no checker has counted."""
    by_name = {each.checker: each for each in verdicts}
    tally = Counter[str]()
    for name, (checker, field) in _SOURCES.items():
        if checker in by_name and type(found := by_name[checker].evidence.get(field)) is int:
            tally[name] = found
    # Each write to a set carries the earlier elements too. So count the lost elements, as the verdict does.
    if tally["lost writes"] and "set_full" in by_name:
        elements = sum(number for each, number in by_name["set_full"].by_kind() if each.kind == "lost")
        tally["lost writes"] = elements or tally["lost writes"]
    if "keys with siblings" in tally:
        tally["unresolved siblings"] = len(by_name["siblings"].anomalies) + by_name["siblings"].more
    time = read_measured_agreement(by_name.values())
    tally.update(name_bucket(ROUNDS, each.upper) for each in (time.rounds if time else ()))
    catchups = (
        each for own in read_progress(by_name.values()).values() for each in own if not each.is_silent
    )
    tally.update(name_bucket(MEMBERS, each.seconds) for each in catchups)
    return dict(tally)


def describe_writes(tally: Tally) -> str:
    """Says how many writes were acknowledged and lost. Returns "" if they were not counted.

    >>> describe_writes({"acknowledged writes": 2400, "lost writes": 3})
    '2,400 acknowledged, 3 lost'
    """
    if "acknowledged writes" not in tally:
        return ""
    return f"{tally['acknowledged writes']:,} acknowledged, {tally.get('lost writes') or 0:,} lost"


def describe_siblings(tally: Tally) -> str:
    """Says how many siblings should have been resolved, and how many are rightly left. Returns "" if nobody looked.

    >>> describe_siblings({"keys with siblings": 4, "unresolved siblings": 0})
    '0 left unresolved by mistake; 4 keys ended with several values'
    """
    if "keys with siblings" not in tally:
        return ""
    left = count(tally["keys with siblings"], "key")
    return f"{tally.get('unresolved siblings', 0):,} left unresolved by mistake; {left} ended with several values"
