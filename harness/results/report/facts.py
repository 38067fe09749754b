"""The facts about a run beside its verdict and its witness. The console, the report and the pytest plugin share them."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from textwrap import shorten
from typing import Any

from sunder.checkers.health.errors import OPEN
from sunder.checkers.health.excuses import list_excused
from sunder.checkers.obligations import Status
from sunder.checkers.verdict import Valid, readable
from sunder.harness.judging import run_files
from sunder.harness.judging.file_system import describe_file_system
from sunder.harness.judging.result import Result
from sunder.harness.judging.summary import Fact, group_obligations, list_limits, list_scope, select_facts
from sunder.harness.results.figures import PARTIAL, describe_figures, describe_lag
from sunder.harness.results.report import agreement, costs
from sunder.history import capture, plural
from sunder.history.controls import list_controls
from sunder.history.durations import duration_seconds
from sunder.history.history import History, Malformed, Operation, TooLarge
from sunder.history.op import OWN_SYSTEMS, SETTLE, SHARED_PROCESS

ERROR_MAX, CLUES_MAX = 100, 2

DATA = "data"
"""The label of the three figures."""


def list_main(result: Result) -> list[Fact]:
    """Returns the few facts that every reader needs, the most important first."""
    said = "; ".join(f"{name}: {value}" for name, value in describe_figures(result.figures).items())
    data = DATA, f"{said}; these figures are {PARTIAL}" if said and result.history.is_stopped else said
    if result.verdict is Valid.INVALID:
        return select_facts([data, *(("clue", text) for text in list_clues(result))])
    limits = list_limits(result, result.history)
    return select_facts([data, *limits] if result.verdict is Valid.VALID else [*limits, data])


def list_clues(result: Result) -> list[str]:
    """Returns the clues to the worst anomaly, the most telling first."""
    if not (result.anomalies and result.history.harness_events):
        return []
    from sunder.harness.explain import decisive
    from sunder.harness.explain.run.run_data import RunData

    folder, (worst, *others) = result.folder, result.anomalies
    events, polls = (
        capture.read(folder / each) if folder else () for each in (run_files.CAPTURE, run_files.CHANGES)
    )
    try:
        _, finding = decisive.examine(
            RunData(result.history, result.anomalies), worst, others, events, polls, ()
        )
        return [*finding.clues][:CLUES_MAX]
    except Malformed:  # the verdict reports that
        return []


def list_details(result: Result) -> list[Fact]:
    """Returns all other facts."""
    history, checks = result.history, result.checks
    availability = next((v.evidence for v in checks if v.checker == "availability"), dict[str, Any]())
    excused = (f"{each.excuse} ({checker}: {each.count:,})" for checker, each in list_excused(checks))
    cost, time = costs.read_costs(checks), result.figures.convergence
    return select_facts(
        [
            *_count_kinds(result),
            *(() if result.verdict is Valid.VALID else list_scope(result, history)),
            *(("waived", text) for text in group_obligations(result, Status.WAIVED)),
            ("load", _describe_load(history, availability.get("sent"))),
            ("controls", _describe_controls(history)),
            ("errors", _describe_errors(availability)),
            ("excused", ", ".join(excused)),
            ("disk", describe_file_system(history, result.verdict)),
            ("outage", costs.in_words(cost) if cost else ""),
            ("agreed", agreement.in_words(time) if time else ""),
            ("lag", describe_lag(result.figures)),
        ]
    )


def _count_kinds(result: Result) -> Iterator[Fact]:
    kinds = [(v.checker, each, count) for v in result.checks if v.fails for each, count in v.by_kind()]
    if sum(count for _, _, count in kinds) > 1:
        for checker, each, count in kinds:
            example = "" if each is result.anomalies[0] else f": {each.message}"
            yield "anomaly", f"{count:,} x {checker}/{each.kind}{example}"


def _describe_controls(history: History) -> str:
    """Says which sensors have passed a positive control before the load."""
    with suppress(Malformed, TooLarge):
        if passed := list_controls(history):
            return f"passed for {', '.join(passed)}"
    if history.header.system in OWN_SYSTEMS:
        return "none in this run; for built-in databases, tests with planted bugs show that sunder detects failures"
    return "none; the verdict trusts that the history shows what happened"


def _describe_errors(evidence: dict[str, Any]) -> str:
    """Says how many operations failed, and names the most frequent errors. Returns "" if none failed."""
    if not (sums := Counter[str](evidence.get("failed"))):
        return ""
    errors = Counter[str]()
    for each in evidence["errors"]:
        errors[shorten(readable(each["error"]), ERROR_MAX, placeholder=" ...")] += each["count"]
    frequent = "; ".join(f"{error} ({count:,})" for error, count in errors.most_common(2))
    return f"{plural.count(sums.total(), 'operation')} failed, {sums[OPEN]:,} of them unexplained; most often: {frequent}"


def _describe_load(history: History, sent: object) -> str:
    rate = history.header.config.get("rate")
    try:
        seconds = duration_seconds(str(history.header.config.get("time")))
    except ValueError:
        return ""
    planned = (
        f"{_number(rate)} planned"
        if isinstance(rate, int | float)
        else ("without pauses" if rate == "max" else "")
    )
    if not (isinstance(sent, int) and planned and seconds and "heal" in history.phases):
        return ""
    if history.header.config.get("dense") and any(op.f == SETTLE for op in history.nemesis):
        return f"{plural.count(sent, 'operation')} sent, in bursts around the faults"
    if settles := [op for op in history.nemesis if op.f == SETTLE and op.complete is not None]:
        # Rounds make a run longer. Its clients rest between them, unless it is a soak.
        rested_ns = sum(op.end_ns - op.invoke.time for op in settles if not _has_clients(history, op))
        seconds = max(0.001, (history.event(history.phases["heal"]).time - rested_ns) / 1e9)
    limits = (f"; one core, because {op.value}" for op in history.select_observations(SHARED_PROCESS)[:1])
    return f"{_number(sent / seconds)} operations sent per second ({planned}{''.join(limits)})"


def _has_clients(history: History, step: Operation) -> bool:
    return any(
        isinstance(e.process, int) and e.type == "invoke" for e in history.between(step.index, step.end)
    )


def _number(rate: float) -> str:
    return f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
