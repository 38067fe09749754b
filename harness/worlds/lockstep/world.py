"""`sunder.Lockstep`: the nodes and the clients run one thread at a time, in simulated time."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from sunder.checkers.registry import find_checker
from sunder.harness.common.options import option
from sunder.harness.common.own_processes import count_fitting
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import Diagnosis, Pacing
from sunder.harness.judging.live import LiveJudge
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.containers.world import ContainerWorld, Docker
from sunder.history.history import History
from sunder.lockstep import SCHEDULING, TRACE, InspectionHook, find_cache
from sunder.machine.disk.sabotage import SABOTAGES
from sunder.nemeses.fault import Settle
from sunder.nemeses.schedule import Schedule, reseeded

MEMORY_MB = 2_000
"""What a run may need."""


@dataclass(frozen=True, kw_only=True)
class Lockstep(ContainerWorld):
    """Runs any database in simulated time, and repeats a run byte for byte (`sunder docs lockstep`)."""

    name = "lockstep"
    where = "in lockstep"
    deterministic = True
    scheduling = SCHEDULING
    sets_date = True
    attempt_seconds = 10
    about_repeats = ""
    about_times = "all times are simulated, and computing takes none"
    confirmed_in = "docker"
    compares_with = "first-difference"
    has_debugger = True
    records_functions = True
    sees_calls = True
    pins_choices = True
    measures = ()
    pacing = Pacing(stretch_max=1, readers_max=1, records_timing=True)

    preempt: int = option(
        "stop a thread between two instructions after one of N system calls; by default, the seed decides",
        0,
        metavar="N",
        has_flag=False,
    )
    sabotage: str = option(
        "break the syncs of the nodes on purpose, as a campaign's self-test does",
        "",
        *SABOTAGES,
        has_flag=False,
    )

    def problems(self, test: Test) -> Iterator[str]:
        if test.limits.by_resource():
            yield "computing takes no time in lockstep, so limits on latency and resources say nothing there: use --world docker"
        if self.preempt < 0:
            yield f"preempt cannot be {self.preempt}: choose 1 or more"
        yield from super().problems(test)

    def upgrade_problem(self, database: Database, version: str) -> str:
        if self.uses_images(database):
            return "lockstep cannot change the image of a node: use --world docker for this upgrade"
        return super().upgrade_problem(database, version)

    def record(
        self,
        test: Test,
        folder: Path | None,
        progress: Callable[[Progress], None] | None,
        judge: LiveJudge | None,
        here: Callable[[], Recorded],
    ) -> Recorded:
        from sunder.harness.worlds.lockstep import outside

        return outside.record(self, test, folder, progress, judge, self.find_hook())

    def find_hook(self) -> InspectionHook | None:
        return None

    @classmethod
    def pace(cls, schedule: Schedule, history: History | None) -> Schedule:
        fits = schedule.pins or schedule.fails_fast or all(each.lookahead for each in schedule.faults)
        return schedule if fits and schedule.world == cls.name else super().pace(schedule, history)

    @classmethod
    def repeat(cls, schedule: Schedule, attempt: int) -> Schedule:
        return reseeded(schedule, attempt)

    def abridge(self, test: Test, checker: str) -> Test:
        # Leaving out anything but the end would change the timing of the nodes.
        schedule, kind = test.schedule, find_checker(checker)
        if schedule is None or not schedule.fails_fast:
            return test
        needs_rest = kind.subject != "run" and not kind.proves_early()
        has_rest = any(isinstance(each.fault, Settle) for each in schedule.faults)
        return test if needs_rest and not has_rest else replace(test, lean=True)

    def can_inject(self, family: str, open_world: Callable[[], RunningWorld]) -> bool:
        return True  # no fault depends on the machine

    def diagnose(self) -> Diagnosis:
        from sunder.harness.worlds.lockstep import doctor

        return doctor.examine()

    @classmethod
    def why_unavailable(cls) -> str:
        from sunder.harness.worlds.lockstep import doctor

        return doctor.explain_refusal()

    @classmethod
    def runs_max(cls) -> int:
        return count_fitting(MEMORY_MB)

    @classmethod
    def reap(cls) -> None:
        if any(find_cache().glob("image-*")):  # otherwise, lockstep has not used Docker here
            Docker.reap()

    def find_evidence(self, folder: Path) -> list[Path]:
        return [each for each in folder.glob(TRACE) if each.is_file() and not each.is_symlink()]


@dataclass(frozen=True, kw_only=True)
class InspectedLockstep(Lockstep):
    """The same world, but `sunder debug` stops it at one moment. No saved run has this world."""

    hook: InspectionHook

    def find_hook(self) -> InspectionHook:
        return self.hook
