"""Saves the attempts that show another failure than the one that is being shrunk or repeated, so that it is not lost.

They are saved in a folder within the original run, where a campaign finds them.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import list_failures
from sunder.harness.judging.result import Result
from sunder.harness.results.recording import Recording, create_folder

FOLDER = "attempts"


@dataclass
class OtherFailures:
    """Saves the first run with each symptom that is not `known`, within the folder `run`."""

    run: Path
    known: set[str]

    def is_new(self, result: Result, settings: Settings) -> bool:
        return not _list_symptoms(result, settings) <= self.known

    def keep(self, result: Result, settings: Settings) -> str:
        """Saves a run if it is new. Returns its folder as `save_attempt` does, or ""."""
        if not self.is_new(result, settings):
            return ""
        self.known |= _list_symptoms(result, settings)
        return save_attempt(result, settings, self.run)


def _list_symptoms(result: Result, settings: Settings) -> set[str]:
    checks = result.checks if result.verdict is Valid.INVALID else ()
    return {each.symptom for each in list_failures(settings.system, checks)}


def save_attempt(result: Result, settings: Settings, run: Path) -> str:
    """Saves an attempt within the folder of a run, so that `runs/latest` stays. Returns where, or "" if it cannot."""
    with suppress(UsageError):
        folder = create_folder(run / FOLDER, settings.title, result.seed, datetime.now(UTC), latest=False)
        repeats = "replay" if result.repeated else ""
        recording = Recording.begin(replace(settings, seed=result.seed), repeats=repeats, folder=folder)
        recording.save_all(result)
        return os.path.relpath(recording.folder, run)
    return ""


def list_attempts(run: Path, since: datetime) -> Iterator[Path]:
    """Yields the folders of the attempts that were saved within a run since this time, the oldest first."""
    for results in sorted(run.glob(f"{FOLDER}/*/*/{run_files.RESULTS}")):
        with suppress(OSError):
            if results.stat().st_mtime >= since.timestamp():
                yield results.parent
