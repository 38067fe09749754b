"""Puts the figures of a run into words. The console, the report and the summaries of a campaign share them."""

from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.figures.counts import Figures, ReadCounts, SiblingCounts, WriteCounts
from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.harness.common.wording import format_seconds

LOST, SIBLINGS, CONVERGENCE = "lost writes", "unresolved siblings", "convergence"
PARTIAL = "partial, because the run stopped before its final reads"
NO_ANSWERS = "unknown, because no answer could be judged"


def describe_figures(figures: Figures) -> dict[str, str]:
    """Returns the figures that a run has, by name."""
    found = {
        LOST: figures.writes and describe_writes(figures.writes),
        SIBLINGS: figures.siblings and describe_siblings(figures.siblings),
        CONVERGENCE: figures.convergence and describe_convergence(figures.convergence),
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
    if not siblings.is_judged:
        return NO_ANSWERS
    excused = f" (and {describe_excused(siblings)})" if siblings.excused else ""
    return f"{siblings.unresolved:,}{excused}"


def describe_excused(siblings: SiblingCounts) -> str:
    return f"{siblings.excused:,} excused by truncated clocks"


def describe_time(time: Time) -> str:
    """
    >>> [describe_time(Time(each, 0.5, 0.6 if each in ("agreed", "lost-write") else None)) for each in TimeOutcome]
    ['within 600 ms', 'agreed within 600 ms, but lost a write', 'at least 500 ms', 'never agreed in 500 ms', 'not measured']
    """
    seconds = format_seconds(time.seconds)
    match time.outcome:
        case TimeOutcome.AGREED:
            return f"within {seconds}"
        case TimeOutcome.LOST:
            return f"agreed within {seconds}, but lost a write"
        case TimeOutcome.INTERRUPTED:
            return f"at least {seconds}"
        case TimeOutcome.NEVER:
            return f"never agreed in {seconds}" if time.lower else "never agreed"
        case TimeOutcome.UNMEASURED:
            return "not measured"


def describe_answers(time: Time) -> str:
    """The same for a time that compares only answers."""
    said = describe_time(time)
    if time.outcome is TimeOutcome.UNMEASURED:
        return said
    return f"answers agree {said}" if time.outcome is TimeOutcome.AGREED else f"answers {said}"


def describe_convergence(figure: Agreement) -> str:
    """Says how long the slowest heal took, and what came last."""
    if figure.advice:
        return f"{describe_answers(figure.time)} ({figure.advice})"
    notes = "; ".join(filter(None, ["quiet replicas" if figure.is_quiet else "", figure.note]))
    return describe_time(figure.time) + (f" ({notes})" if notes else "")
