"""Adds up the accounts of a history to its `Figures`."""

from collections.abc import Callable, Iterable, Mapping, Sized
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from sunder.checkers.figures.account import accounts_of
from sunder.checkers.figures.convergence import Agreement, doubt, read_agreement, refute
from sunder.checkers.figures.counts import NOTHING_MEASURED, Figures, ReadCounts, add_counts
from sunder.checkers.figures.writes import list_unresolved, tally_writes
from sunder.checkers.health.digests import read_catchups
from sunder.checkers.health.restore import timelines
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History, Malformed, TooLarge, Undecidable

DIVERGED = ("diverged", "digests-differ", "other-position")
"""The kinds of anomaly which show that replicas still differed when their time was over."""

Verdicts = Mapping[str, Verdict]
"""The verdicts on a history, by checker. They say which figures apply to it."""


def measure(history: History, verdicts: Iterable[Verdict]) -> Figures:
    """Returns the figures of a history on which the checkers have given these verdicts."""
    by_checker = {each.checker: each for each in verdicts}
    writes, siblings = measure_writes(history, by_checker), measure_siblings(history, by_checker)
    return replace(
        measure_convergence(history, by_checker),
        writes=writes.writes,
        lost=writes.lost,
        siblings=siblings.siblings,
        unresolved=siblings.unresolved,
        reads=count_reads(by_checker),
        hints_max=_unless_undecidable(lambda: _count_hints(history)),
    )


def measure_writes(history: History, verdicts: Verdicts) -> Figures:
    """Returns only the fates of the acknowledged writes. Only registers, sets and carts have them."""
    counts, lost = _unless_undecidable(lambda: tally_writes(_select_timeline(history), verdicts)) or (
        None,
        [],
    )
    return Figures(writes=counts, lost=tuple(lost))


def measure_siblings(history: History, verdicts: Verdicts) -> Figures:
    """Returns only the figures about siblings, if the database keeps any."""

    def count() -> Figures:
        timeline = _select_timeline(history)
        counts = add_counts(each.siblings.counts for each in accounts_of(timeline).values())
        return Figures(siblings=counts, unresolved=tuple(list_unresolved(timeline)))

    return (_unless_undecidable(count) if "siblings" in verdicts else None) or NOTHING_MEASURED


def count_reads(verdicts: Verdicts) -> ReadCounts | None:
    """Returns what the checker `staleness` has counted, or None if it has measured no read."""
    evidence = verdicts["staleness"].evidence if "staleness" in verdicts else {}
    return ReadCounts(evidence["reads"], evidence["stale"]) if "stale" in evidence else None


def _count_hints(history: History) -> int | None:
    queues: list[Any] = [each.value for each in history.select_observations("hints")]
    return max((len(each) for each in queues if isinstance(each, Sized)), default=None)


def measure_convergence(history: History, verdicts: Verdicts) -> Figures:
    """Returns only the figures about convergence. They need no operations of clients."""
    compared = [verdicts[name] for name in ("convergence", "digests") if name in verdicts]
    time = _unless_undecidable(lambda: read_agreement(history)) if "convergence" in verdicts else None
    members = _unless_undecidable(lambda: read_catchups(history)) if "digests" in verdicts else None
    if diverged := next((each for v in compared for each in v.anomalies if each.kind in DIVERGED), None):
        is_about_key = diverged.checker == "convergence" and diverged.key is not None
        time = refute(time, f"they differ on {diverged.key}" if is_about_key else "their digests differ")
    elif time and (reason := _find_doubt(time, verdicts)):
        time = doubt(time, "the run stopped before its last checks" if history.is_stopped else reason)
    return Figures(convergence=time, diverged=diverged is not None, members=members or {})


def _find_doubt(time: Agreement, verdicts: Verdicts) -> str:
    """Says why the measurements of the convergence time prove nothing, or returns ""."""
    if any(verdicts[name].fails for name in ("crashes", "availability") if name in verdicts):
        return "a node had failed, and may be missing from the comparison" if time.seconds is not None else ""
    proving = ("convergence", "digests") if time.source == "digests" else ("convergence",)
    relied = (verdicts[name] for name in proving if name in verdicts)
    return next((each.reason for each in relied if each.valid is Valid.UNKNOWN), "")


def _unless_undecidable[T](compute: Callable[[], T]) -> T | None:
    with suppress(Undecidable, Malformed, TooLarge, MemoryError):  # the checkers report why
        return compute()
    return None


def _select_timeline(history: History) -> History:
    """Returns the history without the writes that a restored backup has undone."""
    return timelines(history)[-1]
