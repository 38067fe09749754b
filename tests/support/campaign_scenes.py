"""Builds the logs of campaigns in memory."""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from failures import make_failure
from msgspec.structs import replace

from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import AnyRecord, Outcome, SmallRun, Started, Trace
from sunder.harness.campaign.triage import Summary, triage
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.conditions import Conditions

LOST = make_failure("dynamo", "lost_writes", "vanished")
STALE = make_failure("dynamo", "linearizability", "stale-read")
DIVERGED = make_failure("dynamo", "convergence", "diverged")
PANIC = make_failure("dynamo", "logs", "panic", "main")
MUTED = Note(muted=True)


def day(number: int) -> datetime:
    return datetime(2027, 1, number, tzinfo=UTC)


def having(*faults: str, **more: Any) -> Conditions:
    return Conditions(faults=faults, **more)


def job(
    verdict: Valid | None, run: str = "", *failures: Failure, log: Sequence[str] = (), **more: Any
) -> Outcome:
    fields: Any = {"configuration": "a", "settings": Settings(), "lines": {each: each for each in log}} | more
    return Outcome(verdict=verdict, run=run, failures=tuple((each, each.kind) for each in failures), **fields)


def green(**more: Any) -> Outcome:
    return job(Valid.VALID, **more)


def timed(*times: float | Time) -> dict[str, Any]:
    """Returns the fields of a job with these heals. A number is the time by which the replicas agreed."""
    rounds = tuple(each if isinstance(each, Time) else Time(TimeOutcome.AGREED, upper=each) for each in times)
    return {"rounds": rounds, "convergence": max(rounds, key=lambda each: each.rank)}


def never(seconds: float) -> Time:
    return Time(TimeOutcome.NEVER, seconds)


def red(run: str, *failures: Failure, **more: Any) -> Outcome:
    return job(Valid.INVALID, run, *(failures or [LOST]), **more)


def small(run: str, needs: Conditions | None, failure: Failure = LOST, **more: Any) -> SmallRun:
    return SmallRun(job=run, run=f"small-{run}", failure=failure, needs=needs, **more)


def trace(run: str, **more: Any) -> Trace:
    return Trace(job=run, failure=LOST, **more)


def summarize(
    *campaigns: Sequence[AnyRecord],
    notes: dict[str, Note] | None = None,
    reports: bool = False,
    **started: Any,
) -> Summary:
    """Campaign N starts on day N. Each job gets a seed of its own. With `reports`, each campaign ends with its report."""
    started.setdefault("configurations", {"a": Settings()})
    log: list[AnyRecord] = []
    for number, records in enumerate(campaigns, 1):
        for seed, each in enumerate((Started(name="a", at=day(number), first_seed=1, **started), *records)):
            own = {"settings": replace(each.settings, seed=seed)} if isinstance(each, Outcome) else {}
            log.append(replace(each, campaign=number, **own))
        if reports and number < len(campaigns):
            log.append(triage(Path("runs"), log, notes or {}, day(number)).report)
    return triage(Path("runs"), log, notes or {}, day(len(campaigns)))
