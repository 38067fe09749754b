"""Lets Docker Compose start a private copy of a project.

The copy has its own names, networks and volumes, publishes no ports, and gets copies of the files that it could change.
So a run disturbs neither other runs nor the user's own project. Compose interprets everything else.
"""

import asyncio
import contextlib
import tarfile
from collections.abc import Mapping
from ipaddress import IPv4Network, ip_network
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any
from zlib import crc32

import msgspec

from sunder.harness.common.tasks import concurrently, explain_delay
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project, Service
from sunder.harness.worlds.containers.engine import DockerProblem, open_engine
from sunder.harness.worlds.containers.foreign import ForeignContainers, covers, make_tmpfs
from sunder.harness.worlds.containers.lifecycle import adapt_program
from sunder.harness.worlds.containers.node import SDK_FILE, SDK_FILE_IN_MEMORY, ContainerNode
from sunder.harness.worlds.containers.roles import NODE, OTHER, find_network
from sunder.harness.worlds.nodes.node import NotReady, RunningNode, connection_problem, reason_in
from sunder.harness.worlds.nodes.program import SDK_OUTPUT, Program
from sunder.harness.worlds.nodes.provider import archive


class ComposeContainers(ForeignContainers):
    """Provides the containers of a compose project."""

    def __init__(
        self,
        project: Project,
        roles: Mapping[str, str],
        image_tag: str,
        run_folder: Path,
        *,
        start_seconds: float,
        **options: Any,
    ) -> None:
        """`options` are the other arguments of `ForeignContainers`."""
        super().__init__([name for name in roles if roles[name] != OTHER], image_tag, run_folder, **options)
        self._others = tuple(name for name in roles if roles[name] == OTHER)
        self.other_logs = self._others
        self._project = project
        self._roles = roles
        self._start_seconds = start_seconds
        self._subnets: dict[str, IPv4Network] = {}
        self._volumes: dict[str, Any] = {}
        self._copies: dict[Path | tuple[str, str], tuple[Path, str, str]] = {}
        """The files and directories to copy, each with its service and its path there. Services share directories."""

    async def prepare(self) -> dict[str, str]:
        await self._create(self._check_engine)
        self._folder.mkdir(parents=True, exist_ok=True)
        self._project = await self._create(compose.build_images, self._project)
        for number, name in enumerate(self._project.networks):
            self._subnets[name] = await self._create(
                self._make_subnet, name, number, self._fixed_subnet(name)
            )
        content = msgspec.json.encode(self._make_private_copy())
        await self._run_compose(content, "create")
        await self._create(self._copy_files)
        try:
            async with asyncio.timeout(self._start_seconds):
                with explain_delay(
                    "the compose project", lambda: "a condition in `depends_on` is not met yet"
                ):
                    await self._run_compose(content, "start")
        except TimeoutError:
            raise NotReady(
                f"The services did not start within {self._start_seconds:g} s: read the logs of those that others depend on."
            ) from None
        network = find_network(self._project, self._roles)
        self._addresses = {name: self._address(name, network) for name in self._nodes}
        for name, service in self._project.services.items():
            own = service.get("networks", {})
            for known in {
                name,
                service.get("hostname", name),
                *(a for n in own.values() for a in n["aliases"]),
            }:
                self.names.setdefault(known, []).extend(
                    self._address(name, each) for each in ([network] if network in own else [*own][:1])
                )
        return dict(self._addresses)

    async def machine(self, node: str, program: Program) -> ContainerNode:
        made = await self._attach(node, adapt_program(program, self._project, node))
        if self._project.services[node].get("restart", "no") != "no":
            await made.await_last_restart(self._began_ns)
        await made.launch()
        made.service = self._project.services[node]
        return made

    async def check(self, nodes: Mapping[str, RunningNode]) -> None:
        await super().check(nodes)
        await self._create(self._check_jobs)

    async def watch_others(self) -> dict[str, RunningNode]:
        idle = Program(port=0, ready=connection_problem)
        others = await concurrently(
            self._attach(name, adapt_program(idle, self._project, name)) for name in self._others
        )
        await concurrently(each.adopt(self._began_ns) for each in others)
        return {each.name: each for each in others}

    def _check_jobs(self) -> None:
        """Raises NotReady if a service without faults has failed, because it may have had to prepare the database."""
        with open_engine() as client:
            for name in self._others:
                state = client.api.inspect_container(self._ids[name])["State"]
                if state["Status"] == "exited" and state["ExitCode"]:
                    log = client.api.logs(self._ids[name], tail=200).decode(errors="replace")
                    raise NotReady(
                        f"The service {name} exited with status {state['ExitCode']}; {reason_in(log)}. If the database "
                        "does not need it, give it a profile in the compose file."
                    )

    async def _run_compose(self, content: bytes, command: str) -> None:
        process = await asyncio.create_subprocess_exec(
            *compose.make_command(f"sunder-{self.run_id}", command),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            printed, _ = await process.communicate(content)
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        if process.returncode:
            reason = compose.explain_failure(printed.decode(errors="replace")).replace(
                f"sunder-{self.run_id}-", ""
            )
            raise NotReady(f"Docker Compose could not {command} the services: {reason}")

    # The private copy

    def _make_private_copy(self) -> Project:
        project = self._project
        for name, definition in project.volumes.items():
            options = definition.get("driver_opts", {})
            # Other options lead to files outside of the engine, which belong to the user.
            self._add_volume(name, options if options.get("type") == "tmpfs" else {})
        services = {name: self._rewrite(name, each) for name, each in project.services.items()}
        return msgspec.structs.replace(
            project,
            services=services,
            networks={name: {"external": True, "name": self._network(name)} for name in project.networks},
            volumes=self._volumes,
        )

    def _rewrite(self, name: str, service: Service) -> Service:
        own = {key: value for key, value in service.items() if key != "ports"}
        own["container_name"] = f"sunder-{self.run_id}-{name}"
        own["labels"] = {**own.get("labels", {}), **self.label(), "sunder.node": name}
        own["logging"] = {"driver": "json-file"}
        own["volumes"] = [new for each in own.get("volumes", ()) if (new := self._rewrite_volume(name, each))]
        if self._keeps_data(name) and not any(covers(each["target"], self._data) for each in own["volumes"]):
            own["volumes"].append(self._keep_data_in_memory(name))
        if "networks" in own:
            # Without a fixed address, a container could get that of another one when both restart.
            own["networks"] = {
                network: {**attachment, "ipv4_address": self._address(name, network)}
                for network, attachment in own["networks"].items()
            }
        if self._gets_sdk_file(name):
            own["environment"] = {**own.get("environment", {}), SDK_OUTPUT: SDK_FILE}
        else:
            own["environment"] = {SDK_OUTPUT: SDK_FILE_IN_MEMORY, **own.get("environment", {})}
        return own

    def _rewrite_volume(self, service: str, volume: dict[str, Any]) -> dict[str, Any]:
        """Replaces a mount of the user's files with one of a copy, if any service could change them.

        Returns nothing for a single file, which is copied into the container itself.
        """
        source, target = compose.find_source(volume), volume["target"]
        if source is None or compose.is_interface(source):
            return volume
        mounts = [m for each in self._project.services.values() for m in each.get("volumes", ())]
        sharing = [each for each in mounts if compose.find_source(each) == source]
        if all(each.get("read_only") for each in sharing):
            return volume
        if source.is_file():
            self._copies[service, target] = (source, service, target)
            return {}
        is_data = self._keeps_data(service) and target.rstrip("/") == self._data.rstrip("/")
        if is_data and len(sharing) == 1:
            return self._keep_data_in_memory(service)
        is_of_data = any(each["target"].rstrip("/") == self._data.rstrip("/") for each in sharing)
        if source.is_dir() and not (is_of_data or volume.get("read_only")):
            self._copies.setdefault(source, (source, service, target))
        name = self._add_volume(f"folder-{crc32(bytes(source)):08x}", {})
        return {
            "type": "volume",
            "source": name,
            "target": target,
            "read_only": volume.get("read_only", False),
        }

    def _keep_data_in_memory(self, service: str) -> dict[str, Any]:
        name = self._add_volume(f"data-of-{service}", make_tmpfs(self._data_mb))
        return {"type": "volume", "source": name, "target": self._data}

    def _add_volume(self, name: str, options: Mapping[str, str]) -> str:
        self._volumes[name] = {"name": f"sunder-{self.run_id}-{name}", "labels": self.label()}
        self._volumes[name] |= {"driver_opts": options} if options else {}
        return name

    def _keeps_data(self, service: str) -> bool:
        return self._roles[service] == NODE and bool(self._data)

    def _gets_sdk_file(self, name: str) -> bool:
        service = self._project.services[name]
        is_free = SDK_OUTPUT not in service.get("environment", {})
        return is_free and not service.get("read_only")

    def _fixed_subnet(self, network: str) -> IPv4Network | None:
        """Returns the subnet of the file, if a service has a fixed address in it. Other files may mention this address."""
        services = self._project.services.values()
        if not any(each.get("networks", {}).get(network, {}).get("ipv4_address") for each in services):
            return None
        pools = self._project.networks[network].get("ipam", {}).get("config", ())
        subnets = [ip_network(each["subnet"], strict=False) for each in pools if "subnet" in each]
        for subnet in subnets:
            if isinstance(subnet, IPv4Network):
                return subnet
        raise DockerProblem(
            f"The network {network} has fixed addresses: add its `subnet` to the compose file."
        )

    def _address(self, service: str, network: str) -> str:
        services = self._project.services
        fixed = {
            name: each.get("networks", {}).get(network, {}).get("ipv4_address")
            for name, each in services.items()
        }
        # Compose files usually choose low addresses, so the other services get high ones.
        highest = (str(self._subnets[network][-2 - number]) for number in range(len(services) + 1))
        free = [each for each in highest if each not in fixed.values()]
        return fixed[service] or free[[name for name in services if not fixed[name]].index(service)]

    def _copy_files(self) -> None:
        """Finds the new containers, and copies files into them. Raises DockerProblem if this fails."""
        with open_engine() as client:
            api: Any = client.api
            for name in self._project.services:
                self._ids[name] = api.inspect_container(f"sunder-{self.run_id}-{name}")["Id"]
                if self._gets_sdk_file(name):
                    api.put_archive(self._ids[name], "/", archive({SDK_FILE: b""}, 0o666))
            for source, service, target in self._copies.values():
                # The engine writes into a volume even if the container's own files are read-only.
                place, name = (target, ".") if source.is_dir() else ("/", target.lstrip("/"))
                with TemporaryFile() as content:
                    try:
                        with tarfile.open(fileobj=content, mode="w") as tar:
                            tar.add(source.resolve(), name)
                    except OSError as trouble:
                        raise DockerProblem(
                            f"{source} could not be copied for the test: {trouble}. If it contains the data of the database, add "
                            f"`data = {target!r}` to the class of the database, so that each test starts without data."
                        ) from None
                    content.seek(0)
                    api.put_archive(self._ids[service], place, content)
