"""Writes the database of a campaign for tests of the web pages, without running a job."""

from __future__ import annotations

from contextlib import closing
from datetime import timedelta
from pathlib import Path

import msgspec
from many_runs import BEGAN

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result

CLEAN = (Settings(workload="cart"), Settings(workload="register", world="docker"))
PLANTED = (Settings(planted_bug="no-dots"), Settings(planted_bug="hint-pop-first"))


class Told(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a job, for example a failure with its fingerprints."""

    verdict: Valid
    message: str = ""
    fingerprints: tuple[str, ...] = ()
    folder: str | None = None
    again: str | None = None
    error: str = ""
    attempts: int = 1


def add_campaign(
    folder: Path,
    *,
    seeds: int = 5,
    told: dict[tuple[str, int], Told] | None = None,
    revision: str | None = "0123456789ab",
    finished: bool = True,
    settings: tuple[Settings, ...] = (*CLEAN, *PLANTED),
) -> int:
    """Adds a campaign that runs each of the `settings` with this many seeds.

    All runs are valid, except that seed 2 finds each planted bug. `told` sets other outcomes for some runs. Its keys
    are (workload or planted bug, seed).
    """
    folder.mkdir(parents=True, exist_ok=True)
    with closing(Outcomes(folder / DATABASE)) as outcomes:
        last = outcomes.last()
        number = last.id + 1 if last else 1
        began = BEGAN + timedelta(days=number)
        jobs = [Job(msgspec.structs.replace(s, seed=seed)) for s in settings for seed in range(1, seeds + 1)]
        begun = outcomes.begin(f"{began:%Y-%m-%dT%H:%M:%SZ}", revision, len(jobs))
        for job in jobs if finished else jobs[: len(jobs) // 2]:
            s = job.settings
            assert s.seed is not None
            plain = Told(verdict=Valid.INVALID if s.planted_bug and s.seed == 2 else Valid.VALID)
            t = (told or {}).get((s.planted_bug or s.workload, s.seed), plain)
            answer = Result(
                verdict=t.verdict,
                message=t.message or f"{t.verdict}, as expected",
                fingerprints=t.fingerprints,
                seconds=s.seed / 10,
                path=t.folder,
                error=t.error,
                again=t.again,
            )
            outcomes.record(begun, FinishedJob(job, answer, t.attempts, events=1_000 * s.seed))
        if finished:
            outcomes.finish(begun, f"{began + timedelta(minutes=10):%Y-%m-%dT%H:%M:%SZ}")
        return begun.id
