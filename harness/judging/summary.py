"""Puts a verdict into words: its witness, what the run has tested, and what it has left open."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import cast

from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.health.gaps import describe_gaps
from sunder.checkers.obligations import Decision, Status
from sunder.checkers.verdict import Valid
from sunder.checkers.witness.explanation import witness_lines
from sunder.history import plural
from sunder.history.history import History, Malformed
from sunder.history.op import SETTLE
from sunder.nemeses.schedule import read_value_limit

Fact = tuple[str, str]
"""A short label, and a text."""


def summarize(decision: Decision, history: History, facts: Iterable[Fact]) -> str:
    """Returns the message of a verdict, with its witness and these facts below it."""
    lines = (f"{label}: {text}" for label, text in facts)
    return "\n    ".join([decision.message, *describe_witness(decision, history), *lines])


def describe_witness(decision: Decision, history: History) -> list[str]:
    """Returns the lines that prove the worst anomaly. Does not repeat the message of the verdict."""
    anomalies = [each for v in decision.checks if v.fails for each in v.anomalies]
    worst = next((each for each in anomalies if each.witness), None)
    if worst is None:
        return []
    head = [] if worst is anomalies[0] else [worst.message]
    return [*head, *witness_lines(worst, history, proof=False)]


def list_limits(decision: Decision, history: History) -> list[Fact]:
    """Returns what a verdict does not prove.

    Returns nothing for an invalid verdict, whose failure may have cut the test short.
    """
    if decision.verdict is Valid.INVALID:
        return []
    describe = list_scope if decision.verdict is Valid.VALID else _list_open
    return select_facts(describe(decision, history))


def select_facts(listed: Iterable[Fact]) -> list[Fact]:
    """Leaves out the facts that have no text."""
    return [(label, text) for label, text in listed if text]


def _list_open(decision: Decision, history: History) -> Iterator[Fact]:
    """Yields the obligations that a run has not proved.

    If errors or absent nodes are among the reasons, also names the Linux features that lockstep lacked, because these
    may be the cause.
    """
    unclear = [
        each.text
        for each in decision.obligations
        if each.status is Status.OPEN and each.name.startswith(("errors", "node:"))
    ]
    if unclear and (gaps := describe_gaps(history)) and not any(gaps in each for each in unclear):
        yield "gaps", f"{gaps}. If the database needs that, use --world docker"
    yield from (("open", text) for text in group_obligations(decision, Status.OPEN))


def group_obligations(decision: Decision, status: Status) -> list[str]:
    """Describes the obligations with this status. Leaves out the reason that the verdict gives."""
    alike: dict[str, list[str]] = {}
    for each in decision.obligations:
        if each.status is status:
            alike.setdefault(each.text, []).append(each.name)
    return [f"{', '.join(own)}: {text}" for text, own in alike.items() if decision.subject not in own]


def list_scope(decision: Decision, history: History) -> Iterator[Fact]:
    """Yields how much the run has tested, and what its verdict leaves out."""
    checks = decision.checks
    if (bug := history.header.config.get("planted_bug")) and decision.verdict is not Valid.INVALID:
        yield "planted", f"the bug {bug} was not found by this run"
    if decision.obligations and history.phases:
        met = sum(each.status is Status.MET for each in decision.obligations)
        with suppress(Malformed):
            yield (
                "tested",
                f"{met} of {plural.count(len(decision.obligations), 'obligation')} met{_count_faults(history)}{_name_value_limit(history)}",
            )
    named = {each.checker for each in decision.obligations}  # their obligations quote the anomalies
    seen = [v for v in checks if v.anomalies and not v.judged and v.checker not in named]
    unjudged = [*(v.not_judged for v in checks), *(f"{v.checker} (not guaranteed): {v.reason}" for v in seen)]
    yield "unjudged", "; ".join(filter(None, unjudged))
    for verdict in checks:
        yield "found", str(verdict.evidence.get("summary") or "")
        never = verdict.evidence.get("never")
        if verdict.checker in ("properties", "logs") and isinstance(never, list | tuple):
            yield "never", "; ".join(map(str, cast("Sequence[object]", never)))


def _name_value_limit(history: History) -> str:
    bytes_max = read_value_limit(history)
    return f"; the limit for large values was {bytes_max:,} bytes" if bytes_max else ""


def _count_faults(history: History) -> str:
    steps = *history.first_crashes, *history.nemesis
    asked = [op for op in steps if op.parent is None and not op.invoke.meta.get("heal")]
    planned = len(asked) + len(faults_not_injected(history))
    rounds = sum(op.f == SETTLE for op in history.nemesis)
    injected = (
        f"; {sum(op.type == 'ok' for op in asked)} of {plural.count(planned, 'planned fault')} injected"
    )
    return f"{injected}{f' in {rounds:,} rounds' if rounds > 1 else ''}" if planned else ""
