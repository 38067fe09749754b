"""The verdict of a campaign follows from the records of its log, and from the user's notes."""

from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest
from failures import make_failure

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.campaign.triage import Summary, triage
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure

Job = dict[str, Any]

STALE = make_failure("dynamo", "linearizability", "stale-read")
GREEN: Job = {"verdict": Valid.VALID}
RED: Job = {"verdict": Valid.INVALID, "failures": ((STALE, "Stale read"),)}
UNTESTED: Job = {"verdict": Valid.UNKNOWN, "gaps": ("fault:kill",)}
UNEXPLAINED: Job = {"verdict": Valid.UNKNOWN, "failures": ((Failure("dynamo", "errors", "timeout"), ""),)}
PROOF = GREEN | {"proved": ("fault:kill",)}


def add_campaign(folder: Path, *jobs: Job, day: int = 1, notes: dict[str, Note] | None = None) -> Summary:
    with open_log(folder) as log:
        at = datetime(2027, 1, day, tzinfo=UTC)
        started = Started(name="a", at=at, first_seed=1, configurations={"a": Settings()}, planned=1)
        log.append(started, begins_campaign=True)
        for seed, job in enumerate(jobs):
            log.append(Outcome(**{"configuration": "a", "settings": Settings(seed=seed), **job}))
        return triage(folder, log.records, notes or {}, at)


@pytest.mark.parametrize(
    ("jobs", "verdict"),
    [
        ([], "unknown"),
        ([GREEN, {"verdict": None}], "valid"),
        ([GREEN, UNEXPLAINED, RED], "invalid"),
        ([GREEN] * 4 + [UNEXPLAINED], "valid"),
        ([GREEN] * 3 + [UNEXPLAINED], "unknown"),
        ([PROOF, UNTESTED], "valid"),
        ([PROOF, UNTESTED, UNTESTED], "unknown"),
        ([GREEN, UNTESTED, PROOF | {"settings": Settings(system="txdb")}], "unknown"),
        ([GREEN | {"coverage": {"fault": {"kill": 0}}}], "unknown"),
    ],
)
def test_a_campaign_is_green_only_if_its_jobs_prove_enough(
    tmp_path: Path, jobs: list[Job], verdict: str
) -> None:
    assert add_campaign(tmp_path, *jobs).verdict == verdict


def test_a_known_failure_is_red_again_after_its_last_day(tmp_path: Path) -> None:
    [entry] = add_campaign(tmp_path, GREEN, RED).entries
    notes = {entry.id: Note(known_until=date(2027, 1, 2), symptoms=(STALE.symptom,))}
    verdicts = [add_campaign(tmp_path, GREEN, RED, day=day, notes=notes).verdict for day in (2, 3)]
    assert verdicts == ["valid", "invalid"]


def test_the_log_keeps_a_line_until_a_green_job_has_shown_it(tmp_path: Path) -> None:
    jobs = (each | {"lines": {"WARN slow": "WARN slow"}} for each in (RED, RED, GREEN, RED))
    assert [bool(each.lines) for each in add_campaign(tmp_path, *jobs).jobs] == [True, True, True, False]
