"""Judges a history: finds its obligations, runs the checkers that prove them, and lets `decide` give the verdict.

`sunder run`, `sunder check` and all other commands get their verdicts from `judge`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from copy import copy
from functools import partial
from typing import NamedTuple

import msgspec

from sunder.checkers import registry, running
from sunder.checkers.figures.counts import NOTHING_MEASURED, Figures
from sunder.checkers.figures.measure import measure
from sunder.checkers.health import deviations, gaps, overload
from sunder.checkers.obligations import (
    HARNESS,
    PROGRESS,
    MayExplain,
    checker_of,
    decide,
    obligations,
)
from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.verdict import Anomaly, Checker, OverBudget, Valid, Verdict
from sunder.harness.common.errors import NoProgress, refuse_unknown
from sunder.harness.judging.result import Judgement
from sunder.history.history import History
from sunder.history.op import FAILURE, NEMESIS, Header
from sunder.machine.disk.sabotage import SABOTAGE, explain_sabotage

NOT_CHOSEN = "--checkers leaves it out"

_OF_MACHINE = re.compile(r"[\w.]*(?:Problem|NotReady|NoImage|NoEngine|Unreachable|RemoteBroken): (.+)")
"""Exceptions with these names mean problems with the machine or the settings, not with sunder."""


class HarnessError(msgspec.Struct, frozen=True):
    """An error of sunder during a run. The last line of `text` says what happened."""

    text: str
    spoils: bool = True
    """Whether the error may have caused anomalies, for example because it ended the run early."""
    since: int = 0
    """The index of the first event that it may have affected."""


class Judged(NamedTuple):
    """The verdict on a history, and the events that the report needs."""

    decision: Judgement
    history: History


def judge(
    history: History,
    chosen: Sequence[str] | None = None,
    *,
    waived: Sequence[str] = (),
    error: HarnessError | None = None,
    around: running.Around = nullcontext,
    witnesses: bool = True,
) -> Judgement:
    """Judges a history by the obligations in its header, and measures its figures. Raises UsageError if a name is unknown.

    `chosen` are the checkers that the user names, as in `with_checkers`. `waived` are further obligations that the user
    waives. `error` is an error of sunder, which the history may lack.
    """
    history = with_header(
        history, prepare_header(history.header, chosen, waived, is_run=bool(history.phases))
    )
    verdicts = running.check_all(history, select_needed_checkers(history), around=around, witnesses=witnesses)

    def measure_in_time(checks: Sequence[Verdict]) -> Figures:
        with suppress(OverBudget), around("figures"):
            return measure(history, checks)
        return NOTHING_MEASURED

    return conclude(history, verdicts, error, measure_in_time)


def prepare_header(
    header: Header, chosen: Sequence[str] | None = None, waived: Sequence[str] = (), *, is_run: bool = True
) -> Header:
    """Returns the header with the obligations that count. The arguments are those of `judge`."""
    # A history that a user wrote may list no obligations. The header of a run is not trusted either, because
    # obligations may have been removed from it.
    if is_run or not header.obligations:
        header = with_obligations(header, is_run=is_run)
    return with_waivers(with_checkers(header, chosen or ()), waived)


def conclude(
    history: History,
    verdicts: Sequence[Verdict],
    error: HarnessError | None = None,
    measure: Callable[[Sequence[Verdict]], Figures] = lambda checks: NOTHING_MEASURED,
) -> Judgement:
    """Returns the decision that follows from the verdicts of the checkers, the figures, and the errors of sunder.

    `measure` gets the verdicts, once it is known which of them count.
    """
    header = history.header
    causes = [*list_harness_errors(history)]
    broken = [harness_error(each.text) for each in [*filter(None, [error]), *causes][:1]]
    if error is not None:  # if the history does not record this error, it came after the last event
        causes.append(msgspec.structs.replace(error, since=len(history) * ("safety" in history.phases)))
    first = min((each for each in causes if each.spoils), key=lambda each: each.since, default=None)
    doubt = first and _doubt_later_events(history, first)
    doubts = [*deviations.list_doubts(history), *gaps.list_doubts(history), *overload.list_doubts(history)]
    decide_by = partial(
        decide, header.obligations, [*broken, *verdicts], header.waived, failure=doubt, doubts=doubts
    )
    figures = measure(decide_by().checks)
    decision = decide_by(figures=figures)
    if sabotage := explain_sabotage(header.config.get(SABOTAGE)):
        decision = msgspec.structs.replace(decision, message=f"{decision.message.rstrip('.')}. {sabotage}.")
    return Judgement.of(decision, figures)


def _doubt_later_events(history: History, error: HarnessError) -> MayExplain:
    """Returns a function that says whether an error of sunder may have caused an anomaly.

    It may have, unless the anomaly's witness was complete before the error. Outages are a special case, because a
    witness cannot show answers that never came. So the error may also explain an outage if clients continued after the
    error, or if a test machine broke, which sunder notices late.
    """

    def may_explain(anomaly: Anomaly) -> bool:
        if not anomaly.proof or max(anomaly.proof) >= error.since:
            return True
        if find_checker(anomaly.checker).needs_recovery and (
            _OF_MACHINE.match(error.text) or any(op.index >= error.since for op in history.client[-1:])
        ):
            return True
        return any(op.type != "info" and op.end >= error.since for op in history.at(anomaly.proof))

    return may_explain


def with_header(history: History, header: Header) -> History:
    found = copy(history)
    found.header = header
    return found


def with_obligations(header: Header, *, is_run: bool = True) -> Header:
    """Adds the obligations of a test to its header."""
    from sunder.workloads import WORKLOADS

    # Without its plugin, the workload is unknown, and only the header says which of the guarantees apply.
    is_listed = header.obligations and header.workload not in WORKLOADS
    found = obligations(header, [] if is_listed else _select_suitable_checkers(header), is_run=is_run)
    return msgspec.structs.replace(header, obligations=tuple(dict.fromkeys([*header.obligations, *found])))


def with_checkers(header: Header, chosen: Sequence[str]) -> Header:
    """Makes the checkers that the user names count, even if the database does not guarantee what they judge.

    Waives the other guarantees about data. The obligations that every run has remain, such as those of nodes and faults.
    """
    must_exist(chosen)
    if not chosen:
        return header
    undeclared = [name for name in chosen if not header.guarantees.get(name)]
    # Some guarantees need parameters that only the user knows, such as a limit.
    more = {name: True for name in undeclared if not registry.explain_malformed(name, True)}
    named = [each for name in chosen for each in CHECKERS[name].list_obligations(header)]
    left_out = [
        name
        for name in header.obligations
        if (own := checker_of(name)) not in chosen and find_checker(own).subject != "run"
    ]
    kept = {name: why for name, why in header.waived.items() if name not in (*chosen, *named)}
    return msgspec.structs.replace(
        header,
        guarantees=header.guarantees | more,
        obligations=tuple(dict.fromkeys([*named, *header.obligations])),
        waived=dict.fromkeys(left_out, NOT_CHOSEN) | kept,
        checkers=tuple(chosen),
    )


def with_waivers(header: Header, names: Sequence[str]) -> Header:
    """Waives obligations for the user. Raises UsageError if no obligation can have one of the names."""
    must_be_obligations(names)
    return msgspec.structs.replace(header, waived=dict.fromkeys(names, "--waive names it") | header.waived)


def must_exist(checkers: Iterable[str]) -> None:
    """Raises UsageError if one of the names is not a checker."""
    for name in checkers:
        if name not in CHECKERS:
            raise refuse_unknown("checker", name, CHECKERS)


def must_be_obligations(names: Iterable[str]) -> None:
    """Raises UsageError for a name that no obligation can have.

    Accepts names that this run lacks, because other runs of a campaign may have them.
    """
    known = [kind for name, checker in CHECKERS.items() for kind in checker.kinds or (name,)]
    for name in names:
        if name.partition(":")[0] not in known:
            raise refuse_unknown("obligation", name, known)


def _select_suitable_checkers(header: Header) -> list[str]:
    """Returns the checkers that suit the workload and the database. Some of them may only measure."""
    from sunder.workloads import WORKLOADS
    from sunder.workloads.pass_through import PassThrough

    workload = WORKLOADS.get(header.workload)
    if workload is None:
        listed = [
            name for name, each in CHECKERS.items() if each.guarantee is not None or name in header.guarantees
        ]
    elif header.has_quorums:
        listed = [*workload.checkers]
    else:  # other databases declare guarantees only for this workload, so all of them count
        declared = (name for name in header.guarantees if find_checker(name).guarantee is not None)
        listed = [
            *workload.checkers,
            *(name for name in declared if name not in registry.also_read(workload.checkers)),
        ]

    def suits(checker: type[Checker]) -> bool:
        if (
            checker.name in header.guarantees
            or checker.guarantee is None
            or isinstance(workload, PassThrough)
        ):
            return True
        # The measurements of data assume the rules of the built-in store, such as that a put may add a sibling.
        return not checker.only_if_guaranteed and (header.has_quorums or checker.subject == "run")

    return [name for name in dict.fromkeys(listed) if suits(find_checker(name))]


def select_needed_checkers(history: History) -> list[str]:
    """Returns the checkers to run: those that prove the obligations, and those that only measure."""
    header = history.header
    proving = [checker_of(name) for name in header.obligations if header.waived.get(name) != NOT_CHOSEN]
    measuring = [*header.checkers] or [
        *_select_suitable_checkers(header),
        *(name for name, checker in CHECKERS.items() if checker.notices(history)),
    ]
    return [name for name in dict.fromkeys([*measuring, *proving]) if name in CHECKERS]


def list_harness_errors(history: History) -> Iterator[HarnessError]:
    """Yields the errors of sunder that the history records."""
    for event in history.harness_events:
        if event.process == NEMESIS and event.f == FAILURE:
            since = event.index if event.meta.get("timely") else 0
            yield HarnessError(event.error or "no reason was recorded", event.value is not False, since)
    # In a large history, look for errors only in the operations that inject faults, to save time.
    few = history.large or not history.mentions("harness_error")
    for op in history.harness_operations if few else history.operations:
        if op.complete and op.complete.meta.get("harness_error"):
            yield HarnessError(op.complete.error or f"{op.f} could not be injected", since=op.index)


def harness_error(text: str) -> Verdict:
    """Returns the verdict for a failure of the harness. The last line of `text` says what happened.

    >>> harness_error("NotReady: n1 does not answer.").reason, harness_error("Traceback\\nKeyError: 1").reason
    ('n1 does not answer.', 'the harness failed: KeyError: 1')
    """
    last = text.strip().rpartition("\n")[2]
    if last.startswith(f"{NoProgress.__name__}: "):
        return Verdict(checker=PROGRESS, valid=Valid.UNKNOWN, reason=last.partition(": ")[2])
    problem = _OF_MACHINE.match(last) or re.match("UsageError: (.+)", last)
    return Verdict(
        checker=HARNESS,
        valid=Valid.HARNESS_ERROR,
        reason=problem[1] if problem else f"the harness failed: {last}",
        evidence={"traceback": text},
    )
