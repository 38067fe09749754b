"""Shrinks the failures of jobs to small runs.

A small run has only the faults, settings and operations that the failure needs. Its folder is inside that of its job.
"""

import re
import shutil
import sys
import time
import traceback
from collections import Counter
from collections.abc import Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.entries import Entry, Run
from sunder.harness.campaign.job import name_run
from sunder.harness.campaign.records import SmallRun
from sunder.harness.campaign.triage import Summary
from sunder.harness.common import screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES, find_world
from sunder.harness.judging.failure import Failure, list_failures
from sunder.harness.judging.resource_limits import TimeIsUp, at_most
from sunder.harness.reproduce import emitting, explaining, inputs, shrinking
from sunder.harness.reproduce.conditions import find_conditions
from sunder.harness.reproduce.executor import Task
from sunder.harness.reproduce.other_failures import OtherFailures
from sunder.harness.worlds.simulator.world import Simulator, needs_real_nodes
from sunder.history.plural import count
from sunder.nemeses.fault import tag_of

TEST = "test_bug.py"

EXAMPLES_MAX, TURNS_MAX = 4, 3
"""A campaign shrinks at most EXAMPLES_MAX runs of an entry. It shrinks several because another bug may hide among them.

One run gets at most TURNS_MAX turns of shrinking to find out which faults and settings its failure needs.
"""

ATTEMPTS_MAX, SECONDS_MAX = 60, 600.0
"""A turn of shrinking may take as long as ATTEMPTS_MAX short runs, but at most SECONDS_MAX."""

SAVING_SHARE, OPERATIONS_SHARE = 0.1, 1 / 3
"""SAVING_SHARE of the remaining time is reserved for the last attempt and for writing the files.

OPERATIONS_SHARE of a turn may go to removing single operations, once the needed faults and settings are known.
"""

STACK_SECONDS = 120.0
"""The extra time that a turn gets to find the stack trace at the decisive event, if the campaign has that much left."""


class Shrink(Task, frozen=True, kw_only=True):
    """Shrinks one failure of the job in `folder`. Goes on with its small run, if an earlier turn has left one."""

    answer = SmallRun

    failure: Failure
    seconds: float
    operations_seconds: float
    total_seconds: float = 0
    """The time for shrinking, and then for the stack of the small run."""
    known: frozenset[str]
    """The symptoms that the campaign already lists. The first attempt that shows any other symptom is saved."""

    @property
    def seconds_max(self) -> float:
        return max(self.seconds, self.total_seconds) + super().seconds_max

    def __str__(self) -> str:
        return f"shrinking {self.failure.fingerprint}"

    def run(self) -> SmallRun:
        symptom = self.failure.symptom
        name = f"{re.sub(r'[^A-Za-z0-9]+', '-', symptom)[:60]}-{sha256(symptom.encode()).hexdigest()[:6]}"
        folder, nothing = Path(self.folder, name), SmallRun(job=name_run(self.folder), failure=self.failure)
        whole = inputs.read(folder.parent)
        source = inputs.read(folder) if (folder / TEST).is_file() else whole
        if not self.failure.select(source.anomalies):
            return nothing
        own, wanted, began = configuration.own_settings(self.settings), [self.failure], time.monotonic()
        others = OtherFailures(folder.parent, {*self.known})
        settings, shrunk = shrinking.shrink(
            source, own, wanted, self.seconds, None, self.operations_seconds, others
        )
        if shrunk.result is None or shrunk.wanted is None:
            return replace(nothing, is_cut=time.monotonic() - began > self.seconds / 2)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        if problems := shrinking.save(whole, settings, shrunk, folder).problems:
            raise OSError(problems[0])
        emitting.write_test(whole, settings, shrunk, folder / TEST)
        schedule, checks = shrunk.schedule, shrunk.result.checks
        kinds = Counter([*(op.f for op in schedule.ops), *(tag_of(each.fault) for each in schedule.faults)])
        seconds_left = 0 if shrunk.interrupted else began + self.total_seconds - time.monotonic()
        clue, stack = _explain(folder, own, seconds_left)
        return SmallRun(
            clue=clue,
            stack=stack,
            job=nothing.job,
            failure=shrunk.wanted,
            run=f"{nothing.job}/{name}",
            message=list_failures(settings.system, checks).get(replace(shrunk.wanted, log_lines=()), ""),
            size=len(schedule.events),
            events=", ".join(count(n, kind) for kind, n in kinds.items()),
            needs=find_conditions(settings, schedule) if shrunk.knows_conditions else None,
            passes={each.checker: not each.fails for each in checks if each.judged},
            is_cut=not shrunk.knows_conditions,
        )


def _explain(folder: Path, own: Mapping[str, Any], seconds: float) -> tuple[str, list[str]]:
    """Returns a sentence about the decisive event of a small run, and the top of the stack at that event.

    If that fails or takes too long, returns empty values, so that the small run is not lost.
    """
    try:
        if seconds > 0:
            with at_most(seconds):
                return explaining.summarize(inputs.read(folder), own)
    except KeyboardInterrupt as stop:  # a run may turn TimeIsUp into Stopped
        if not (isinstance(stop, TimeIsUp) or isinstance(stop.__context__, TimeIsUp)):
            raise
    except (UsageError, MachineProblem, OSError) as problem:
        screen.note(f"{folder} has no stack: {problem}")
    except Exception:
        screen.lines(
            f"{traceback.format_exc()}{folder} has no stack, because of this bug in sunder", sys.stderr
        )
    return "", []


def list_backlog(summary: Summary, tried: Sequence[SmallRun]) -> list[tuple[Entry, Run]]:
    """Returns the next run to shrink for each entry that needs one. Those that most probably show a new bug come first.

    `tried` has the results of this campaign so far. Skips muted symptoms, and failures that the base of a pull request
    has too.
    """
    turns = Counter((each.job, each.failure.symptom) for each in tried)
    is_cut = {(each.job, each.failure.symptom): each.is_cut for each in tried}
    backlog: list[tuple[tuple[object, ...], Entry, Run]] = []
    parts = {part.entry.id for each in summary.entries for part in each.parts}
    failures = (each for each in summary.unmerged if each.is_failure and not each.is_inherited)
    for entry in (each for each in failures if each.needs or not each.is_excused):
        runs = [run for run in _list_candidates(entry) if run.job.has_folder]
        examples = sum(run.key in turns for run in runs)
        is_explained = entry.needs is not None or any(run.small and run.small.needs for run in runs)
        begun = [
            run for run in runs if is_cut.get(run.key) and turns[run.key] < TURNS_MAX and not is_explained
        ]
        fresh = [run for run in runs if run.key not in turns and examples < EXAMPLES_MAX]
        if run := min([*begun, *fresh], key=_estimate_cost, default=None):
            backlog.append(((is_explained, entry.id in parts, examples, run.failure.severity), entry, run))
    return [(entry, run) for _, entry, run in sorted(backlog, key=lambda each: each[0])]


def _list_candidates(entry: Entry) -> Sequence[Run]:
    """Returns the runs of an entry that may be shrunk.

    For a pull request, that is only the example, which is compared with the base. An entry from an earlier campaign
    also offers only its example, if that is not shrunk yet.
    """
    if entry.last_seen.base or not entry.runs:
        run = entry.example  # it has lost its small run if that showed only another commit's bug
        is_shrunk = run.small or any(each.run != run.job.run for each in run.reverts)
        return [run] if entry.is_present and not is_shrunk else []
    return entry.runs


def estimate_attempt(run: Run) -> float:
    """Returns the seconds that the first attempt to shrink a run takes. If it can, that runs in the simulator."""
    can_simulate = not needs_real_nodes(DATABASES[run.job.settings.system])
    return min(run.job.seconds, Simulator.attempt_seconds) if can_simulate else run.job.seconds


def _estimate_cost(run: Run) -> tuple[bool, float, int]:
    """Returns a sort key by which the run that is cheapest to shrink comes first. Each fault and option costs attempts."""
    return not run.small, find_world(run.job.settings.world).attempt_seconds, len(run.job.conditions.words)


def plan_turn(
    plan: Plan, entry: Entry, run: Run, seconds_left: float, others: int, known: frozenset[str]
) -> Shrink:
    """Returns the task that shrinks a run.

    `others` is the number of runs that wait for the same worker, and some time is left for them.
    """
    left = (1 - SAVING_SHARE) * seconds_left
    usual = min(ATTEMPTS_MAX * find_world(run.job.settings.world).attempt_seconds, SECONDS_MAX)
    seconds = min(left, plan.shrink_seconds or usual)
    return Shrink(
        settings=run.job.settings,
        folder=str(plan.folder / run.job.run),
        failure=replace(run.failure, log_lines=entry.failure.log_lines),
        seconds=seconds,
        operations_seconds=OPERATIONS_SHARE * min(seconds, left / (1 + others)),
        total_seconds=min(seconds_left, seconds + STACK_SECONDS),
        known=known,
    )
