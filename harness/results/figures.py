"""Puts the figures of a run into words. The console, the report and the summaries of a campaign share them."""

from sunder.checkers.figures.counts import Figures, ReadCounts, SiblingCounts, WriteCounts
from sunder.harness.common.wording import format_seconds

LOST, SIBLINGS, CONVERGENCE = "lost writes", "unresolved siblings", "convergence"

UNMEASURED = "replicas were not measured: give the client `read_replica` or `digest`"


def describe_figures(figures: Figures) -> dict[str, str]:
    """Returns the figures that a run has, by name."""
    found = {
        LOST: figures.writes and describe_writes(figures.writes),
        SIBLINGS: figures.siblings and describe_siblings(figures.siblings),
        CONVERGENCE: describe_convergence(figures),
    }
    return {name: text for name, text in found.items() if text}


def describe_lag(figures: Figures) -> str:
    """Says how far the replicas lagged: the stale reads, the most siblings and the deepest hint queue.

    >>> describe_lag(Figures(reads=ReadCounts(200, stale=60), siblings=SiblingCounts(most=7), hints_max=0))
    'stale reads: 30 % of 200; most siblings: 7; hint queue: 0'
    """
    siblings, hints = figures.siblings, figures.hints_max
    found = (
        figures.reads and f"stale reads: {describe_reads(figures.reads)}",
        siblings and siblings.most and f"most siblings: {siblings.most:,}",
        hints is not None and f"hint queue: {hints:,}",
    )
    return "; ".join(each for each in found if each)


def describe_reads(reads: ReadCounts) -> str:
    return f"{format_share(reads.stale_share)} of {reads.measured:,}"


def format_share(share: float) -> str:
    """
    >>> format_share(0), format_share(0.00123), format_share(1)
    ('0 %', '0.12 %', '100 %')
    """
    return f"{100 * share:.0f} %" if share >= 0.1 else f"{100 * share:.2g} %"


def describe_writes(writes: WriteCounts) -> str:
    """
    >>> describe_writes(WriteCounts(kept=2397, lost=3)), describe_writes(WriteCounts(not_judged=9))
    ('3 of 2,400 judged', 'unknown, because none of 9 could be judged')
    """
    return f"{writes.lost:,} {describe_judged(writes)}" if writes.judged else describe_judged(writes)


def describe_judged(writes: WriteCounts) -> str:
    """Says out of how many writes the lost ones were counted.

    >>> describe_judged(WriteCounts(kept=57, not_judged=887, elements=944))
    'of 57 judged elements (887 not judged)'
    """
    if not writes.acknowledged:
        return "unknown, because none was acknowledged"
    if not writes.judged:
        return f"unknown, because none of {writes.not_judged:,} could be judged"
    unit = {0: "", writes.acknowledged: " elements"}.get(writes.elements, " writes and elements")
    others = f" ({writes.not_judged:,} not judged)" if writes.not_judged else ""
    return f"of {writes.judged:,} judged{unit}{others}"


def describe_siblings(siblings: SiblingCounts) -> str:
    """
    >>> describe_siblings(SiblingCounts(answers=9)), describe_siblings(SiblingCounts(2, excused=5, answers=9))
    ('0', '2 (and 5 excused by truncated clocks)')
    """
    if not (siblings.answers or siblings.unresolved or siblings.keys):
        return "unknown, because no answer could be judged"
    excused = f" (and {describe_excused(siblings)})" if siblings.excused else ""
    return f"{siblings.unresolved:,}{excused}"


def describe_excused(siblings: SiblingCounts) -> str:
    return f"{siblings.excused:,} excused by truncated clocks"


def describe_convergence(figures: Figures) -> str:
    """Says how long the slowest heal took, and what came last. Returns "" if the replicas were not compared."""
    time = figures.unrefuted_convergence
    if time is None:
        return "broken" if figures.diverged else ""
    if time.seconds is None:
        said = f"not within {format_seconds(time.watched_seconds)}"
    elif slower := time.slower_cut_short:
        said = f"at least {format_seconds(slower.lower)}"
    else:
        said = f"within {format_seconds(time.seconds)}"
    notes = [(time.slower_cut_short or time).came_last]
    if time.source == "answers":
        said, notes = (
            f"answers {'did not agree' if time.seconds is None else 'agree'} {said.removeprefix('not ')}",
            [UNMEASURED],
        )
    elif time.is_quiet:
        notes.insert(0, "quiet replicas")
    return f"{said} ({'; '.join(filter(None, notes))})" if any(notes) else said
