"""Finds the small run that shrinking has made of a saved run, and the anomaly that it stands for."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, Same
from sunder.harness.results import run_folder
from sunder.harness.results.run_folder import SavedRun

ORIGINAL = "original"
"""In the environment of a small run, this entry has the `identify` of the run that was shrunk."""


def identify(seed: int | None, environment: Mapping[str, Any]) -> str:
    """Returns a name for a run that stays when its folder moves."""
    return f"{environment.get('started')} {seed} {environment.get('trace', '')}".rstrip()


def find(run: SavedRun, failure: Failure) -> SavedRun | None:
    """Returns the latest small run of a failure, which may have been shrunk again.

    A campaign puts it into the run's folder, and `sunder shrink` next to the other runs.
    """
    folder, small = run.folder.resolve(), None
    places = [*folder.glob("*/"), *folder.parent.parent.glob("*-small/*/")]
    candidates = list[SavedRun]()
    for each in places:
        with suppress(UsageError, OSError):
            if not each.is_symlink() and (each / run_files.RESULTS).is_file():
                candidates.append(run_folder.read_run(each))
    names = {identify(run.settings.seed, run.environment)}
    for each in sorted(candidates, key=lambda each: str(each.environment.get("started"))):
        own = read_failure(each.environment)
        if str(each.environment.get(ORIGINAL)) in names and own and own.matches(failure, Same.SYMPTOM):
            small = each
            names.add(identify(each.settings.seed, each.environment))
    return small


def choose_anomaly(environment: Mapping[str, Any], found: Sequence[Anomaly]) -> int:
    """Returns the place of the first anomaly with the failure that a run stands for, or 0."""
    shown = failure.select(found) if (failure := read_failure(environment)) else []
    return found.index(shown[0]) if shown else 0


def read_failure(environment: Mapping[str, Any]) -> Failure | None:
    """Returns the failure that a run stands for, if a campaign or shrinking has chosen one."""
    return msgspec.convert(environment.get(run_folder.FAILURE), Failure | None)
