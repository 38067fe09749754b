"""Counts the fates of all acknowledged writes, and names those that are lost or unresolved, each with its cause."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from sunder.checkers.figures.account import accounts_of
from sunder.checkers.figures.counts import CountedWrite, Fate, WriteCounts, add_counts
from sunder.checkers.figures.elements import list_element_fates
from sunder.checkers.figures.plain import plain_accounts_of
from sunder.checkers.registers.overwrites import WRITES, get_found_value, is_plain, order_of
from sunder.checkers.verdict import Valid, Verdict, is_guaranteed
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of
from sunder.timeline.operations import get_written_value

DESTROYS_COPIES = Harm.WIPED | Harm.ROLLED_BACK | Harm.DAMAGED | Harm.DISK_ERROR

OF_ELEMENTS = ("set_full", "cart")


def tally_writes(
    history: History, verdicts: Mapping[str, Verdict]
) -> tuple[WriteCounts | None, list[CountedWrite]]:
    """Returns the number of writes with each fate, and the lost ones. `verdicts` say which accounts apply."""
    # Other tools' histories may be huge, and then only compiled code reads them. Their verdicts count the losses.
    is_run = bool(history.phases)
    of_elements = [verdicts[name] for name in OF_ELEMENTS if is_run and name in verdicts]
    elements = history.by_key("add") if of_elements else {}
    fates: dict[str, list[tuple[Operation, Fate]]] = {}
    if "lost_writes" in verdicts:
        fates["lost_writes"] = [*_list_fates(history, elements)]
    elif is_run and "linearizability" in verdicts and _is_register(history):
        fates["linearizability"] = [*_list_linearizable_fates(history, verdicts["linearizability"], elements)]
    if of_elements:
        reporter = next((each for each in of_elements if each.anomalies), of_elements[0])
        fates[reporter.checker] = [*list_element_fates(history)]
    counts = add_counts(
        WriteCounts.of((fate for _, fate in own), are_elements=checker in OF_ELEMENTS)
        for checker, own in fates.items()
    )
    return counts, [
        _name_write(write, checker, _find_cause(history, checker, write))
        for checker, own in fates.items()
        for write, fate in own
        if fate is Fate.LOST
    ]


def list_unresolved(history: History) -> list[CountedWrite]:
    """Returns the puts whose values are unresolved siblings. No cause allows these."""
    return [
        _name_write(put, "siblings", "")
        for account in accounts_of(history).values()
        if account.siblings.unresolved
        for id, put in account.graph.puts.items()
        if id in account.siblings.unresolved
    ]


def _name_write(write: Operation, checker: str, cause: str) -> CountedWrite:
    value = write.invoke.value if write.f == "add" else get_written_value(write)
    return CountedWrite(
        event=write.index, f=write.f, key=write.key, value=value, checker=checker, cause=cause
    )


def _find_cause(history: History, checker: str, write: Operation) -> str:
    """Returns the cause of a loss, if the user has declared it and it was present. Otherwise, returns ""."""
    if not is_guaranteed(history, checker):
        if checker in OF_ELEMENTS and history.once(order_of).startswith("lww"):
            return "the last write wins, and drops the elements that its client had not read"
        if history.header.config.get("unrestricted") and timeline_of(history).select(DESTROYS_COPIES):
            return "unrestricted faults may have destroyed every copy"
    if checker != "lost_writes":
        return ""
    accounts = plain_accounts_of(history) if history.once(is_plain) else accounts_of(history)
    return accounts[write.key].find_cause(write)


def _is_register(history: History) -> bool:
    has_model = get_guarantee_options(history, "linearizability").get("model")
    return not has_model and any(history.select(*WRITES))


def _list_fates(history: History, skipped: Collection[Any]) -> Iterator[tuple[Operation, Fate]]:
    accounts = plain_accounts_of(history) if history.once(is_plain) else accounts_of(history)
    return (pair for key, each in accounts.items() if key not in skipped for pair in each.list_fates())


def _list_linearizable_fates(
    history: History, verdict: Verdict, skipped: Collection[Any]
) -> Iterator[tuple[Operation, Fate]]:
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
                yield write, Fate.LOST
            else:
                yield write, fate if fate in (Fate.KEPT, Fate.LOST) else Fate.NOT_JUDGED


def _list_proved_fates(history: History, skipped: Collection[Any]) -> Iterator[tuple[Operation, Fate]]:
    """Yields the fates in registers that are proved to be linearizable. None is lost, so they need no accounts."""
    for key, ops in history.by_key("get", *WRITES).items():
        answered = [] if key in skipped else [op for op in ops if op.type == "ok"]
        last = next((op for op in reversed(answered) if op.f == "get"), None)
        for write in (op for op in answered if op.f != "get"):
            if last is None or write.end > last.index:
                yield write, Fate.NOT_JUDGED
            elif get_written_value(write) == get_found_value(last):
                yield write, Fate.KEPT
            else:
                yield write, Fate.REPLACED if last.value else Fate.DELETED
