"""`sunder.Simulator`: all nodes run inside this process, with simulated time, network and disks."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path

from msgspec import structs

from sunder.checkers.registry import CHECKERS
from sunder.harness.common.own_processes import count_fitting
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.live_judging import is_judged_live
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import ClusterView, Diagnosis, Pacing, World
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher, find_support
from sunder.history.history import History
from sunder.nemeses.fault import FAMILIES
from sunder.nemeses.schedule import Schedule, reseeded
from sunder.store.runtime import Runtime

MEMORY_MB = 250
"""What a worker may need for its runs."""

SHORT_RECOVERY_SECONDS = 5.0
"""How long an abridged run waits for the nodes to recover."""


class Simulated:
    """A second base class for a `Database` whose nodes are Python objects that use only `store/runtime.py`.

    Its clients reach the nodes through `Client.transport`, with `async` methods.
    """

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Runtime) -> SimNode:
        """Returns a new process of a node, with the `async` methods `start`, `http` and `stop`. Called at each start."""
        raise NotImplementedError

    def watch(self, world: SimWorld) -> Watcher:
        """Returns the object that checks the invariants of the nodes during a run."""
        return Watcher()

    def while_simulated(self) -> AbstractContextManager[None]:
        """Returns a context manager that stays open during a run, for example to change constants of the nodes' code."""
        return nullcontext()


@dataclass(frozen=True, kw_only=True)
class Simulator(World):
    """Runs a `Simulated` database much faster than real time. The seed decides everything."""

    name = "sim"
    where = "in the simulator"
    simulated = True
    measures = ("disk",)
    pacing = Pacing(
        overlaps_faults=False,
        keeps_gaps=False,
        stretch_max=1,
        readers_max=1,
        polls_nodes=False,
        judging_growth=2,
    )
    deterministic = True
    attempt_seconds = 1
    attempts_max = 1
    about_repeats = ""
    is_disposable = True

    def open(self, cluster: ClusterView, folder: Path | None) -> SimWorld:
        test, database, nodes = cluster.test, cluster.test.database, cluster.test.nodes
        assert isinstance(database, Simulated), database
        return SimWorld(
            nodes,
            test.seed,
            lambda node, runtime: database.simulate(node, nodes, runtime),
            begin=cluster.begin,
            around=database.while_simulated,
            watch=database.watch,
            clients=test.concurrency if "client" in test.families else 0,
            captures=not (test.lean or is_judged_live(test)),
            jitter_ns=test.jitter_ns,
        )

    def problems(self, test: Test) -> Iterator[str]:
        if problem := needs_real_nodes(type(test.database)):
            yield problem
        if test.preload_mb:
            yield "preload needs real nodes: add --world docker"

    @classmethod
    def runs_max(cls) -> int:
        return count_fitting(MEMORY_MB)

    @classmethod
    def pace(cls, schedule: Schedule, history: History | None) -> Schedule:
        return schedule  # no other world is faster

    @classmethod
    def repeat(cls, schedule: Schedule, attempt: int) -> Schedule:
        return reseeded(structs.replace(schedule, pins=None), attempt)

    def abridge(self, test: Test, checker: str) -> Test:
        recovery_seconds = min(SHORT_RECOVERY_SECONDS, test.recovery_time_seconds)
        return replace(test, lean=True, checkers=(CHECKERS[checker],), recovery_time_seconds=recovery_seconds)

    def diagnose(self) -> Diagnosis:
        return Diagnosis({family: find_support(family) for family in FAMILIES}, ())


def needs_real_nodes(database: type[Database]) -> str:
    """Returns a message if a database cannot run in the simulator. Returns "" if it can."""
    return (
        ""
        if issubclass(database, Simulated)
        else f"{database.name} runs on real nodes only: add --world docker"
    )
