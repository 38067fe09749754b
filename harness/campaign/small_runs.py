"""Shrinks the failures of a campaign's jobs to small runs. Each small run gets a folder of its own inside the folder
of the job.

The small run contains only the operations and faults that the bug needs.
"""

from __future__ import annotations

import gc
import hashlib
import re
import time
from collections import Counter
from math import inf
from pathlib import Path

from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import failure_names, run_files
from sunder.harness.judging.result import Failure
from sunder.harness.reproduce import emitting, inputs, smallest
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results import environment, run_folder, wording
from sunder.harness.results.recording import Recording
from sunder.nemeses.fault import tag_of
from sunder.nemeses.schedule import Schedule

EXAMPLES_MAX = 2
"""A worker shrinks at most this many failures with the same fingerprint, each from a different configuration."""

JOB_SECONDS = 20.0
"""The time limit for shrinking all failures of a job in the simulator."""

NODES_SECONDS = 300.0
"""The time limit for shrinking all failures of a job on real nodes, where each attempt takes seconds."""

TEST = "test_bug.py"
NAME_MAX = 100

EVENTS = "shrunk_to"
"""The key in a small run's environment.json for its operations and faults in words, such as `3 puts, 1 partition`."""


def kinds(schedule: Schedule) -> Counter[str]:
    """Counts the operations and faults in a schedule, by name."""
    return Counter([*(op.f for op in schedule.ops), *(tag_of(each.fault) for each in schedule.faults)])


def folder_of(job: Path, fingerprint: str) -> Path:
    """Returns the folder for the small run that shows one failure of a job."""
    # A plugin's checker may use any text as the kind of an anomaly, so replace characters that are unsafe in paths.
    usual = fingerprint.replace("/", "-")
    name = re.sub(r"[^\w.-]+", "-", usual, flags=re.ASCII).strip(".-")[:NAME_MAX]
    if name != usual:
        name += f"-{hashlib.sha256(fingerprint.encode()).hexdigest()[:8]}"
    return job / name


def showing(job: Path) -> dict[str, Path]:
    """Returns the small run of each failure in a job's run folder, by fingerprint.

    If a failure has no small run of its own, returns another small run that also shows it.
    """
    found: dict[str, Path] = {}
    for test in sorted(job.glob(f"*/{TEST}")):
        try:
            saved = run_folder.read_run(test.parent).result
        except UsageError:
            continue  # a damaged file must not prevent the summary of the night
        for fingerprint in saved.fingerprints if saved else ():
            own = folder_of(job, fingerprint)
            found[fingerprint] = own if (own / TEST).is_file() else test.parent
    return found


def is_unshrunk(job: Path) -> bool:
    """Returns whether the run folder of a job exists and contains no small run."""
    return run_files.find_history(job).is_file() and not any(job.glob(f"*/{TEST}"))


def is_small(run: Path) -> bool:
    """Returns whether this run folder contains a small run instead of a complete one."""
    return (run / TEST).is_file()


class Shrinker:
    """Shrinks the failures that a worker process finds."""

    def __init__(self) -> None:
        self._examples: Counter[str] = Counter()
        self._shrunk: set[tuple[str, str]] = set()

    def shrink(self, job: Path, settings: Settings, seconds: float | None = None) -> None:
        """Shrinks each kind of failure in a job's run folder, unless there are enough examples of it.

        `settings` are the settings of the job, with its hosts and paths. `seconds` shortens the time limit.
        """
        # Turn garbage collection on again. Workers turn it off for single runs, but shrinking makes many runs.
        gc.enable()
        source = inputs.read(job)
        until = time.monotonic() + min(limit_seconds(settings), inf if seconds is None else seconds)
        for signature, failure in source.signatures().items():
            fingerprint = failure_names.fingerprint(settings.system, *signature)
            example = (settings.title, fingerprint)
            if example in self._shrunk or self._examples[fingerprint] >= EXAMPLES_MAX:
                continue
            if time.monotonic() > until:
                return
            shown = _shrink(source, settings, failure, folder_of(job, fingerprint), until)
            self._examples[fingerprint] += 1
            # One small run often shows several failures, so do not shrink them again in this configuration. In other
            # configurations, they may have another cause.
            self._shrunk |= {(settings.title, each) for each in (fingerprint, *shown)}


def limit_seconds(settings: Settings) -> float:
    """Returns the time limit for shrinking all failures of a job."""
    return JOB_SECONDS if find_world(settings.world).simulated else NODES_SECONDS


def _shrink(
    source: Input, settings: Settings, wanted: Failure, folder: Path, until: float
) -> tuple[str, ...]:
    """Writes the small run and its regression test. Returns the fingerprints of all failures that the small run shows.

    Writes nothing if the failure does not appear again.
    """
    own = configuration.own_settings(settings)
    settings, shrunk = smallest.shrink(source, own, [wanted], until - time.monotonic())
    if shrunk.result is None:
        return ()
    folder.mkdir()
    events = ", ".join(wording.count(n, kind) for kind, n in kinds(shrunk.schedule).items())
    around = {**environment.describe(), "shrunk_from": source.name, EVENTS: events}
    recording = Recording(folder, settings, around, is_replay=True)
    recording.save_all(shrunk.result)
    if recording.problems:
        raise OSError(recording.problems[0])
    emitting.write_test(source, settings, shrunk, folder / TEST)
    return shrunk.result.fingerprints
