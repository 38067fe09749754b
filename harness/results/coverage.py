"""Says how much a run has tested, and what its verdict leaves out. The console and the report use the same words."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from textwrap import shorten
from typing import Any

from sunder.checkers.health.errors import JUDGED, KNOWN, OPEN
from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.obligations import Obligation, Status
from sunder.checkers.verdict import Verdict, readable
from sunder.history.controls import list_controls
from sunder.history.durations import duration_seconds
from sunder.history.history import History, Malformed, Operation, TooLarge
from sunder.history.op import OWN_SYSTEMS, SETTLE, SHARED_PROCESS

ERROR_MAX = 50


def list_unproved(
    obligations: Sequence[Obligation], verdicts: Sequence[Verdict], headline: str
) -> Iterator[tuple[str, str]]:
    """Yields what is open, waived, or seen and not judged, as (word, text). Does not repeat what the headline says."""
    alike: dict[tuple[Status, str], list[str]] = {}
    for each in obligations:
        if each.status in (Status.OPEN, Status.WAIVED):
            alike.setdefault((each.status, each.text), []).append(each.name)
    for (status, text), names in sorted(
        alike.items(), key=lambda item: (item[0][0], item[0][1] not in headline)
    ):
        if text not in headline:
            yield status, f"{', '.join(names)}: {text}"
        elif others := [name for name in names if f" {name}: " not in headline]:
            yield status, f"{', '.join(others)}: for the same reason"
    said = " ".join(text for _, text in alike)
    for verdict in verdicts:
        if verdict.anomalies and not verdict.judged and verdict.anomalies[0].message not in said:
            yield "seen, not judged", f"{verdict.checker}: {verdict.reason}"
        if verdict.not_judged:
            yield "not judged", verdict.not_judged


def in_words(history: History, obligations: Sequence[Obligation], verdicts: Sequence[Verdict]) -> str:
    """Says how many obligations are met, and how much of the planned faults and load the run had.

    Returns "" for a history that sunder did not record.
    """
    if not (obligations and history.phases):
        return ""
    counts = Counter(each.status for each in obligations)
    met = f"{counts[Status.MET]} of {len(obligations)} obligations met"
    if broken := [each.name for each in obligations if each.status is Status.BROKEN]:
        met += f" (broken: {', '.join(broken)})"
    try:
        return "; ".join(filter(None, (met, _faults(history), _load(history, verdicts))))
    except Malformed:
        return met


def describe_controls(history: History) -> str:
    """Says which sensors have passed a positive control before the load."""
    with suppress(Malformed, TooLarge):
        if passed := list_controls(history):
            return f"passed for {', '.join(passed)}"
    if history.header.system in OWN_SYSTEMS:
        return "none in this run; for the built-in databases, planted bugs prove the sensors"
    return "none; the verdict trusts that the history shows what happened"


def describe_errors(verdicts: Sequence[Verdict], *, is_brief: bool) -> str:
    """Says how many operations failed, and names the most frequent errors. Returns "" if none failed."""
    evidence = next((v.evidence for v in verdicts if v.checker == "availability"), dict[str, Any]())
    if not (sums := Counter[str](evidence.get("failed"))):
        return ""
    errors = Counter[str]()
    for each in evidence["errors"]:
        error = readable(each["error"])
        errors[shorten(error, ERROR_MAX, placeholder=" ...") if is_brief else f"{each['f']}: {error}"] += (
            each["count"]
        )
    explained = sums.total() - sums[JUDGED] - sums[KNOWN] - sums[OPEN]
    known = f"{sums[KNOWN]:,} known, " if sums[KNOWN] else ""
    frequent = "; ".join(f"{error} ({count:,})" for error, count in errors.most_common(2))
    accounts = f"{sums[JUDGED]:,} refused or repeated, {explained:,} explained by faults or roles, {known}{sums[OPEN]:,} unexplained"
    return f"{accounts}; most often: {frequent}"


def _faults(history: History) -> str:
    asked = [op for op in history.nemesis if op.parent is None and not op.invoke.meta.get("heal")]
    planned = len(asked) + len(faults_not_injected(history))
    rounds = sum(op.f == SETTLE for op in history.nemesis)
    injected = f"{sum(op.type == 'ok' for op in asked)} of {planned} planned faults injected"
    return f"{injected}{f' in {rounds:,} settled rounds' if rounds > 1 else ''}" if planned else ""


def _load(history: History, verdicts: Sequence[Verdict]) -> str:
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
