"""The facts about a run beside its verdict and its witness. The console, the report and `str(result)` share them.

An invalid run says nothing about open obligations, because its failure may have kept it from testing them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from textwrap import shorten
from typing import Any

from sunder.checkers.health.errors import OPEN
from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.health.gaps import describe_gaps
from sunder.checkers.obligations import Status
from sunder.checkers.verdict import Valid, Verdict, readable
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.judging import run_files
from sunder.harness.judging.file_system import describe_file_system
from sunder.harness.judging.result import Result
from sunder.harness.results import tally
from sunder.harness.results.report import agreement, costs
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why.clues import Clues
from sunder.harness.results.wording import duration, names
from sunder.history import capture
from sunder.history.controls import list_controls
from sunder.history.durations import duration_seconds
from sunder.history.history import History, Malformed, Operation, TooLarge
from sunder.history.op import OWN_SYSTEMS, SETTLE, SHARED_PROCESS

ERROR_MAX, CLUES_MAX = 100, 2

Fact = tuple[str, str]
"""A short label, and a text."""


def list_main(result: Result) -> list[Fact]:
    """Returns the few facts that every reader needs, the most important first."""
    data = "data", "; ".join(f"{name}: {value}" for name, value in measure_data(result).items())
    if result.verdict is Valid.INVALID:
        return _select([data, *(("clue", text) for text in list_clues(result))])
    if result.verdict is Valid.VALID:
        return _select([data, *_list_scope(result)])
    return _select(_list_open(result))


def describe_witness(result: Result) -> list[str]:
    """Returns the lines that prove the worst anomaly. Does not repeat the message of the result."""
    worst = next((each for each in result.anomalies if each.witness), None)
    if worst is None:
        return []
    head = [] if worst.message in result.message else [worst.message]
    return [*head, *witness_lines(worst, result.history, proof=False)]


def list_clues(result: Result) -> list[str]:
    """Returns the clues to the worst anomaly, the most telling first."""
    if not (result.anomalies and result.history.harness_events):
        return []
    events = capture.read(result.folder / run_files.CAPTURE) if result.folder else ()
    try:
        clues = Clues(RunData(result.history, result.anomalies[:1]), result.anomalies[0], events)
    except Malformed:  # the verdict reports that
        return []
    return [*clues.scene.facts, *clues.describe_faults()][:CLUES_MAX]


def list_details(result: Result) -> list[Fact]:
    """Returns all other facts."""
    history, checks = result.history, result.checks
    cost, time = costs.read_costs(checks), tally.read_agreement(checks)
    return _select(
        [
            *_count_kinds(result),
            *(() if result.verdict is Valid.VALID else _list_scope(result)),
            *(("waived", text) for text in _group_obligations(result, Status.WAIVED)),
            ("load", _describe_load(history, checks)),
            ("controls", _describe_controls(history)),
            ("errors", _describe_errors(checks)),
            ("disk", describe_file_system(history, result.verdict)),
            ("down", costs.in_words(cost) if cost else ""),
            ("agreed", agreement.in_words(time) if time else ""),
        ]
    )


def _select(listed: Iterable[Fact]) -> list[Fact]:
    return [(label, text) for label, text in listed if text]


def measure_data(result: Result) -> dict[str, str]:
    """Returns the lost writes, the unresolved siblings and the convergence time of a store with quorums, if known."""
    if not result.history.header.has_quorums:
        return {}
    counted, found = (
        tally.make_tally(v for v in result.checks if v.valid is not Valid.UNKNOWN),
        dict[str, str](),
    )
    if "acknowledged writes" in counted:
        found["lost writes"] = f"{counted.get('lost writes', 0):,} of {counted['acknowledged writes']:,}"
    if "unresolved siblings" in counted:
        found["unresolved siblings"] = f"{counted['unresolved siblings']:,}"
    if time := tally.read_agreement(result.checks):
        never = f"not within {duration(time.watched_seconds * 1e9)}"
        found["convergence"] = never if time.seconds is None else f"within {duration(time.seconds * 1e9)}"
    elif any(v.fails for v in result.checks if v.checker == "convergence"):
        found["convergence"] = "broken"
    return found


def _list_open(result: Result) -> Iterator[Fact]:
    """Yields what a run has not proved. The gaps of lockstep may explain errors, and nodes that do not serve."""
    unclear = [
        each.text
        for each in result.obligations
        if each.status is Status.OPEN and each.name.startswith(("errors", "node:"))
    ]
    if unclear and (gaps := describe_gaps(result.history)) and not any(gaps in each for each in unclear):
        yield "gaps", f"{gaps}. If the database needs that, use --world docker"
    yield from (("open", text) for text in _group_obligations(result, Status.OPEN))


def _group_obligations(result: Result, status: Status) -> list[str]:
    """Describes the obligations with this status. Leaves out the reason that the verdict gives."""
    alike: dict[str, list[str]] = {}
    for each in result.obligations:
        if each.status is status and each.text not in result.message:
            alike.setdefault(each.text, []).append(each.name)
    return [f"{', '.join(own)}: {text}" for text, own in alike.items()]


def _count_kinds(result: Result) -> Iterator[Fact]:
    kinds = [(v.checker, each, count) for v in result.checks if v.fails for each, count in v.by_kind()]
    if sum(count for _, _, count in kinds) > 1:
        for checker, each, count in kinds:
            example = "" if each.message in result.message else f": {each.message}"
            yield "anomaly", f"{count:,} x {checker}/{each.kind}{example}"


def _list_scope(result: Result) -> Iterator[Fact]:
    """Yields how much the run has tested, and what its verdict leaves out."""
    checks = result.checks
    if (bug := result.history.header.config.get("planted_bug")) and result.verdict is not Valid.INVALID:
        yield "planted", f"the bug {bug} was not found by this run"
    if result.obligations and result.history.phases:
        met = sum(each.status is Status.MET for each in result.obligations)
        with suppress(Malformed):
            yield (
                "tested",
                f"{met} of {len(result.obligations)} obligations met{_count_faults(result.history)}",
            )
    said = " ".join(each.text for each in result.obligations)
    seen = [v for v in checks if v.anomalies and not v.judged and v.anomalies[0].message not in said]
    unjudged = [*(v.not_judged for v in checks), *(f"{v.checker} (not guaranteed): {v.reason}" for v in seen)]
    yield "unjudged", "; ".join(filter(None, unjudged))
    for verdict in checks:
        yield "found", str(verdict.evidence.get("summary") or "")
        if verdict.checker in ("properties", "logs"):
            yield "never", "; ".join(names(verdict.evidence.get("never")))


def _describe_controls(history: History) -> str:
    """Says which sensors have passed a positive control before the load."""
    with suppress(Malformed, TooLarge):
        if passed := list_controls(history):
            return f"passed for {', '.join(passed)}"
    if history.header.system in OWN_SYSTEMS:
        return "none in this run; for the built-in databases, planted bugs prove the sensors"
    return "none; the verdict trusts that the history shows what happened"


def _describe_errors(verdicts: Sequence[Verdict]) -> str:
    """Says how many operations failed, and names the most frequent errors. Returns "" if none failed."""
    evidence = next((v.evidence for v in verdicts if v.checker == "availability"), dict[str, Any]())
    if not (sums := Counter[str](evidence.get("failed"))):
        return ""
    errors = Counter[str]()
    for each in evidence["errors"]:
        errors[shorten(readable(each["error"]), ERROR_MAX, placeholder=" ...")] += each["count"]
    frequent = "; ".join(f"{error} ({count:,})" for error, count in errors.most_common(2))
    return f"{sums.total():,} operations failed, {sums[OPEN]:,} of them unexplained; most often: {frequent}"


def _count_faults(history: History) -> str:
    asked = [op for op in history.nemesis if op.parent is None and not op.invoke.meta.get("heal")]
    planned = len(asked) + len(faults_not_injected(history))
    rounds = sum(op.f == SETTLE for op in history.nemesis)
    injected = f"; {sum(op.type == 'ok' for op in asked)} of {planned} planned faults injected"
    return f"{injected}{f' in {rounds:,} settled rounds' if rounds > 1 else ''}" if planned else ""


def _describe_load(history: History, verdicts: Sequence[Verdict]) -> str:
    sent = next((v.evidence.get("sent") for v in verdicts if v.checker == "availability"), None)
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
        return f"{sent:,} operations sent, in bursts around the faults"
    if settles := [op for op in history.nemesis if op.f == SETTLE and op.complete is not None]:
        # Rounds make a run longer. Its clients rest between them, unless it is a soak.
        rested_ns = sum(op.end_ns - op.invoke.time for op in settles if not _has_clients(history, op))
        seconds = max(0.001, (history.event(history.phases["heal"]).time - rested_ns) / 1e9)
    limits = (f"; one core, because {op.value}" for op in history.select_observations(SHARED_PROCESS)[:1])
    return f"{_number(sent / seconds)} operations a second sent during the load ({planned}{''.join(limits)})"


def _has_clients(history: History, step: Operation) -> bool:
    return any(
        isinstance(e.process, int) and e.type == "invoke" for e in history.between(step.index, step.end)
    )


def _number(rate: float) -> str:
    return f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
