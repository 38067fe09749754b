"""`sunder.World`: where the nodes of a database run. A world provides time and connections, and injects faults.

A `World` is a plain description, such as `Docker(nodes=3)`. For each run, it opens a `RunningWorld` (running_world.py).
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, NamedTuple, Protocol

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option, collect_options
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.fault import Fault
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.running_world import FIXED_ADDRESSES, CountCallers, RunningWorld, Support
from sunder.harness.judging.live import LiveJudge
from sunder.harness.judging.result import Recorded
from sunder.history.controls import Controls
from sunder.history.history import History
from sunder.nemeses.pacing import loosen, order_schedule
from sunder.nemeses.schedule import Schedule, aimed_at_leader

if TYPE_CHECKING:
    from sunder.harness.core.spec.database import Database
    from sunder.harness.core.spec.test import Test


class Pacing(NamedTuple):
    """How a run deals with the time that the world itself needs. The defaults suit machines with real clocks."""

    overlaps_faults: bool = True
    """Whether a step of the nemesis may begin before the effect of the previous one has been verified."""
    keeps_gaps: bool = True
    """Whether a late fault delays the later ones. Otherwise, they keep their planned times."""
    stretch_max: float = 2.0
    """The factor by which a round may grow, so that its faults outlast a failover."""
    readers_max: int = 8
    """How many of sunder's own reads run at the same time through one node."""
    polls_nodes: bool = True
    """Whether to follow the nodes' logs and resources all the time, so that an interrupted run keeps them."""
    records_timing: bool = False
    """Whether the history has all that a schedule needs to repeat overlapping steps at their exact times."""
    judging_growth: float = 1.15
    """By what factor a history grows during a round before the run asks its judge again. The cheaper a run is, the rarer that must be."""


@dataclass(frozen=True, kw_only=True)
class World:
    """Says where the nodes run. A new world needs `name` and `open`. For real processes, derive it from `RealWorld`."""

    name: ClassVar[str] = ""
    """The name for `--world`."""
    simulated: ClassVar[bool] = False
    """Whether the nodes run inside this process, in simulated time. Then waiting and observing cost nothing."""
    deterministic: ClassVar[bool] = False
    """Whether time is simulated, and the same test always gives the same history, byte for byte."""
    scheduling: ClassVar[int] = 1
    """The version of the rules by which a seed becomes a run."""
    sets_date: ClassVar[bool] = False
    """Whether its clocks begin at `Test.date`."""
    attempt_seconds: ClassVar[float] = 20
    """About how long a short run takes on the wall clock. Campaigns derive their limits and priorities from it."""
    attempts_max: ClassVar[int] = 10
    """How often shrinking may try one candidate schedule.

    Once is enough in a world where removing an event does not change the other events.
    """
    confirmed_in: ClassVar[str] = ""
    """The world in which a failure should be reproduced to confirm it, because this world's own model may have caused it."""
    has_debugger: ClassVar[bool] = False
    """Whether `sunder debug` can stop its nodes."""
    records_functions: ClassVar[bool] = False
    """Whether a run can say which functions of the database it has reached."""
    sees_calls: ClassVar[bool] = False
    """Whether it sees each system call and message of a node. Then it can fail one call, and its running world is a `Tap`."""
    pins_choices: ClassVar[bool] = False
    """Whether it follows `Schedule.pins`."""
    compares_with: ClassVar[str] = ""
    """The sunder command that shows where two runs of one seed begin to differ, if there is one."""
    where: ClassVar[str] = "on real nodes"
    """The world in a sentence, such as "in containers"."""
    about_repeats: ClassVar[str] = "timing varies, so the outcome may differ"
    """What users must know when they repeat a run."""
    about_times: ClassVar[str] = ""
    """What users must know about the times in a history."""
    is_disposable: ClassVar[bool] = False
    """Whether sunder makes new nodes for each run. Then several runs may go on at once."""
    is_shared: ClassVar[bool] = False
    """Whether the nodes run on machines that others may use too. Regression tests never touch those."""
    pacing: ClassVar[Pacing] = Pacing()
    restarts_nodes: ClassVar[bool] = False
    """Whether the world starts killed nodes again by itself."""
    orchestrator: ClassVar[str] = ""
    """The system that manages the nodes, if there is one. Log lines with its events begin with its name in lower case and a colon."""
    options: ClassVar[Mapping[str, Option]] = {}
    """The fields that it declares with `sunder.option`. Each becomes an option of `sunder run`, which saved runs keep."""
    measures: ClassVar[tuple[str, ...]] = ()
    """What `RunningWorld.measure` can find out about a node: `memory`, `disk` and `files`."""

    nodes: int = 5
    """The number of nodes, unless the world finds them itself."""
    spares: int = 0
    """The number of further nodes that run from the start, and may join the cluster later."""

    def __init_subclass__(cls) -> None:
        cls.options = {**cls.options, **collect_options(cls)}

    def prepare(self, database: Database) -> None:
        """Builds what all runs of a database share, such as images, unless it exists. Raises MachineProblem if it cannot.

        A run builds what it lacks anyway. Commands call this first, so that no time limit includes the build.
        """

    def open(self, cluster: ClusterView, folder: Path | None) -> RunningWorld:
        """Prepares the nodes of `cluster.test` without starting them. `folder` is for their logs."""
        raise NotImplementedError

    def name_nodes(self, database: Database) -> tuple[str, ...]:
        """Returns the names of the nodes, without the spare ones."""
        return tuple(f"n{i + 1}" for i in range(self.nodes))

    def name_supporting_nodes(self, database: Database) -> tuple[str, ...]:
        """Returns the names of further nodes that get faults but no clients, such as coordinators and proxies."""
        return ()

    def name_other_services(self, database: Database) -> tuple[str, ...]:
        """Returns the names of services that get neither clients nor faults. Their exits and logs are judged too."""
        return ()

    def describe_nodes(self, database: Database) -> str:
        """Says which nodes the world has chosen, if the user may have expected others."""
        return ""

    def name_spares(self) -> tuple[str, ...]:
        return tuple(f"n{self.nodes + i + 1}" for i in range(self.spares))

    def uses_images(self, database: Database) -> bool:
        """Whether the nodes run in the database's own images, instead of on machines that sunder prepares."""
        return False

    def can_empty_disks(self, database: Database) -> bool:
        """Whether sunder can start a real node anew, with an empty data directory."""
        return False

    def finds_running_nodes(self, database: Database) -> bool:
        """Whether the nodes run before the test starts, and continue afterwards."""
        return False

    @property
    def has_service(self) -> bool:
        """Whether clients connect to a service that chooses a node for them."""
        return False

    def problems(self, test: Test) -> Iterator[str]:
        """Yields the reasons why the test cannot run in this world. Each of them says what to do."""
        yield from ()

    def missing(self, database: Database) -> Iterator[str]:
        """Yields what the user must still name before the nodes can start, such as hosts. Saved runs lack these things."""
        yield from ()

    def upgrade_problem(self, database: Database, version: str) -> str:
        """Returns the reason why nodes cannot restart with this version of the database. Returns "" if they can."""
        return f"the world {self.name} runs only one version of {database.name}: use real nodes for upgrades"

    def address_problem(self, database: Database) -> str:
        """Returns the reason why nodes cannot return with new addresses. Returns "" if they can."""
        return f"{FIXED_ADDRESSES}: leave out new-address, or choose such a world"

    def fault_problem(self, fault: type[Fault]) -> str:
        """Returns why a fault of a plugin cannot be injected in this world, or ""."""
        if fault.world is None or isinstance(self, fault.world):
            return ""
        return f"{fault.name} needs --{fault.world.name}"

    def can_inject(self, family: str, open_world: Callable[[], RunningWorld]) -> bool:
        """Whether the faults of a family work on this machine."""
        return bool(open_world().support(family).mechanism)

    def list_node_files(self, cluster: ClusterView) -> list[bytes]:
        """Returns the content of each file that the nodes get."""
        return []

    def add_secrets(self, test: Test) -> None:
        """Masks the secrets that the nodes get from now on (common/masking.py)."""

    def list_variables(self, database: Database) -> dict[str, str]:
        """Returns the user's variables that describe the nodes, such as those in a compose file. A value may be empty."""
        return {}

    def diagnose(self) -> Diagnosis:
        """Finds out which faults work on this machine, for `sunder doctor`. Raises UsageError if it cannot."""
        raise UsageError(
            f"doctor cannot examine the world {self.name}: `sunder run` tries each fault before the test begins"
        )

    def record(
        self,
        test: Test,
        folder: Path | None,
        progress: Callable[[Progress], None] | None,
        judge: LiveJudge | None,
        here: Callable[[], Recorded],
    ) -> Recorded:
        """Records a run. `here` does that in this process. A world may run the controller somewhere else instead.

        If there is a `judge`, the history must grow in the folder while the run lasts.
        """
        return here()

    @classmethod
    def pace(cls, schedule: Schedule, history: History | None) -> Schedule:
        """Prepares the schedule of a recorded run for this world, where its events may take longer.

        Each event then waits for the events that had ended before it began in the original run.
        """
        return loosen(schedule) if history is None else order_schedule(loosen(schedule), history)

    @classmethod
    def repeat(cls, schedule: Schedule, attempt: int) -> Schedule:
        """Returns the schedule for an attempt to repeat a run. The first attempt has the number 0.

        In real time, attempts differ anyway, and may elect another leader. So a fault that hit the leader is aimed at
        whichever node leads in this attempt.
        """
        return aimed_at_leader(schedule)

    def abridge(self, test: Test, checker: str) -> Test:
        """Returns a faster test for shrinking, which shows the same anomalies of this checker, or else `test` itself."""
        return replace(test, lean=True) if test.schedule and not test.schedule.end else test

    @classmethod
    def why_unavailable(cls) -> str:
        """Returns why this machine cannot run the world, so that optional tests are skipped. Returns "" if it can."""
        return ""

    @classmethod
    def runs_max(cls) -> int:
        """Returns how many runs fit on this machine at once."""
        return 1

    @classmethod
    def reap(cls) -> None:
        """Removes what killed runs have left on this machine."""

    def find_evidence(self, folder: Path) -> list[Path]:
        """Returns the large files in a run folder that show where two runs of one seed begin to differ."""
        return []

    def discard_evidence(self, folder: Path) -> None:
        """Deletes these files. Called if the run was not invalid, or if its seed is enough to repeat it."""
        for file in self.find_evidence(folder):
            file.unlink()


class ClusterView(Protocol):
    """What a world needs from the cluster of a run."""

    controls: Controls
    suffix: str
    """The suffix of all keys."""
    understood: set[str]
    """The methods of the client that have returned a correct answer."""
    served: set[str]
    """All nodes, except those that were silent or had exited before the first fault, and have served no client since."""

    @property
    def test(self) -> Test: ...

    @property
    def nodes(self) -> tuple[Node, ...]: ...

    async def explain_obstacle(self, node: Node) -> str:
        """Returns why a client cannot connect to a node, or "" if it can."""
        ...

    async def is_standby(self, name: str) -> bool:
        """Whether a node may refuse connections, because it runs and another node leads."""
        ...

    async def begin(self) -> None:
        """Waits until the cluster has formed, and sets it up. Call this when all nodes accept requests.

        Raises NodeProblem if the cluster does not form, or if `set_up` fails. Raises UsageError if a control fails.
        """
        ...

    async def prove_connections(self, count: CountCallers) -> None:
        """Raises UsageError if the requests of a client do not arrive at its node. Call this after `begin`."""
        ...

    def route(
        self, workload: str, node: str, process: str
    ) -> tuple[str, Callable[[Node | None], Node | None]]:
        """Returns the node to which a process belongs, and the function that chooses the node for each of its requests."""
        ...


class Check(msgspec.Struct, frozen=True):
    """The result of checking one requirement of a world, such as free memory. `advice` says how to solve a problem."""

    what: str
    found: str
    advice: str = ""


class Diagnosis(msgspec.Struct, frozen=True):
    """The families of faults that a world supports, and the requirements that were checked."""

    supports: dict[str, Support]
    checks: tuple[Check, ...]
    """The requirements that were checked. For hosts, there is one check for each host."""

    def explain_refusal(self) -> str:
        """Says why the world cannot run at all, and what to do. Returns "" if it can run."""
        if any(each.mechanism for each in self.supports.values()):
            return ""
        cures = (f"{each.found}: {each.advice}" for each in self.checks if each.advice)
        return next(cures, "") or next(each.remedy for each in self.supports.values())
