"""Says how long the replicas needed to agree after each heal or round, as the checker `convergence` measured it."""

import statistics

from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.health.agreement import TimeOutcome
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import describe_time
from sunder.history.plural import count

EXACT_SECONDS = 0.01
"""Bounds that are this close are shown as one time."""


def in_words(time: Agreement) -> str:
    """Describes the convergence time.

    >>> from msgspec.structs import replace
    >>> from sunder.checkers.figures.convergence import Bounds
    >>> time = Agreement(outcome=TimeOutcome.AGREED, seconds=2.5, differed_seconds=2, source="digests", is_quiet=True)
    >>> in_words(time)
    'within 2.5 s after the last heal, but not before 2 s; this compares only quiet replicas'
    >>> time = replace(time, is_quiet=False)
    >>> in_words(replace(time, outcome=TimeOutcome.NEVER, seconds=None, limit_seconds=1, curve=((2, 4),)))
    'never agreed in 2 s after the heal: 4 of the keys still differed (limit: 1 s; observed by digests)'
    >>> rounds = [Bounds(TimeOutcome.AGREED, 0, upper, round=1, at_seconds=5, source="digests") for upper in (0.2, 2.5, 0.3)]
    >>> in_words(replace(time, rounds=tuple(rounds)))
    'within 2.5 s after the heal, but not before 2 s, in the slowest of 3 heals (median: 300 ms; observed by digests)'
    """
    if (
        not time.seconds
        and not time.differed_seconds
        and time.outcome in (TimeOutcome.NEVER, TimeOutcome.UNMEASURED)
    ):
        return ": ".join(filter(None, [describe_time(time.time), time.note]))
    notes = [] if time.limit_seconds is None else [f"limit: {format_seconds(time.limit_seconds)}"]
    uppers = [each.upper for each in time.rounds if each.upper is not None]
    since, counted = (f"the last {time.after}", "rounds") if time.is_quiet else ("the heal", "heals")
    said = describe_time(time.time) + ("" if time.outcome is TimeOutcome.LOST else f" after {since}")
    if time.outcome is TimeOutcome.NEVER:
        said += f": {time.curve[-1][1]:,} of the {time.unit} still differed"
        if len(time.rounds) > 1:
            notes.append(f"they agreed after {len(uppers):,} of {len(time.rounds):,} {counted}")
    elif time.outcome is TimeOutcome.AGREED:
        if 0 < time.differed_seconds < time.time.seconds - EXACT_SECONDS:
            said += f", but not before {format_seconds(time.differed_seconds)}"
        if len(uppers) > 1:
            said += f", in the slowest of {len(time.rounds):,} {counted}"
            notes.insert(0, f"median: {format_seconds(statistics.median(uppers))}")
    if time.cut_short:
        notes.append(
            f"after {count(len(time.cut_short), 'heal')}, the next fault began before the replicas agreed"
        )
    said += f"; {time.note}" if time.note else ""
    if time.advice:
        said += f"; this compares only answers, which may repair the replicas, so {time.advice}"
    elif time.is_quiet:
        said += "; this compares only quiet replicas"
    else:
        notes.append(f"observed by {'the ' if time.source == 'change log' else ''}{time.source}")
    return f"{said} ({'; '.join(notes)})" if notes else said
