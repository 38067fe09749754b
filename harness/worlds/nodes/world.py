"""The base of all worlds whose nodes are real processes. Such worlds differ only in where they find machines."""

import asyncio
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from sunder.harness.common import masking, own_processes, scratch
from sunder.harness.common.errors import refuse_unknown
from sunder.harness.common.paths import list_few_files
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.database import Database, has_program, list_client_options, list_options
from sunder.harness.core.spec.parts import Deployment, Diagnostics, Releases
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import ClusterView, World
from sunder.harness.judging import run_files
from sunder.harness.worlds.nodes.pool.placement import needs_processes
from sunder.harness.worlds.simulator.world import Simulated

if TYPE_CHECKING:
    from sunder.harness.worlds.nodes.client_processes import Launcher, ProcessClient, Surroundings
    from sunder.harness.worlds.nodes.node import RunningNode
    from sunder.harness.worlds.nodes.provider import Provider
    from sunder.harness.worlds.nodes.running import NodesWorld


@dataclass(frozen=True, kw_only=True)
class RealWorld(World):
    """A world with a root shell on the machine of each node.

    A subclass implements `provide`, and inherits programs, faults and logs.
    """

    measures = ("memory", "disk", "files")

    moves_controller: ClassVar[bool] = False
    """Whether this world always runs the controller on Linux, even if this machine has another operating system."""

    def provide(self, test: Test, folder: Path) -> Provider:
        """Returns the provider of one machine for each of `test.nodes`. It writes their logs to `folder`."""
        raise NotImplementedError

    def starts_programs(self, database: Database) -> bool:
        """Whether sunder decides which program each node runs, so that it can change the program."""
        return not self.finds_running_nodes(database)

    def can_empty_disks(self, database: Database) -> bool:
        return self.starts_programs(database) and bool(database.data or not self.uses_images(database))

    def _find_running_world(self) -> type[NodesWorld]:
        from sunder.harness.worlds.nodes.running import NodesWorld

        return NodesWorld

    def _make_launcher(self, client: type[ProcessClient], surroundings: Surroundings) -> Launcher:
        return client.make_launcher(surroundings)

    def open(self, cluster: ClusterView, folder: Path | None) -> NodesWorld:
        from sunder.harness.worlds.nodes.client_processes import ClientProcesses, ProcessClient, Surroundings
        from sunder.harness.worlds.nodes.collection import Collection
        from sunder.harness.worlds.nodes.forked_clients import fork_clients
        from sunder.harness.worlds.nodes.log_controls import prove_logs
        from sunder.harness.worlds.nodes.pool.pool import open_pool
        from sunder.harness.worlds.nodes.programs import Programs

        test, database = cluster.test, cluster.test.database
        programs = Programs(cluster, self, database)

        async def begin(nodes: Mapping[str, RunningNode]) -> None:
            await concurrently(map(programs.check_releases, nodes.values()))
            await cluster.begin()
            clock = asyncio.get_running_loop().time
            with cluster.controls.timing("connections", clock):
                await cluster.prove_connections(lambda name: nodes[name].list_callers())
            with cluster.controls.timing("logs", clock):
                await prove_logs(cluster, world)

        collects = bool(Diagnostics.of(database).collect) and folder is not None
        folder = folder or scratch.until_exit("run")
        provider, client, clients = self.provide(test, folder), database.client, None
        if issubclass(client, ProcessClient):
            surroundings = Surroundings(folder, provider.run_id, lambda: world.list_endpoints())  # noqa: PLW0108  `world` is made below
            launcher = self._make_launcher(client, surroundings)
            # Start client processes lazily in a deterministic search: it seldom needs all its clients, and a start
            # takes hardly any simulated time.
            clients = ClientProcesses(
                client, launcher, test.concurrency, is_lazy=test.dense and self.deterministic
            )
        elif needs_processes(test):
            clients = fork_clients(type(database).client, list_client_options(database), test.concurrency)
        must_continue = self.finds_running_nodes(database) or self.restarts_nodes or provider.stays_reachable
        collection = Collection(
            Diagnostics.of(database).collect, folder / run_files.COLLECTED, stops_nodes=not must_continue
        )
        world = self._find_running_world()(
            test.nodes,
            programs.build,
            provider,
            test.seed,
            failpoints=tuple(test.failpoints),
            supporting=test.supporting_nodes,
            families=test.needed_families,
            file_system=test.file_system,
            synced_start=test.synced_start,
            begin=begin,
            clients=clients,
            open_pool=partial(open_pool, cluster, clients),
            collection=collection if collects else None,
        )
        return world

    def problems(self, test: Test) -> Iterator[str]:
        database, name = test.database, test.database.name
        is_preinstalled = self.uses_images(database) or self.finds_running_nodes(database)
        if isinstance(database, Simulated) and not (is_preinstalled or has_program(database)):
            yield f"{name} runs only in the simulator: leave out --world {self.name}, or choose another --system"
        for option in ("release", "upgrade_to", "arguments"):
            if is_preinstalled and getattr(Releases.of(database), option):
                yield f"{option} has no effect on nodes that come from an image or are already running: leave it out"
        for option in ("release", "upgrade_to"):
            if (folder := getattr(Releases.of(database), option)) and not Path(folder).is_dir():
                yield f"there is no folder {folder} for the option {option}: unpack a release of {name} there"
        if "membership" in test.families and not self.can_empty_disks(database):
            yield (
                "membership needs nodes that sunder starts from `command`, or from `image` and `data`: "
                f"add them to {name}, or leave out membership"
            )
        if "failpoint" in test.families and self.finds_running_nodes(database):
            yield "faults at failpoints put breakpoints into the program, so sunder must start the nodes itself: leave out failpoint"
        if "client" in test.families and not (self.moves_controller or own_processes.has_proc()):
            yield "faults on clients need a controller on Linux here: leave out client"
        if not database.port:
            yield f"{name} has no port: add `port = 5432` to the class, with the port that clients use"
        if self.nodes < Deployment.of(database).nodes_min and self.starts_programs(database):
            yield f"{name} needs at least {Deployment.of(database).nodes_min} nodes: add --nodes {Deployment.of(database).nodes_min}"
        if self.nodes > (Deployment.of(database).nodes_max or self.nodes) and self.starts_programs(database):
            yield f"{name} cannot have {self.nodes} nodes: add --nodes {Deployment.of(database).nodes_max}"
        if test.preload_mb > Deployment.of(database).data_mb and self.is_disposable and database.data:
            yield f"{test.preload_mb} MB do not fit into the data directory: increase `data_mb` in the `sunder.Deployment` of {name}"

    def list_node_files(self, cluster: ClusterView) -> list[bytes]:
        from sunder.harness.worlds.nodes.programs import Programs

        programs = Programs(cluster, self, cluster.test.database)
        addresses = dict.fromkeys(cluster.test.nodes, "127.0.0.1")
        return [content for node in addresses for content in programs.build(node, addresses).files.values()]

    def add_secrets(self, test: Test) -> None:
        database = copy(test.database)  # its hooks may keep state
        module = getattr(sys.modules.get(type(database).__module__), "__file__", None)
        for folder in (Path.cwd(), *([Path(module).parent] if module else ())):
            masking.add_env_files(folder)
        nodes = [Node(name, "127.0.0.1", database.port) for name in test.nodes]
        masking.spare([database.image])
        for node in nodes:
            with suppress(Exception):  # the run reports a hook that fails
                masking.add_variables(database.environment(node, nodes))
                command = database.command(node, nodes)
                masking.add_command(command.values() if isinstance(command, Mapping) else command)
                for name, file in database.files(node, nodes).items():
                    _add_secrets_of_file(name, file)

    def missing(self, database: Database) -> Iterator[str]:
        if not (has_program(database) or self.uses_images(database) or self.finds_running_nodes(database)):
            yield f"{database.name} does not say which program its nodes run in the world {self.name}: add `command` to its class"

    def upgrade_problem(self, database: Database, version: str) -> str:
        if not self.starts_programs(database):
            return "sunder can upgrade only nodes that it starts from `image` or `command`"
        known = list_options(type(database)).get("version")
        if not version:
            needed = "an upgrade needs the new version: add --option upgrade_to=FOLDER"
            return (
                ""
                if Releases.of(database).upgrade_to
                else needed + (", or `version` to the fault" if known else "")
            )
        if known is None:
            return f"{database.name} has no option `version` in its class: add --option upgrade_to=FOLDER instead"
        choices = [str(each) for each in known.form.choices]
        return "" if version in choices else str(refuse_unknown("version", version, choices))


def _add_secrets_of_file(name: str, file: Path | str | bytes) -> None:
    if isinstance(file, Path):
        for each in list_few_files(file):
            masking.add_file(each)
    elif len(file) <= masking.SETTINGS_BYTES_MAX:
        text = file.decode(errors="replace") if isinstance(file, bytes) else file
        masking.add(masking.find_in_file(name, "" if "\0" in text else text))
