"""Creates run folders with real files, without running anything."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import Result
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_folder import read_run

BEGAN = datetime(2026, 11, 1, tzinfo=UTC)


def one(
    runs: Path,
    number: int,
    *,
    verdict: Valid = Valid.VALID,
    **said: object,
) -> Path:
    """Writes one run folder. Further arguments are its settings."""
    settings = Settings(**{"seed": number, "runs": str(runs), **said})  # pyright: ignore[reportArgumentType]  tests say what they like
    folder = runs / settings.title / f"{BEGAN + timedelta(minutes=number):%Y%m%dT%H%M%SZ}-{settings.seed}"
    folder.mkdir(parents=True)
    found = Result(verdict=verdict, message=f"{verdict}: run {number}", seed=number)
    Recording(folder, settings, {"revision": "0123456789ab", "duration_seconds": 1.5}).conclude(found)
    (folder / run_files.REPORT).write_text("<!doctype html><title>a report</title>")
    (folder / run_files.HISTORY).write_text('{"format":"sunder"}\n')
    return folder


def add_campaign(folder: Path, failures: Mapping[Path, Sequence[Failure]]) -> None:
    """Writes the log of a campaign in which these runs have shown these failures."""
    with open_log(folder) as log:
        log.append(Started(name=folder.name, at=BEGAN, first_seed=1), begins_campaign=True)
        for run, shown in failures.items():
            outcome = Outcome(
                configuration="any",
                settings=read_run(run).settings,
                verdict=Valid.INVALID,
                failures=tuple((each, each.kind) for each in shown),
                run=f"{run.parent.name}/{run.name}",
            )
            log.append(outcome)
