"""Shrinks the failures of a campaign's jobs to small runs. Each small run gets a folder of its own inside the folder
of the job.

The small run contains only the faults, settings and operations that the bug needs.
"""

from __future__ import annotations

import hashlib
import re
import shutil
from collections import Counter, defaultdict
from collections.abc import Container, Iterable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

import msgspec

from sunder.harness.campaign.jobs import Job
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import WORLDS, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import failure_names, run_files
from sunder.harness.reproduce import emitting, inputs, shrinking
from sunder.harness.reproduce.conditions import Conditions, find_conditions
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.repetition import count_copies
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.results import environment, run_folder, wording
from sunder.harness.results.recording import Recording
from sunder.history import limits
from sunder.history.history import Malformed
from sunder.history.old_words import translate_names
from sunder.nemeses.fault import tag_of
from sunder.nemeses.schedule import Schedule, load_schedule

EXAMPLES_MAX = 4
"""A failure is not shrunk if its run has all that this many shrunk failures of its kind have needed."""

MUTED_EXAMPLES_MAX = 20
"""The same limit for the symptom of a muted bug, where a wrong match would hide a new bug."""

TINY_EVENTS = 20
"""A run with at most this many operations and faults hardly shows two bugs by chance."""

ATTEMPTS_MAX, SECONDS_MAX = 60, 600.0
"""Shrinking one failure may take as long as this many short runs, but at most this time."""

SECOND_TURN = 3
"""If that was too short and the budget allows it, shrinking goes on later, for this many times as long."""

OPERATIONS_SHARE = 1 / 3
"""The share of the time for removing single operations, after the needs of the failure are known."""

CONDITIONS = "conditions.json"
"""The file with the conditions of a failed job. A small run has it only if all its conditions are known to be needed."""

CONDITIONS_BYTES_MAX = 20_000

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
    found, readable = dict[str, Path](), set[Path]()
    for test in sorted(job.glob(f"*/{TEST}")):
        try:
            saved = run_folder.read_run(test.parent).result
        except UsageError:
            continue  # a damaged file must not prevent the summary of the campaign
        readable.add(test.parent)
        for fingerprint in saved.fingerprints if saved else ():
            own = folder_of(job, fingerprint)
            found[fingerprint] = own if (own / TEST).is_file() else test.parent
    with suppress(UsageError):  # a small run may show another kind of loss than its job
        whole = run_folder.read_run(job).result
        found |= {
            f: run for f in (whole.fingerprints if whole else ()) if (run := folder_of(job, f)) in readable
        }
    return found


def read_conditions(run: Path) -> Conditions | None:
    """Returns what `write_conditions` has written. Returns None if the file is missing or damaged."""
    try:
        with limits.regular(run / CONDITIONS) as file:
            return msgspec.json.decode(
                translate_names(file.read(CONDITIONS_BYTES_MAX).decode()), type=Conditions
            )
    except (OSError, ValueError, RecursionError, Malformed):
        return None


def write_conditions(run: Path, settings: Settings, schedule: Schedule) -> None:
    run_folder.write_file(run / CONDITIONS, run_folder.as_json(find_conditions(settings, schedule)))


def count_events(run: Path) -> float:
    """Returns the number of operations and faults in one copy of a small run, or infinity if it is damaged."""
    try:
        schedule = load_schedule(run / run_files.SCHEDULE)
    except Malformed:
        return inf
    return len(schedule.events) // count_copies(schedule)


def list_related(run: Path) -> list[str]:
    """Returns the fingerprints of a tiny run, which probably have one cause. Leaves out alarms: each names its own bug."""
    with suppress(UsageError):
        if count_events(run) <= TINY_EVENTS and (result := run_folder.read_run(run).result) is not None:
            return [each for each in result.fingerprints if not failure_names.is_alarm(each)]
    return []


def is_small(run: Path) -> bool:
    """Returns whether this run folder contains a small run instead of a complete one."""
    return (run / TEST).is_file()


class Task(NamedTuple):
    """One kind of failure in the run folder of a job."""

    job: Job
    folder: Path
    fingerprint: str
    conditions: Conditions
    is_muted: bool
    is_begun: bool = False
    """Whether shrinking has run out of time before it found out what the failure needs."""


class Backlog:
    """The failures that wait to be shrunk. Those that most probably show a new bug come first."""

    def __init__(self) -> None:
        self._waiting: list[Task] = []
        self._taken: defaultdict[str, dict[Path, Conditions]] = defaultdict(dict)
        """For each fingerprint, what the failure of each job needs, as far as this is known."""

    def add(self, job: Job, folder: Path, fingerprints: Iterable[str], muted: Container[str] = ()) -> None:
        """Takes the failures of a job. `muted` has the symptoms of muted bugs."""
        for fingerprint in fingerprints:
            is_muted = failure_names.name_symptom(fingerprint) in muted and not failure_names.is_alarm(
                fingerprint
            )
            task = Task(job, folder, fingerprint, read_conditions(folder) or Conditions(), is_muted)
            if read_conditions(folder_of(folder, fingerprint)):
                self.finish(task)
            else:
                self._waiting.append(task)

    def take(self, worlds: Container[str] = WORLDS) -> Task | None:
        """Removes the next failure that can be shrunk in one of these worlds, and returns it."""
        self._waiting = [
            each
            for each in self._waiting
            if (each.is_begun or each.folder not in self._taken[each.fingerprint])
            and self._count_examples(each) < (MUTED_EXAMPLES_MAX if each.is_muted else EXAMPLES_MAX)
        ]
        possible = (each for each in self._waiting if each.job.settings.world in worlds)
        if task := min(possible, key=self._rank, default=None):
            self._waiting.remove(task)
            self._taken[task.fingerprint][task.folder] = task.conditions
        return task

    def finish(self, task: Task) -> None:
        """Notes what a failure has turned out to need."""
        run = folder_of(task.folder, task.fingerprint)
        needs, had = read_conditions(run), task.conditions
        if needs is not None:
            # If a milder fault was enough, the example is one for the fault that the job had.
            faults = needs.faults if {*needs.faults} <= {*had.faults} else had.faults
            related = () if failure_names.is_alarm(task.fingerprint) else list_related(run)
            for each in (task.fingerprint, *related):
                self._taken[each][task.folder] = msgspec.structs.replace(needs, faults=faults)
        elif is_small(run) and not task.is_begun:
            self._waiting.append(task._replace(is_begun=True))

    def count_unexplained(self) -> int:
        """Returns how many different failures wait that no shrunk one explains."""
        new = (each for each in self._waiting if not self._count_examples(each))
        return len(
            {(each.fingerprint, each.conditions.faults, *each.conditions.options.items()) for each in new}
        )

    def _count_examples(self, task: Task) -> int:
        had = task.conditions
        taken = [needs for job, needs in self._taken[task.fingerprint].items() if job != task.folder]
        if failure_names.is_alarm(task.fingerprint):  # it names its own bug
            return len(taken)
        return sum(had.satisfy(needs) and {*needs.faults} <= {*had.faults} for needs in taken)

    def _rank(self, task: Task) -> tuple[object, ...]:
        examples = self._count_examples(task)
        return (
            examples > 0,
            task.is_begun,
            not task.is_muted,
            examples,
            find_world(task.job.settings.world).attempt_seconds,
            len(self._taken[task.fingerprint]),
            failure_names.severity(task.fingerprint),
            len(task.conditions.words),  # each costs attempts
        )


def limit_seconds(settings: Settings) -> float:
    """Returns the time limit for shrinking one failure."""
    return min(ATTEMPTS_MAX * find_world(settings.world).attempt_seconds, SECONDS_MAX)


class Order(msgspec.Struct, frozen=True):
    """Tells a worker which failure to shrink, and for how long."""

    folder: str
    fingerprint: str
    seconds: float
    operations_seconds: float
    is_hurried: bool = False


def shrink(order: Order, settings: Settings) -> None:
    """Writes the small run of a failure, and its regression test. Writes nothing if the failure does not appear again.

    `settings` are those of the job, with its hosts and paths. An interrupt is raised again, after the run is written.
    """
    job, own = Path(order.folder), configuration.own_settings(settings)
    folder = folder_of(job, order.fingerprint)
    if order.is_hurried and is_small(folder):
        return  # a new run would lose the attempts that the search for commits has saved
    sources = [inputs.read(job)]
    if is_small(folder):  # continue where an earlier command ran out of time
        with suppress(UsageError):
            sources.insert(0, inputs.read(folder))
    for source in sources:
        for signature, failure in source.signatures().items():
            if failure_names.fingerprint(settings.system, *signature) == order.fingerprint:
                small, shrunk = shrinking.shrink(
                    source,
                    own,
                    [failure],
                    order.seconds,
                    None,
                    order.operations_seconds,
                    is_hurried=order.is_hurried,
                )
                _save(sources[-1], small, shrunk, folder)
                if shrunk.interrupted:
                    raise KeyboardInterrupt
                return


def _save(source: Input, settings: Settings, shrunk: Shrunk, folder: Path) -> None:
    if shrunk.result is None:
        return
    shutil.rmtree(folder, ignore_errors=True)  # an earlier command may have run out of time
    folder.mkdir()
    events = ", ".join(wording.count(n, kind) for kind, n in kinds(shrunk.schedule).items())
    if shrunk.copies > 1:
        events += f", repeated {shrunk.copies} times"
    around = {**environment.describe(settings.system), "shrunk_from": source.name, EVENTS: events}
    recording = Recording(
        folder, msgspec.structs.replace(settings, seed=shrunk.result.seed), around, is_replay=True
    )
    recording.save_all(shrunk.result)
    if recording.problems:
        raise OSError(recording.problems[0])
    emitting.write_test(source, settings, shrunk, folder / TEST)
    if shrunk.knows_needs:
        write_conditions(folder, settings, shrunk.schedule)
