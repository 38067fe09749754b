"""Runs nodes in images that sunder did not build: in new containers of one image, or in containers that already run."""

import contextlib
import socket
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import wait
from http import HTTPStatus
from pathlib import Path
from typing import Any

import docker.errors
import docker.types

from sunder.harness.common import limits
from sunder.harness.common.own_processes import is_alive
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.containers.engine import (
    COPY_S,
    OWNER_LABEL,
    DockerProblem,
    Engine,
    ask_engine,
    call_async,
    engine,
    labels,
    open_engine,
)
from sunder.harness.worlds.containers.guards import GUARDS_LABEL, RESTORE_S, end_guard, start_guard
from sunder.harness.worlds.containers.inner_socket import find_inner_socket, mount_socket
from sunder.harness.worlds.containers.node import SDK_FILE, ContainerNode, address_of
from sunder.harness.worlds.containers.provider import Containers
from sunder.harness.worlds.nodes.agents import guard
from sunder.harness.worlds.nodes.children import CAPABILITY
from sunder.harness.worlds.nodes.mechanisms.disks import WITHOUT_FUSE, Disks
from sunder.harness.worlds.nodes.node import NotReady, RunningNode
from sunder.harness.worlds.nodes.program import FOLDER, HOME, SDK_OUTPUT, Program
from sunder.harness.worlds.nodes.provider import archive, pack
from sunder.nemeses.fault import select_families
from sunder.nemeses.process import Crash

POLL_S = 0.1
HELPER_RIGHTS = ("NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_PTRACE", CAPABILITY)
PROGRAMS = (
    *("/bin", "/etc", "/lib", "/lib64", "/sbin", "/usr/bin", "/usr/lib", "/usr/local", "/usr/sbin"),
    *(HOME, FOLDER),
)
"""The directories of the programs that a helper container runs."""

ENDING = select_families(lambda family: issubclass(family.faults[0], Crash))
"""The families that end a running container."""

NO_LAYER = (
    "power and fsync faults need sunder's file system, which only sunder's own image has: install the database in that image "
    "(`packages`)"
)
NO_DATA = "sunder does not know the directory of the database's files: add `data` to the database's class"


class ForeignContainers(Containers):
    """Implements sunder.harness.worlds.nodes.provider.Provider.

    Every node gets a helper container, which injects the faults.
    """

    def __init__(
        self,
        nodes: Iterable[str],
        image_tag: str,
        run_folder: Path,
        *,
        running: bool = False,
        data: str = "",
        data_mb: int = 512,
        **options: Any,
    ) -> None:
        """`image_tag` is the image of the helper containers. If `running` is True, the containers are already running,
        and `nodes` are their names. `options` are the other arguments of `Containers`.

        `data` is the directory of the database's files. If it is not in a volume, it is kept in memory.
        """
        super().__init__(nodes, image_tag, run_folder, **options)
        self._running = running
        self._ids: dict[str, str] = {}
        """Maps each service to the ID of its container."""
        self._guards: list[tuple[Engine, str, socket.socket]] = []
        """For each container that was already running: a client of the engine, the helper container, and the connection
        to the guard program in the helper.

        When a connection closes, the guard removes all faults from its container.
        """
        self._engine_socket = ""
        self._earlier_logs: dict[str, bytes] = {}
        """The logs of containers that an upgrade has replaced."""
        self._printed: dict[str, float] = {}
        """For each container whose log the engine rotates, a time before which this log had a line."""
        self._data = data
        self._data_mb = data_mb
        self._began_ns = time.time_ns()

    def support(self, family: str) -> Support:
        if self._running and family in ENDING and (node := self._find_removed_at_exit()):
            return Support(
                family, remedy=f"the engine would remove {node} when it exits: start it without --rm"
            )
        if family not in Disks.families:
            return super().support(family)
        if self._running:
            return Support(
                family,
                remedy=f"{family} faults could destroy the data of containers that sunder did not create",
            )
        remedy = NO_LAYER if family not in WITHOUT_FUSE else "" if self._data else NO_DATA
        return Support(family, "" if remedy else WITHOUT_FUSE[family], remedy)

    def _find_removed_at_exit(self) -> str:
        with open_engine() as client, contextlib.suppress(docker.errors.NotFound):  # `prepare` reports that
            for node in self._nodes:
                if client.api.inspect_container(node)["HostConfig"]["AutoRemove"]:
                    return node
        return ""

    async def prepare(self) -> dict[str, str]:
        if self._running:
            await self._create(self._check_engine)
            self._folder.mkdir(parents=True, exist_ok=True)
            await self._create(self._wait_for_others)
            self._engine_socket = await self._create(find_inner_socket, self._clients[0], self._image)
            return await self._create(self._find)
        return await super().prepare()

    async def machine(self, node: str, program: Program) -> ContainerNode:
        if not self._running:
            await self._create(self._start, node, program)
        made = await self._attach(node, program)
        await made.launch()  # the container has a network only while it is running
        return made

    async def _attach(self, node: str, program: Program) -> ContainerNode:
        """Gives a node's container its helper."""
        try:
            client, helper = await self._create(self._make_helper, node)
        except docker.errors.APIError as trouble:
            if self._running and trouble.status_code == HTTPStatus.CONFLICT:
                raise DockerProblem(
                    f"Another run has just begun to test {node}: wait until it ends."
                ) from None
            raise DockerProblem(
                "The engine could not start the container that injects faults. This container needs an engine that runs as root: "
                f"{trouble.explanation}"
            ) from None
        made = ContainerNode(node, self._addresses.get(node, ""), program, self._ids[node], client, helper)
        made.has_old_assertions = self._running
        if not self._running:
            made.copied_logs.count_from(self._began_ns)
        made.replace_container = lambda program: self._create(self._replace, node, program)
        return made

    def _replace(self, node: str, program: Program) -> str:
        """Replaces a node's stopped container with one that runs this program and has the same volumes. Returns the new
        id.
        """
        with open_engine() as client:
            api: Any = client.api
            old = self._ids[node]
            self._earlier_logs[node] = self._log_of(api, node)
            api.rename(old, f"sunder-{self.run_id}-{node}-{len(self._earlier_logs[node])}")
            try:
                made = self._make_of_image(client, node, program, volumes_from=[old])
            except docker.errors.APIError as trouble:
                raise NotReady(f"{node} cannot run {program.image}: {trouble.explanation}") from None
            api.remove_container(old, force=True)  # keeps the volumes
            self._ids[node] = made
            return made

    async def check(self, nodes: Mapping[str, RunningNode]) -> None:
        def note() -> None:
            with open_engine() as client:
                api: Any = client.api
                for id in (self._ids[node] for node in nodes):
                    kept = api.inspect_container(id)["HostConfig"]["LogConfig"]
                    is_rotated = kept["Type"] == "local" or "max-size" in (kept["Config"] or ())
                    if is_rotated and api.logs(id, tail=1):
                        self._printed[id] = time.time()

        with contextlib.suppress(
            docker.errors.DockerException
        ):  # `collect` reports a log that cannot be read
            await call_async(COPY_S, note)

    async def copy_log(self, node: str) -> None:
        def read() -> bytes:
            with open_engine() as client:
                return self._log_of(client.api, node)

        if node in self._ids:
            try:
                self._save_log(node, await call_async(COPY_S, read), self._began_ns if self._running else 0)
            except (docker.errors.DockerException, DockerProblem) as trouble:
                self.unread[node] = str(trouble)
                self.log(node).write_text(f"the engine could not read this log: {trouble}\n")

    async def take_log(self, node: str) -> bytes:
        """Asks the engine only for the new lines. Some may come twice."""
        asked_ns, since = time.time_ns(), self._taken.get(node, self._began_ns) / 1e9
        try:
            new = await ask_engine(lambda api: api.logs(self._ids[node], since=since - POLL_S), COPY_S)
        except docker.errors.DockerException:  # `collect` reports a log that cannot be read
            return b""
        self._taken[node] = asked_ns
        return new

    def _log_of(self, api: Any, node: str) -> bytes:
        """Returns what the node's containers have printed, with a time before each line."""
        since, id = self._began_ns // 10**9 if self._running else None, self._ids[node]
        log = api.logs(id, timestamps=True, since=since)
        if id in self._printed and not api.logs(id, until=self._printed[id]):
            self.unread[node] = (
                "the engine has dropped its first lines. Increase the logging option `max-size`"
            )
        return self._earlier_logs.get(node, b"") + log

    def _make_of_image(self, client: Engine, node: str, program: Program, **options: Any) -> str:
        """Creates a container that runs the program in the program's image. It gets a file for the Antithesis SDK."""
        words = program.command
        options |= {"command": words if isinstance(words, str) else list(words)} if words else {}
        options |= {"hostname": node, "environment": {SDK_OUTPUT: SDK_FILE, **program.environment}}
        made = self._make(client, program.image, node, options)
        client.api.put_archive(made, "/", archive({SDK_FILE: b""}, 0o666))
        if program.files:
            client.api.put_archive(made, "/", archive(program.files))
        return made

    def release(self) -> None:
        guards, self._guards = self._guards, []
        if guards:
            ended = [limits.start_thread(end_guard, *each) for each in guards]
            done, _ = wait(ended, RESTORE_S)
            self._has_faults = len(done) < len(ended) or any(each.exception() for each in ended)
        super().release()

    def _wait_for_others(self) -> None:
        """Raises DockerProblem if another run tests one of the containers, because each run would end the other's faults.

        If the other run was killed, waits until its helpers have ended its faults and are gone.
        """
        deadline = time.monotonic() + RESTORE_S
        with open_engine() as client:
            for node in self._nodes:
                while (other := _guard_of(client, node)) is not None:
                    if is_alive(other.get(OWNER_LABEL, "")):
                        raise DockerProblem(f"Another run tests {node}: wait until it ends.")
                    if time.monotonic() > deadline:
                        raise DockerProblem(f"A killed run has left faults on {node}: run `sunder reap`.")
                    time.sleep(POLL_S)

    def _find(self) -> dict[str, str]:
        """Finds the running containers, and returns their addresses."""
        with open_engine() as client:
            for node in self._nodes:
                try:
                    seen: dict[str, Any] = client.api.inspect_container(node)
                except docker.errors.NotFound:
                    raise DockerProblem(
                        f"There is no container {node}: `docker ps` lists the running containers."
                    ) from None
                self._ids[node] = seen["Id"]
                self._addresses[node] = address_of(seen, next(iter(self._addresses.values()), ""))
                if not self._addresses[node] or seen["State"]["Paused"]:
                    raise DockerProblem(
                        f"The container {node} is not running in a Docker network with IPv4: start it, or connect it to such a network."
                    )
                networks = seen["NetworkSettings"]["Networks"].values()
                for name in {
                    node,
                    seen["Config"]["Hostname"],
                    *(a for n in networks for a in n["Aliases"] or ()),
                }:
                    self.names.setdefault(name, []).append(self._addresses[node])
        return dict(self._addresses)

    def _start(self, node: str, program: Program) -> None:
        """Starts a node's container. The files of the database are kept in memory."""
        mount = docker.types.Mount(
            self._data,
            f"sunder-{self.run_id}-{node}-data",
            labels=self.label(),
            driver_config=docker.types.DriverConfig("local", make_tmpfs(self._data_mb)),
        )
        with open_engine() as client:
            try:
                self._ids[node] = self._make_of_image(
                    client, node, program, mounts=[mount] if self._data else []
                )
                client.api.start(self._ids[node])
            except docker.errors.APIError as trouble:
                raise NotReady(
                    f"{node} could not be started: {trouble.explanation}. If its image is missing, run `docker pull {program.image}`."
                ) from None

    def _name_helper(self, node: str) -> str:
        # The engine gives a name to only one container. So only one run can guard a container, even if two start together.
        return (
            f"sunder-guard-{self._ids[node][:12]}" if self._running else f"sunder-{self.run_id}-helper-{node}"
        )

    def _make_helper(self, node: str) -> tuple[Engine, str]:
        client = engine()
        self._clients.append(client)
        api = client.api
        made = api.create_container(
            self._image,
            ["infinity"],
            entrypoint=["sleep"],
            name=self._name_helper(node),
            labels=labels(self.run_id) | ({GUARDS_LABEL: self._ids[node]} if self._running else {}),
            host_config=api.create_host_config(
                cap_add=list(HELPER_RIGHTS),
                security_opt=["apparmor=unconfined", "seccomp=unconfined"],
                pid_mode="host",
                binds=[] if self._running else self._data_volumes(api, node),
                mounts=[mount_socket(self._engine_socket, guard.ENGINE)] if self._running else [],
                network_mode="none",
                log_config=docker.types.LogConfig(type="none"),
            ),
        )["Id"]
        if self._running:
            api.put_archive(made, "/", pack({f"{HOME}/agents": Path(guard.__file__).parent}))
        api.start(made)
        if self._running:
            self._guards.append((client, made, start_guard(client, made, self._ids[node])))
        return client, made

    def _data_volumes(self, api: Any, node: str) -> list[str]:
        """Returns the volumes with the node's data that the node's helper must mount, as `SOURCE:PATH:MODE`.

        This always includes the volume at the data directory. If this volume is in memory, it keeps its files only
        while a container mounts it, and the node's container may stop. For disk faults, the result includes all volumes
        with data.

        Raises DockerProblem if a volume would hide programs of the helper. The helper runs as root and sees the host's
        processes, so it must not run programs from a node's volume.
        """
        if not self._data or node not in self._nodes:
            return []
        binds: list[str] = []
        for mount in api.inspect_container(self._ids[node])["Mounts"]:
            place = mount["Destination"]
            is_related = covers(place, self._data) or covers(self._data, place)
            if not is_related or (Disks not in self._mechanisms and place != self._data):
                continue
            if place != self._data and any(covers(place, each) or covers(each, place) for each in PROGRAMS):
                raise DockerProblem(
                    f"{node} keeps its data in a volume at {place}, which also contains other files: mount a volume at {self._data}."
                )
            mode = "rw" if mount["RW"] else "ro"  # a read-only volume may contain the user's own files
            binds.append(f"{mount.get('Name') or mount['Source']}:{place}:{mode}")
        return binds


def _guard_of(client: Engine, container: str) -> dict[str, str] | None:
    """Returns the labels of the helper that guards a container. Returns None if there is none."""
    try:
        guarded = client.api.inspect_container(container)["Id"]
    except docker.errors.NotFound:
        return None
    helpers = client.api.containers(all=True, filters={"label": f"{GUARDS_LABEL}={guarded}"})
    return helpers[0]["Labels"] if helpers else None


def make_tmpfs(size_mb: int) -> dict[str, str]:
    """Returns the options of a volume in memory."""
    return {"type": "tmpfs", "device": "tmpfs", "o": f"size={size_mb}m"}


def covers(place: str, directory: str) -> bool:
    """Whether a volume at this place contains the directory."""
    return f"{directory}/".startswith(f"{place.rstrip('/')}/")
