"""The self-test: repeats a few jobs that have passed, with a bug that sunder plants, to see whether the test notices it.

The `Outcome` of such a job never reaches the log or the planner. `SelfTest.keep` turns it into a `Sabotaged` record, which
only this file and catches.py read. So it cannot become an entry, a figure or a verdict.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly, Valid
from sunder.harness.campaign.catches import list_sabotaged, loses_power
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.coverage import FAULT, POWER, explain_unreached_data
from sunder.harness.campaign.entries import list_jobs
from sunder.harness.campaign.job import Job, name_run
from sunder.harness.campaign.log import Log, NotWritten
from sunder.harness.campaign.records import Effect, Outcome, Sabotaged, SelfTestPlan
from sunder.harness.common.errors import UsageError
from sunder.harness.common.own_code import TOP
from sunder.harness.config import configuration
from sunder.harness.config.objects import make_test, world_settings
from sunder.harness.config.registry import DATABASES, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.live_judging import is_long
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce.executor import STOPPED, Build, NoAnswer
from sunder.harness.results import run_folder
from sunder.harness.results.recording import create_folder, discard_folder
from sunder.history.history import History, Malformed
from sunder.history.journal import read_journal
from sunder.history.values import as_mapping
from sunder.machine.disk.sabotage import EARLY_SYNCS, SABOTAGE, SABOTAGES, UNDONE_SYNCS
from sunder.timeline.episodes import timeline_of
from sunder.timeline.steps import seen_after
from sunder.workloads.registers import UNORDERED

SHARE, JOBS_MAX = 1 / 20, 5
"""The default share of the time of all jobs, and the most jobs for each sabotage."""

FOLDER = "self-test"

PLANTED = {
    "dynamo": ("lww-wall-clock", "ack-before-fsync", "hint-pop-first", "merkle-keys-only"),
    "txdb": ("retry-without-reading", "commit-without-majority"),
}
"""The planted bugs that serve as sabotages for the built-in databases in the simulator.

The one that is easiest to notice comes first. Each breaks a different mechanism.
"""

PLANTING_SECONDS = 3.0
"""About how long it takes to restart a worker with a planted bug, and afterwards to restart it without."""


class SabotagedJob(Job, frozen=True, kw_only=True):
    """A job whose settings have a sabotage or a planted bug."""

    def __str__(self) -> str:
        return f"self-test: {super().__str__()}"

    def choose_build(self, usual: Build) -> Build:
        return replace(usual, planted_bug=self.settings.planted_bug)


def make_plan(plan: Plan) -> SelfTestPlan:
    """Decides which sabotages each system gets.

    A pull request gets none unless the user sets `self_test`, because it needs its time for its verdict.
    """
    share = plan.file.self_test if plan.file.self_test is not None else 0 if plan.base else SHARE
    found = SelfTestPlan(share=share)
    for system in dict.fromkeys(each.system for each in plan.configurations if share and not plan.planted):
        own = [each for each in plan.configurations if each.system == system]
        in_lockstep = [each for each in own if _can_sabotage(each)]
        if system in PLANTED and any(find_world(each.world).simulated for each in own):
            if bugs := tuple(filter(_can_plant, PLANTED[system])):
                found.sabotages[system] = bugs
        elif reason := list_refused_faults(DATABASES[system]).get(POWER):
            found.excluded[system] = reason
        elif not in_lockstep:
            found.skipped[system] = "it needs short jobs in lockstep"
        elif not any(map(_guarantees_durability, in_lockstep)):
            found.skipped[system] = "the database guarantees no durability"
        else:
            found.sabotages[system] = (*SABOTAGES,)
    return found


class SelfTest:
    """Chooses the sabotaged jobs of the last campaign in a log, and appends their records."""

    def __init__(self, plan: Plan, own: SelfTestPlan, log: Log) -> None:
        self._plan, self._log, self._configurations = own, log, plan.labelled
        self._awaited = {*self._configurations}
        self._seconds = defaultdict[str, float](float)
        self._passed = defaultdict[str, list[Outcome]](list)
        self._records = {each.key: each for each in list_sabotaged(log.select(Sabotaged))}
        self._running = dict[str, tuple[Sabotaged, float]]()
        """The record and the start of each running job, by its folder."""
        for each in list_jobs(log.select(Outcome)):
            if each.verdict and each.configuration in self._configurations:
                self.add(each)

    def narrow(self, plan: Plan) -> None:
        """Stops waiting for jobs of the configurations that this plan has dropped."""
        self._awaited &= plan.labelled.keys()

    def add(self, job: Outcome) -> None:
        """Learns from an ordinary job that has ended."""
        self._awaited.discard(job.configuration)
        s, system = job.settings, job.settings.system
        self._seconds[system] += job.seconds
        if job.verdict is Valid.VALID and (names := self._plan.sabotages.get(system)):
            if names[0] in SABOTAGES:
                fits = loses_power(job) and _can_sabotage(s) and _guarantees_durability(s)
            else:
                fits = find_world(s.world).simulated
            if fits:
                self._passed[system].append(job)

    def choose(self, full: Collection[str]) -> SabotagedJob | None:
        """Begins a sabotaged job if its share of the time allows one. Each configuration must first have had a job."""
        for system in () if self._awaited else self._passed:
            if (record := self._choose_for(system)) and record.settings.world not in full:
                folder = create_folder(
                    self._log.folder, FOLDER, record.settings.seed or 0, datetime.now(UTC), latest=False
                )
                self._log.append(record := replace(record, run=name_run(str(folder))))
                self._records[record.key], self._running[str(folder)] = record, (record, time.monotonic())
                asked = self._configurations[record.configuration]
                return SabotagedJob(settings=record.settings, asked=asked, folder=str(folder))
        return None

    def keep(self, job: SabotagedJob, answer: Outcome | NoAnswer) -> None:
        """Appends the result of a sabotaged job. If the job was stopped before it had a verdict, it may be chosen again."""
        begun, began = self._running.pop(job.folder)
        record = replace(_judge(begun, job, answer), seconds=time.monotonic() - began)
        self._log.append(record)
        self._records[record.key] = record
        if record.verdict is None:
            del self._records[record.key]

    def _choose_for(self, system: str) -> Sabotaged | None:
        """Returns the next sabotaged job of a system, or None if there is none or its share of the time is used up.

        Until one job has noticed a sabotage, the sabotages run in order, the easiest to notice first. After that they
        take turns.
        """
        names, share = self._plan.sabotages[system], self._plan.share
        own = [each for each in self._records.values() if each.settings.system == system]
        jobs, spent = Counter(each.sabotage for each in own), sum(each.seconds for each in own)
        is_noticed = any(each.symptoms for each in own)
        for name in sorted(names, key=jobs.__getitem__) if is_noticed else names:
            used = {each.key[1:] for each in own if each.sabotage == name}
            unused = (each for each in self._passed[system] if each.key[1:] not in used)
            if jobs[name] < JOBS_MAX and (best := _find_best(name, unused)):
                seconds = best.seconds + (0 if name in SABOTAGES else PLANTING_SECONDS)
                if (spent + seconds) * (1 - share) > self._seconds[system] * share:
                    return None
                changed = {SABOTAGE if name in SABOTAGES else "planted_bug": name}
                settings = configuration.override(best.settings, changed)
                return Sabotaged(
                    sabotage=name, configuration=best.configuration, settings=settings, seconds=seconds
                )
        return None


def judge_begun_jobs(log: Log) -> None:
    """Judges the sabotaged jobs that were running when a command was stopped or killed."""
    for begun in {each.key: each for each in log.select(Sabotaged)}.values():
        if not begun.has_ended:
            job = SabotagedJob(settings=begun.settings, folder=str(log.folder / begun.run))
            with suppress(NotWritten):
                log.append(_judge(begun, job, STOPPED))


def _find_best(name: str, passed: Iterable[Outcome]) -> Outcome | None:
    """Returns the passed job that is likeliest to show a sabotage.

    Picking the best job is fair, because a campaign finds a bug if any one of its jobs does.
    """
    if name in SABOTAGES:
        return max(passed, key=lambda job: _count_power_losses(job) / (1 + job.seconds), default=None)
    usual = configuration.defaults(PLANTED_BUGS[name].preset, None)

    def compare(job: Outcome) -> tuple[int, bool]:
        # Each option that the seed has changed may turn off the mechanism that has the bug.
        likeness = len({*usual["nemesis"]} & {*job.settings.nemesis}) - len(job.settings.options)
        return likeness, job.settings.workload == usual["workload"]

    return max(passed, key=compare, default=None)


def _count_power_losses(job: Outcome) -> int:
    return job.coverage.get(FAULT, {}).get(POWER, 0)


def _judge(begun: Sabotaged, job: SabotagedJob, answer: Outcome | NoAnswer) -> Sabotaged:
    outcome, folder = job.judge(answer), Path(job.folder)
    if outcome.verdict is None or not outcome.run:
        with suppress(OSError):
            discard_folder(folder)
    effect, earlier = _read_effect(folder) if begun.sabotage in SABOTAGES else (None, set[str]())
    is_suspect = outcome.verdict is Valid.INVALID and (effect is None or effect.undone)
    symptoms = {failure.symptom for failure, _ in outcome.failures if is_suspect} - earlier
    return replace(
        begun,
        has_ended=True,
        verdict=outcome.verdict,
        message=outcome.message,
        run=outcome.run if outcome.verdict else "",
        effect=effect,
        symptoms=tuple(sorted(symptoms)),
    )


def _read_effect(folder: Path) -> tuple[Effect, set[str]]:
    """Returns what the power losses of a run have done, and the symptoms that were proved before one undid a sync."""
    try:
        saved, history = run_folder.read_run(folder), read_journal(folder / run_files.HISTORY)
    except UsageError, OSError, Malformed:  # the job has not begun, or has ended in an error
        return Effect(), set()
    disks = {op.index: [*map(as_mapping, seen_after(op).values())] for op in timeline_of(history).causes}
    losses = {index: own for index, own in disks.items() if any(EARLY_SYNCS in each for each in own)}
    undone = {index: n for index, own in losses.items() if (n := sum(bool(d.get(UNDONE_SYNCS)) for d in own))}
    effect = Effect(
        power_losses=len(losses),
        has_syncs=any(each.get(EARLY_SYNCS) for own in losses.values() for each in own),
        undone=len(undone),
        nodes_max=max(undone.values(), default=0),
        unreached=explain_unreached_data(history),
    )
    return effect, {
        Failure.of(saved.settings.system, anomaly).symptom
        for anomaly in (saved.result.anomalies if saved.result and undone else ())
        if _is_proved_before(min(undone), anomaly, history)
    }


def _is_proved_before(index: int, anomaly: Anomaly, history: History) -> bool:
    """Whether the whole witness was complete before the event at `index`.

    Completions count too, because an operation may begin before that event and get its wrong answer afterwards.
    """
    ends = (op.complete.index if op.complete else index for op in history.at(anomaly.proof))
    return max((*anomaly.proof, *ends), default=index) < index


def _can_sabotage(s: Settings) -> bool:
    """Whether the world can sabotage syncs, and the run is not a long one, whose history may not fit into memory."""
    return SABOTAGE in world_settings(find_world(s.world)) and not is_long(make_test(s))


def _can_plant(bug: str) -> bool:
    """Whether the patch of a planted bug still applies.

    A change to the store may have removed the text that it replaces.
    """
    try:
        apply.patch_sources(PLANTED_BUGS[bug], TOP)
    except apply.DoesNotApply, OSError:
        return False
    return True


def _guarantees_durability(s: Settings) -> bool:
    """Whether acknowledged writes must survive. Registers that only guarantee convergence may lose any write."""
    test = make_test(s)
    return Checks.of(test.database).guarantees_by_checker(test.workload).get("lost_writes") != UNORDERED
