"""Short ways to build tests, databases and programs from objects."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

import sunder
from sunder.harness.config.build import build_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.assembly import Assembly
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.kinds import choose_kind
from sunder.harness.core.spec import guarantees
from sunder.harness.core.spec.validation import find_problems
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.programs import Programs
from sunder.nemeses.schedule import TimedFault
from sunder.workloads import WORKLOADS


@dataclass(frozen=True, kw_only=True)
class StandIn(sunder.World):
    """A world whose running nodes a test has made itself."""

    name = "stand-in"

    running: Any

    def open(self, cluster: sunder.Cluster, folder: Any) -> Any:
        return self.running

    def name_nodes(self, database: sunder.Database) -> tuple[str, ...]:
        return self.running.nodes


def make_test(database: sunder.Database, workload: str = "register", **more: Any) -> sunder.Test:
    """Returns a test of this database, by default in containers."""
    return sunder.Test(
        database=database, workload=WORKLOADS[workload], **{"world": sunder.Docker(), "seed": 1, **more}
    )


def open_cluster(
    database: sunder.Database, running: Any, workload: str = "register", **more: Any
) -> sunder.Cluster:
    """Returns the cluster of a database whose nodes are stand-ins."""
    return RunningCluster.open(make_test(database, workload, world=StandIn(running=running), **more))


def guarantees_of(database: sunder.Database, workload: str = "register") -> dict[str, Any]:
    test = make_test(database, workload)
    return sunder.Checks.of(test.database).guarantees_by_checker(test.workload)


def problems_of(database: sunder.Database, workload: str = "register", **more: Any) -> list[str]:
    return [*find_problems(make_test(database, workload, **more))]


def program_of(database: sunder.Database, node: str, addresses: Mapping[str, str]) -> Program:
    cluster = RunningCluster(make_test(database))
    return Programs(cluster, sunder.Docker(), cluster.database).build(node, addresses)


def build_world(settings: Settings) -> Any:
    """Returns the nodes of a run with these settings. They have not started yet."""
    return RunningCluster.open(build_test(settings)).world


def faults_of(settings: Settings, seed: int) -> list[TimedFault]:
    """Returns the faults that this seed chooses."""
    first = seed if settings.seed is None else settings.seed
    test = build_test(msgspec.structs.replace(settings, seed=first))
    return choose_kind(test).plan_faults(test, seed)


def declared_by(settings: Settings) -> dict[str, Any]:
    """Returns the guarantees of a run with these settings."""
    test = build_test(settings)
    return guarantees.collect(test.database, test.workload)


def open_run(cluster: RunningCluster, **more: Any) -> Assembly:
    """Returns the parts of a run on this cluster."""
    return choose_kind(cluster.test)(cluster, **more)


async def run_load(run: Assembly) -> None:
    """Lets the clients and the nemesis work for one round."""
    await run.load.start()
    await run.load.run_round()
    await run.load.finish()
