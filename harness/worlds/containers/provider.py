"""Provides the containers and the network for one run. Finds out which faults work in containers."""

import contextlib
import logging
import os
import secrets
import time
from collections.abc import Callable, Iterable, Iterator
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any, cast

import docker.errors
import docker.types

from sunder.harness.common import own_processes, scratch, screen
from sunder.harness.core.spec.database import DIRECTORY
from sunder.harness.core.spec.running_world import Support
from sunder.harness.core.spec.world import Check, Diagnosis
from sunder.harness.worlds.containers import image
from sunder.harness.worlds.containers.building import NoImage, exists
from sunder.harness.worlds.containers.engine import (
    BUILD_S,
    OWNER_LABEL,
    POLL_S,
    UNCONFINED,
    ContainerShell,
    DockerProblem,
    Engine,
    call,
    call_async,
    engine,
    labels,
    open_engine,
    run_once,
)
from sunder.harness.worlds.containers.own_node import OwnNode
from sunder.harness.worlds.containers.reap import REMOVAL_S, reap_containers, remove
from sunder.harness.worlds.containers.recent_probes import recall
from sunder.harness.worlds.nodes import diagnosis
from sunder.harness.worlds.nodes.children import CAPABILITY, AccountedChildren
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import NotReady
from sunder.harness.worlds.nodes.program import LOG, Program
from sunder.harness.worlds.nodes.provider import Provider, choose_address
from sunder.harness.worlds.nodes.shell_node import ShellNode

LOGGER = logging.getLogger(__name__)

DEFAULT = "default"
"""The name of the network, unless a compose file names others."""

MOVABLE = Support("new-address", "SIGKILL, then the container joins its networks with new addresses")


class Containers(Provider):
    def __init__(
        self,
        nodes: Iterable[str],
        image_tag: str,
        run_folder: Path,
        *,
        families: tuple[str, ...] = (),
        leave_running: bool = False,
        isolated: bool = True,
    ) -> None:
        """`families` are the families of faults to inject. Containers get the privileges that these faults need.

        With `isolated`, the containers can reach only each other and this machine.
        """
        super().__init__(nodes, run_folder)
        self._image = image_tag
        self._mechanisms = diagnosis.select_mechanisms(families)
        self._leave_running = leave_running
        self.keep_file: Path | None = None
        """If `keep` may be called, the file that it creates. Until then, the containers of a killed run are removed."""
        self._isolated = isolated
        self._addresses: dict[str, str] = {}
        self._former: list[str] = []
        """The addresses that nodes have given up, the oldest first."""
        self._clients: list[Engine] = []
        self._is_clean = True
        """Whether the engine has no containers or networks of this run."""
        self._has_faults = True
        """Whether containers of the user may still have faults."""

    def keep(self) -> None:
        if self.keep_file is not None:
            self.keep_file.write_text("The containers of this run stay while this file exists.\n")
            self._leave_running = self.stays_reachable = True

    def label(self) -> dict[str, str]:
        """Returns the labels for a container, network or volume of this run."""
        return labels(self.run_id, keep=self._leave_running or self.keep_file or False)

    def examine(self) -> dict[str, Support]:
        question = self._image, diagnosis.script(), devices(diagnosis.MECHANISMS)
        with open_engine() as client:
            printed = recall(
                question,
                lambda: _try_mechanisms(client, self._image),
                lambda printed: all(each.mechanism for each in _read_supports(printed).values()),
            )
        return _read_supports(printed)

    async def prepare(self) -> dict[str, str]:
        """Creates the network, and returns the nodes' addresses. Raises DockerProblem if this fails."""
        await self._create(self._check_engine)
        self._folder.mkdir(parents=True, exist_ok=True)
        subnet = await self._create(self._make_subnet, DEFAULT, 0)
        self._addresses = {node: str(subnet[-2 - number]) for number, node in enumerate(self._nodes)}
        self.names.update((node, [address]) for node, address in self._addresses.items())
        return dict(self._addresses)

    async def machine(self, node: str, program: Program) -> ShellNode:
        self.log(node).write_bytes(b"")
        try:
            client, container = await self._create(self._make_container, node, program)
        except docker.errors.APIError as trouble:
            raise NotReady(
                f"The engine could not start a container: {trouble.explanation or trouble}"
            ) from trouble
        made = OwnNode(node, self._addresses[node], ContainerShell(node, client, container), program)
        made.children = AccountedChildren(node, made.remote, "/run")
        await made.write_files()
        return made

    async def move(self, node: str) -> str:
        try:
            moved = await self._create(self._reconnect, f"sunder-{self.run_id}-{node}")
        except docker.errors.APIError as trouble:
            raise DockerProblem(
                f"The engine could not give {node} a new address: {trouble.explanation}"
            ) from None
        for addresses in self.names.values():
            addresses[:] = [moved.get(each, each) for each in addresses]
        self._addresses[node] = moved[self._addresses[node]]
        return self._addresses[node]

    def _reconnect(self, container: str) -> dict[str, str]:
        """Returns the new address for each old one. A former address is used again only if no other is free."""
        moved: dict[str, str] = {}
        with open_engine() as client:
            api: Any = client.api
            taken = {
                cast("dict[str, str]", place["IPAMConfig"] or {}).get("IPv4Address") or place["IPAddress"]
                for each in api.containers(all=True, filters={"name": f"sunder-{self.run_id}"})
                for place in each["NetworkSettings"]["Networks"].values()
            }
            for network, place in api.inspect_container(container)["NetworkSettings"]["Networks"].items():
                subnet = IPv4Network(api.inspect_network(network)["IPAM"]["Config"][0]["Subnet"])
                old = place["IPAMConfig"]["IPv4Address"]
                moved[old] = choose_address(subnet, taken, self._former)
                self._former.append(old)
                api.disconnect_container_from_network(container, network)
                links = [each.split(":") for each in place["Links"] or ()]
                api.connect_container_to_network(
                    container, network, moved[old], aliases=place["Aliases"], links=links
                )
        return moved

    def release(self) -> None:
        """Removes the containers and the network, but not the logs."""
        if not self._is_clean and not self._leave_running:
            try:
                call(REMOVAL_S + POLL_S, self._remove_all)
            except Exception as trouble:
                LOGGER.warning(
                    "Containers of run %s could not be removed (%s): run `sunder reap`.", self.run_id, trouble
                )
            self._is_clean = True  # further calls would only fail in the same way
        while self._clients:
            self._clients.pop().close()

    def _remove_all(self) -> None:
        with open_engine() as client:
            left = remove(client, self.run_id, has_faults=self._has_faults)
        for part in left:
            if part.unrepaired:
                screen.note(part.unrepaired)
        if names := [part.name for part in left if not part.unrepaired]:
            raise DockerProblem(f"the engine could not remove {', '.join(names)}")

    def _check_engine(self) -> None:
        client = engine()
        self._clients.append(client)
        if not exists(client, self._image):
            raise NoImage(f"The image {self._image} has just been removed: try again, and sunder builds it.")
        # Remove the leftovers of earlier runs. If the engine cannot remove all of them, start this run anyway.
        for problem in reap_containers(client, all=False, wait_seconds=5.0).unrepaired:
            screen.note(problem)
        own_processes.end_orphans(wait_seconds=0.0)
        scratch.remove_orphans()
        self._is_clean = False

    async def _create[T](self, create: Callable[..., T], *args: Any) -> T:
        """Runs a blocking function in a thread. The function continues even if this task is cancelled."""
        return await self._change(call_async(BUILD_S, create, *args))

    def _network(self, name: str) -> str:
        return f"sunder-{self.run_id}" + ("" if name == DEFAULT else f"-{name}")

    def _make_subnet(self, network: str, number: int, fixed: IPv4Network | None = None) -> IPv4Network:
        """Creates a network for the run. `number` is 0 for the run's first network.

        If another run has just taken a subnet, tries the next one. Waits for a `fixed` subnet instead.
        """
        return create_network(
            self._clients[0],
            self._network(network),
            self._await_subnet(fixed) if fixed else free_subnets(),
            labels=self.label(),
            options={"com.docker.network.bridge.name": name_bridge(self.run_id, number)},
            internal=self._isolated,
        )

    def _await_subnet(self, subnet: IPv4Network) -> Iterator[IPv4Network]:
        """Yields the subnet again and again while another run uses it. Raises DockerProblem if anything else does."""
        deadline, retries = time.monotonic() + BUILD_S, 1  # the other run may have ended just now
        while time.monotonic() < deadline and retries >= 0:
            yield subnet
            owners = [
                each["Labels"][OWNER_LABEL]
                for each in self._clients[0].api.networks(filters={"label": OWNER_LABEL})
                if any(pool["Subnet"] == str(subnet) for pool in each["IPAM"]["Config"])
            ]
            retries = 1 if any(map(own_processes.is_alive, owners)) else retries - 1
            time.sleep(POLL_S)
        raise DockerProblem(
            f"The compose file has fixed addresses in {subnet}, but another network uses this range: stop that project "
            "(docker compose down), or remove `ipv4_address` from the file."
        )

    def _make_container(self, name: str, program: Program) -> tuple[Engine, str]:
        # Create a new client for this thread, because the SDK's clients are not thread-safe.
        client = engine()
        self._clients.append(client)
        mount = docker.types.Mount
        mounts = [
            mount(path, str(tree.resolve()), "bind", read_only=True) for path, tree in program.trees.items()
        ]
        # Without SYS_PTRACE, root cannot see which ports the processes of other users have open.
        capabilities = {
            "NET_ADMIN",
            "NET_RAW",
            "SYS_PTRACE",
            *(c for each in self._mechanisms for c in each.capabilities),
        }
        options = {
            "hostname": name,
            "cap_add": sorted(capabilities),
            "devices": devices(self._mechanisms),
            "security_opt": UNCONFINED if "SYS_ADMIN" in capabilities else [],
            "mounts": [*mounts, mount(LOG, str(self.log(name)), "bind")],
            "tmpfs": {DIRECTORY: f"size={program.directory_mb}m"},
            "log_config": docker.types.LogConfig(type="none"),
        }
        made = ""
        try:
            made = self._make(
                client, self._image, name, options | {"cap_add": sorted({*capabilities, CAPABILITY})}
            )
            client.api.start(made)
        except docker.errors.APIError:  # without this right, the verdict says that children are not watched
            if made:
                client.api.remove_container(made, force=True)
            made = self._make(client, self._image, name, options)
            client.api.start(made)
        return client, made

    def _make(self, client: Engine, image: str, node: str, options: dict[str, Any]) -> str:
        """Creates a node's container, but does not start it. `options` are for `containers.create` of the SDK."""
        network = self._network(DEFAULT)
        endpoint = client.api.create_endpoint_config(ipv4_address=self._addresses[node], aliases=[node])
        return client.containers.create(
            image,
            name=f"sunder-{self.run_id}-{node}",
            labels=self.label() | {"sunder.node": node},
            network=network,
            networking_config={network: endpoint},
            **{"log_config": docker.types.LogConfig(type="json-file"), **options},
        ).id


def name_bridge(run: str, number: int) -> str:
    """Names the bridge of one of a run's networks. Linux allows 15 characters.

    >>> name_bridge("0123456789", 0), name_bridge("0123456789", 10), name_bridge("0123456789", 255)
    ('sunder-01234500', 'sunder-0123450a', 'sunder-012345ff')
    """
    return f"sunder-{run[:6]}{number:02x}"


def create_network(client: Engine, name: str, subnets: Iterable[IPv4Network], **options: Any) -> IPv4Network:
    """Creates a bridge network with the first subnet that the engine accepts, and returns this subnet.

    Its first address is the gateway. `options` are for `create_network` of the SDK. Raises DockerProblem if this fails.
    """
    for subnet in subnets:
        pools = [docker.types.IPAMPool(subnet=str(subnet), gateway=str(subnet[1]))]
        try:
            client.api.create_network(
                name, driver="bridge", ipam=docker.types.IPAMConfig(pool_configs=pools), **options
            )
        except docker.errors.APIError as trouble:
            if "overlap" in str(trouble).lower() or "conflict" in str(trouble).lower():
                continue
            raise DockerProblem(f"The engine could not create a network: {trouble.explanation}") from trouble
        return subnet
    raise DockerProblem("No /24 network is free for the nodes: run `sunder reap` or `docker network prune`.")


AREAS = ("10.213.0.0/16", "172.31.0.0/16", "192.168.0.0/16")
"""The address ranges in which to look for free subnets."""


def free_subnets() -> Iterator[IPv4Network]:
    """Yields the free /24 networks in AREAS. Starts at a random network, so that parallel runs use different ones."""
    taken = list(routes(Path("/proc/net/route").read_text()))
    for area in AREAS:
        subnets = list(IPv4Network(area).subnets(new_prefix=24))
        first = secrets.randbelow(len(subnets))
        for subnet in subnets[first:] + subnets[:first]:
            if not any(subnet.overlaps(route) for route in taken):
                yield subnet


def routes(table: str) -> Iterator[IPv4Network]:
    """Reads the networks from the content of /proc/net/route. Skips the default route."""
    for line in table.splitlines()[1:]:
        fields = line.split()
        # The kernel prints the bytes of an address in reverse order on little-endian machines.
        address, mask = (int.from_bytes(bytes.fromhex(fields[index]), "little") for index in (1, 7))
        if mask:
            yield IPv4Network((address, bin(mask).count("1")))


def examine_containers() -> Diagnosis:
    """Starts a temporary container, and tries each way of injecting faults there.

    Reports a missing engine, or an image that cannot be built, in the result, without raising an error.
    """
    try:
        with open_engine() as client:
            version = Check("engine", f"Docker {client.version()['Version']}")
            try:
                tag = image.provide_node_image(client)
            except NoImage as missing:
                return _unusable(str(missing), version, Check("image", str(missing)))
            return Diagnosis(_read_supports(_try_mechanisms(client, tag)), (version, Check("image", tag)))
    except DockerProblem as missing:
        return _unusable(str(missing), Check("engine", str(missing)))


def _read_supports(printed: str) -> dict[str, Support]:
    return diagnosis.supports(printed) | {MOVABLE.family: MOVABLE}


def _try_mechanisms(client: Engine, tag: str) -> str:
    capabilities = ["NET_ADMIN", *(c for each in diagnosis.MECHANISMS for c in each.capabilities)]
    for granted in (capabilities, capabilities[:1]):
        with contextlib.suppress(docker.errors.APIError):
            _status, printed = run_once(
                client,
                tag,
                ["bash", "-c", diagnosis.script()],
                cap_add=granted,
                devices=devices(diagnosis.MECHANISMS),
                security_opt=UNCONFINED if "SYS_ADMIN" in granted else [],
                network_mode="none",
            )
            return printed
    return ""


def devices(mechanisms: Iterable[type[Mechanism]]) -> list[str]:
    """Returns the devices that a container needs for these mechanisms. Leaves out those that this machine lacks."""
    needed = [device for each in mechanisms for device in each.devices]
    return [f"{device}:{device}:rwm" for device in needed if os.path.exists(device)]


def _unusable(remedy: str, *checks: Check) -> Diagnosis:
    return Diagnosis(diagnosis.without(remedy), checks)
