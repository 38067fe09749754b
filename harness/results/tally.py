"""Counts what a run did to the data: acknowledged and lost writes, siblings, and convergence times.

The console, the report and the page of a night lead with these numbers, in the same words.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from sunder.checkers.health.agreement import Agreement
from sunder.checkers.verdict import Verdict
from sunder.harness.results.wording import count

Tally = Mapping[str, int]
"""Numbers by name. The tallies of several runs can be added."""

BOUNDS_SECONDS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60, 86_400)
"""Each round counts for the first of these times within which its replicas agreed."""

NEVER_AGREED = "rounds without agreement"

_SOURCES = {
    "acknowledged writes": ("lost_writes", "acknowledged"),
    "lost writes": ("lost_writes", "lost_total"),
    "keys with siblings": ("siblings", "unresolved_keys"),
}


def name_bucket(seconds: float) -> str:
    return f"rounds within {seconds:g} s"


def read_agreement(verdicts: Iterable[Verdict]) -> Agreement | None:
    """Returns the convergence time. Returns None if the replicas were not compared, or if the checker did not run."""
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
        *(x or 0 for each in found.rounds for x in (each.round, each.lower, each.upper, each.siblings)),
    )
    return found if found.curve and all(0 <= number < 1e15 for number in numbers) else None


def make_tally(verdicts: Iterable[Verdict]) -> dict[str, int]:
    """Returns the numbers of one run. Leaves out those that no checker has counted."""
    by_name = {each.checker: each for each in verdicts}
    tally = Counter[str]()
    for name, (checker, field) in _SOURCES.items():
        if checker in by_name and type(found := by_name[checker].evidence.get(field)) is int:
            tally[name] = found
    if "keys with siblings" in tally:
        tally["unresolved siblings"] = len(by_name["siblings"].anomalies) + by_name["siblings"].more
    time = read_agreement(by_name.values())
    for each in time.rounds if time else ():
        at = min(bisect_left(BOUNDS_SECONDS, each.upper or 0), len(BOUNDS_SECONDS) - 1)
        tally[NEVER_AGREED if each.upper is None else name_bucket(BOUNDS_SECONDS[at])] += 1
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
    '0 unresolved; 4 keys ended with several values'
    """
    if "keys with siblings" not in tally:
        return ""
    left = count(tally["keys with siblings"], "key")
    return f"{tally.get('unresolved siblings', 0):,} unresolved; {left} ended with several values"
