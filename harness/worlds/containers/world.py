"""`sunder.Docker`: each node is a container on this machine."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from sunder.harness.common import screen
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.own_processes import count_cores
from sunder.harness.core.spec.database import Database, has_program
from sunder.harness.core.spec.parts import Deployment, Timing
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import Check, Diagnosis
from sunder.harness.judging import run_files
from sunder.harness.judging.live import LiveJudge
from sunder.harness.judging.resource_limits import free_bytes
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.nodes.world import RealWorld

if TYPE_CHECKING:
    from sunder.harness.worlds.containers.compose import Project
    from sunder.harness.worlds.nodes.provider import Provider

CLUSTER_MB = 3_000
"""The memory that a database cluster may need."""


@dataclass(frozen=True, kw_only=True)
class ContainerWorld(RealWorld):
    """A world whose nodes are containers: from packages, from an image, or from a compose file."""

    is_disposable = True
    moves_controller = True

    compose: str | None = None
    """The compose file that starts the database. By default, the database's attribute `compose` names it."""
    roles: tuple[str, ...] | None = None
    """The roles of its services, such as `("db*=node", "zookeeper=support", "web=other")`. sunder chooses the rest."""

    def find_compose_file(self, database: Database) -> Path | None:
        if self.compose:
            return Path(self.compose)
        file = sys.modules[type(database).__module__].__file__
        return Path(file or ".").parent / database.compose if database.compose else None

    def read_project(self, database: Database) -> Project:
        """Returns the services of the compose file, if there is one. Raises UsageError if the file is invalid."""
        from sunder.harness.worlds.containers import compose

        file = self.find_compose_file(database)
        return compose.read_project(file, Deployment.of(database).variables) if file else compose.Project()

    def add_secrets(self, test: Test) -> None:
        super().add_secrets(test)
        if file := self.find_compose_file(test.database):
            from sunder.harness.worlds.containers import compose_variables

            compose_variables.add_secrets(file, self.read_project(test.database))

    def list_variables(self, database: Database) -> dict[str, str]:
        if not (file := self.find_compose_file(database)):
            return {}
        from sunder.harness.worlds.containers import compose_variables

        options = Deployment.of(database).variables
        return {
            name: value
            for name, value in compose_variables.list_variables(file).items()
            if name not in options
        }

    def choose_roles(self, database: Database) -> dict[str, str]:
        """Returns the role of each service of the compose file. Raises UsageError if the roles are not clear."""
        if self.find_compose_file(database) is None:
            return {}
        from sunder.harness.worlds.containers import roles

        named = [
            *(f"{name}={role}" for name, role in Deployment.of(database).roles.items()),
            *(self.roles or ()),
        ]
        return roles.choose_roles(self.read_project(database), database.port, named)

    def name_nodes(self, database: Database) -> tuple[str, ...]:
        roles = self.choose_roles(database)
        return tuple(name for name in roles if roles[name] == "node") or super().name_nodes(database)

    def name_supporting_nodes(self, database: Database) -> tuple[str, ...]:
        return tuple(name for name, role in self.choose_roles(database).items() if role == "support")

    def name_other_services(self, database: Database) -> tuple[str, ...]:
        return tuple(name for name, role in self.choose_roles(database).items() if role == "other")

    def describe_nodes(self, database: Database) -> str:
        if not (chosen := self.choose_roles(database)):
            return ""
        from sunder.harness.worlds.containers.roles import describe_roles

        return f"Roles of the services, which the setting roles changes: {describe_roles(chosen)}."

    def uses_images(self, database: Database) -> bool:
        return bool(database.image) or not self.starts_programs(database)

    def starts_programs(self, database: Database) -> bool:
        return super().starts_programs(database) and self.find_compose_file(database) is None

    def problems(self, test: Test) -> Iterator[str]:
        yield from super().problems(test)
        name = test.database.name
        if Deployment.of(test.database).start_order != "together" and self.find_compose_file(test.database):
            yield f"the compose file decides in which order its services start: use `depends_on`, and remove `start_order` from {name}"

    def address_problem(self, database: Database) -> str:
        if self.finds_running_nodes(database):
            return super().address_problem(database)
        services = self.read_project(database).services
        for name, role in self.choose_roles(database).items():
            networks = services[name].get("networks", {}).values()
            if role != "other" and any(each.get("ipv4_address") for each in networks):
                return f"the compose file fixes the address of {name}: remove `ipv4_address`, or leave out new-address"
        return ""

    def missing(self, database: Database) -> Iterator[str]:
        if self.roles and self.find_compose_file(database) is None:
            yield "the setting roles names the services of a compose file: add --compose FILE, or leave it out"
        if not (has_program(database) or self.uses_images(database)):
            remedy = "add --compose FILE or --containers NAMES, or `image` to its class, or `compose` or `command` to sunder.yaml"
            yield f"{database.name} does not say where its nodes come from: {remedy}"

    def _provide_images(self, test: Test, folder: Path, tools: str, *, keep: bool) -> Provider:
        """Returns the provider of containers with the database's own images. `tools` is the image that injects faults."""
        from sunder.harness.worlds.containers.compose_run import ComposeContainers
        from sunder.harness.worlds.containers.foreign import ForeignContainers

        database = test.database
        options: dict[str, Any] = {
            "families": test.needed_families,
            "leave_running": keep,
            "isolated": Deployment.of(database).isolated,
            "data": database.data,
            "data_mb": Deployment.of(database).data_mb,
        }
        if not (roles := self.choose_roles(database)):
            running = self.finds_running_nodes(database)
            return ForeignContainers(test.nodes, tools, folder, running=running, **options)
        options["start_seconds"] = Timing.of(database).start_seconds
        return ComposeContainers(self.read_project(database), roles, tools, folder, **options)


@dataclass(frozen=True, kw_only=True)
class Docker(ContainerWorld):
    """Runs each node in a container of the local Docker engine."""

    name = "docker"
    where = "in containers"

    containers: tuple[str, ...] = ()
    """The names of running containers. They are the nodes, and continue after the test."""
    leave_running: bool = False
    """Whether new containers continue after the test. `sunder reap` removes them."""

    def name_nodes(self, database: Database) -> tuple[str, ...]:
        return tuple(self.containers) or super().name_nodes(database)

    def choose_roles(self, database: Database) -> dict[str, str]:
        return {} if self.containers else super().choose_roles(database)

    def finds_running_nodes(self, database: Database) -> bool:
        return bool(self.containers)

    def missing(self, database: Database) -> Iterator[str]:
        yield from super().missing(database)
        if self.compose and self.containers:
            yield "--compose starts containers, but --containers names running containers: leave one of them out"

    @classmethod
    def runs_max(cls) -> int:
        free = free_bytes()
        if free is None:  # Docker Desktop gives half of the memory to its engine
            free = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2
        return max(1, min(count_cores(), (free >> 20) // CLUSTER_MB))

    @classmethod
    def reap(cls) -> None:
        from sunder.harness.worlds.containers.engine import NoEngine, open_engine
        from sunder.harness.worlds.containers.reap import reap_containers

        with suppress(NoEngine, OSError), open_engine() as client:
            reap_containers(client, all=False)

    def prepare(self, database: Database) -> None:
        from sunder.harness.worlds.containers.engine import open_engine
        from sunder.harness.worlds.containers.image import with_packages
        from sunder.harness.worlds.containers.route import find_obstacle

        with open_engine() as client:
            with_packages(client, database.packages, screen.note)
            if find_obstacle():
                from sunder.harness.worlds.containers.controller import outside

                needs_compose = self.find_compose_file(database) is not None
                outside.build_image(client, database.name, needs_compose=needs_compose)

    def provide(self, test: Test, folder: Path) -> Provider:
        from sunder.harness.worlds.containers.engine import open_engine
        from sunder.harness.worlds.containers.image import with_packages
        from sunder.harness.worlds.containers.provider import Containers

        database, keep = test.database, self.leave_running
        with open_engine() as client:
            image = with_packages(client, database.packages, screen.note)
        if self.uses_images(database):
            provider = self._provide_images(test, folder, image, keep=keep)
        else:
            provider = Containers(
                test.nodes,
                image,
                folder,
                families=test.needed_families,
                leave_running=keep,
                isolated=Deployment.of(database).isolated,
            )
        provider.stays_reachable = keep
        # The containers of a user must lose their faults at the end, and they stay anyway.
        stays = test.fail_fast and test.keeps_nodes and test.schedule is None
        if stays and isinstance(provider, Containers) and not self.finds_running_nodes(database):
            provider.keep_file = (folder / run_files.KEPT).resolve()
        return provider

    def record(
        self,
        test: Test,
        folder: Path | None,
        progress: Callable[[Progress], None] | None,
        judge: LiveJudge | None,
        here: Callable[[], Recorded],
    ) -> Recorded:
        from sunder.harness.worlds.containers.route import find_obstacle

        if not find_obstacle():
            return here()
        from sunder.harness.worlds.containers.controller import outside

        return outside.record(test, folder, progress)

    def diagnose(self) -> Diagnosis:
        from sunder.harness.worlds.containers.building import NoImage
        from sunder.harness.worlds.containers.engine import NoEngine
        from sunder.harness.worlds.containers.provider import examine_containers
        from sunder.harness.worlds.containers.route import find_obstacle

        obstacle = ""
        with suppress(NoEngine, NoImage):  # the diagnosis reports these
            obstacle = find_obstacle()
        if not obstacle:
            return examine_containers()
        from sunder.harness.worlds.containers.controller import outside
        from sunder.harness.worlds.nodes import diagnosis

        where = f"{obstacle}, so the controller runs inside the engine"
        try:
            found = outside.diagnose()
        except NodeProblem as problem:
            return Diagnosis(diagnosis.without(str(problem)), (Check("route", where, str(problem)),))
        return Diagnosis(found.supports, (*found.checks, Check("route", where)))

    @classmethod
    def why_unavailable(cls) -> str:
        """With SUNDER_REQUIRE_DOCKER=1, tests in containers fail if Docker is missing, instead of being skipped."""
        if os.environ.get("SUNDER_NO_DOCKER") == "1":
            return "SUNDER_NO_DOCKER=1"
        if os.environ.get("SUNDER_REQUIRE_DOCKER") == "1":
            return ""
        from sunder.harness.worlds.containers.engine import DockerProblem, open_engine, refuse_podman

        try:
            with open_engine() as client:
                refuse_podman(client)
        except DockerProblem as trouble:
            return str(trouble)
        return ""
