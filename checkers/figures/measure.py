"""Adds up the accounts of a history to its `Figures`."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sized
from contextlib import suppress
from typing import Any, TypeVar

from msgspec.structs import replace

from sunder.checkers.figures.account import accounts_of
from sunder.checkers.figures.convergence import Agreement, doubt, read_agreement, refute
from sunder.checkers.figures.counts import Fate, Figures, ReadCounts, SiblingCounts, WriteCounts, add_counts
from sunder.checkers.figures.elements import list_element_fates
from sunder.checkers.figures.plain import plain_accounts_of
from sunder.checkers.health.digests import read_catchups
from sunder.checkers.health.restore import timelines
from sunder.checkers.registers.overwrites import WRITES, get_found_value, is_plain
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History, Malformed, TooLarge, Undecidable, get_guarantee_options
from sunder.timeline.operations import get_written_value

T = TypeVar("T")

DIVERGED = ("diverged", "digests-differ", "other-position")
"""The kinds of anomaly which show that replicas still differed when their time was over."""

Verdicts = Mapping[str, Verdict]
"""The verdicts on a history, by checker. They say which figures apply to it."""


def measure(history: History, verdicts: Iterable[Verdict]) -> Figures:
    """Returns the figures of a history on which the checkers have given these verdicts."""
    by_checker = {each.checker: each for each in verdicts}
    return replace(
        measure_convergence(history, by_checker),
        writes=count_writes(history, by_checker),
        siblings=count_siblings(history, by_checker),
        reads=count_reads(by_checker),
        hints_max=_unless_undecidable(lambda: _count_hints(history)),
    )


def count_writes(history: History, verdicts: Verdicts) -> WriteCounts | None:
    """Counts the fates of the acknowledged writes. Returns None unless the keys are registers, sets or carts."""
    return _unless_undecidable(lambda: _count_writes(_select_timeline(history), verdicts))


def count_siblings(history: History, verdicts: Verdicts) -> SiblingCounts | None:
    """Counts the siblings in all answers. Returns None if the database keeps none."""
    if "siblings" not in verdicts:
        return None
    accounts = _unless_undecidable(lambda: accounts_of(_select_timeline(history)))
    return add_counts(each.siblings.counts for each in (accounts or {}).values())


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
        time = doubt(time, reason)
    return Figures(convergence=time, diverged=diverged is not None, members=members or {})


def _find_doubt(time: Agreement, verdicts: Verdicts) -> str:
    """Says why the measurements of the convergence time prove nothing, or returns ""."""
    if any(verdicts[name].fails for name in ("crashes", "availability") if name in verdicts):
        return "a node had failed, and may be missing from the comparison" if time.seconds is not None else ""
    proving = ("convergence", "digests") if time.source == "digests" else ("convergence",)
    relied = (verdicts[name] for name in proving if name in verdicts)
    return next((each.reason for each in relied if each.valid is Valid.UNKNOWN), "")


def _unless_undecidable(compute: Callable[[], T]) -> T | None:
    with suppress(Undecidable, Malformed, TooLarge, MemoryError):  # the checkers report why
        return compute()
    return None


def _select_timeline(history: History) -> History:
    """Returns the history without the writes that a restored backup has undone."""
    return timelines(history)[-1]


def _count_writes(history: History, verdicts: Verdicts) -> WriteCounts | None:
    # Other tools' histories may be huge, and then only compiled code reads them. Their verdicts count the losses.
    is_run = bool(history.phases)
    has_elements = is_run and not verdicts.keys().isdisjoint(("set_full", "cart"))
    elements = history.by_key("add") if has_elements else {}
    fates: Iterable[Fate] | None = None
    if "lost_writes" in verdicts:
        fates = _list_fates(history, elements)
    elif is_run and "linearizability" in verdicts and _is_register(history):
        fates = _list_linearizable_fates(history, verdicts["linearizability"], elements)
    of_elements = WriteCounts.of(list_element_fates(history), are_elements=True) if has_elements else None
    return add_counts([None if fates is None else WriteCounts.of(fates), of_elements])


def _is_register(history: History) -> bool:
    has_model = get_guarantee_options(history, "linearizability").get("model")
    return not has_model and any(history.select(*WRITES))


def _list_fates(history: History, skipped: Collection[Any]) -> Iterator[Fate]:
    accounts = plain_accounts_of(history) if history.once(is_plain) else accounts_of(history)
    return (fate for key, each in accounts.items() if key not in skipped for _, fate in each.list_fates())


def _list_linearizable_fates(history: History, verdict: Verdict, skipped: Collection[Any]) -> Iterator[Fate]:
    """Yields the fates in linearizable registers. Each read judges the writes before it, and not only the last view.

    So if the registers are not linearizable, a write that was overwritten later may have been lost before.
    """
    if verdict.valid is Valid.VALID:
        yield from _list_proved_fates(history, skipped)
        return
    proofs = (history.at(each.proof) for each in verdict.anomalies if each.is_loss)
    lost = {max((op.index for op in ops if op.f in WRITES and op.type == "ok"), default=-1) for ops in proofs}
    for key, account in plain_accounts_of(history).items():
        for write, fate in () if key in skipped else account.list_fates():
            if write.index in lost:
                yield Fate.LOST
            else:
                yield fate if fate in (Fate.KEPT, Fate.LOST) else Fate.NOT_JUDGED


def _list_proved_fates(history: History, skipped: Collection[Any]) -> Iterator[Fate]:
    """Yields the fates in registers that are proved to be linearizable. None is lost, so they need no accounts."""
    for key, ops in history.by_key("get", *WRITES).items():
        answered = [] if key in skipped else [op for op in ops if op.type == "ok"]
        last = next((op for op in reversed(answered) if op.f == "get"), None)
        for write in (op for op in answered if op.f != "get"):
            if last is None or write.end > last.index:
                yield Fate.NOT_JUDGED
            elif get_written_value(write) == get_found_value(last):
                yield Fate.KEPT
            else:
                yield Fate.REPLACED if last.value else Fate.DELETED
