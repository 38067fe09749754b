"""Reserves the hosts for one run, and frees them at the end. Finds out which faults work on them."""

import asyncio
import logging
import platform
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path

from sunder.harness.common import limits, scratch
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support
from sunder.harness.core.spec.world import Check, Diagnosis
from sunder.harness.worlds.hosts import reservations
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.hosts.service import ServiceNode
from sunder.harness.worlds.hosts.shell import HostShell, HostTunnel, on_each
from sunder.harness.worlds.nodes import dependencies, diagnosis
from sunder.harness.worlds.nodes.agents import host as agent
from sunder.harness.worlds.nodes.lease import LEASE_S
from sunder.harness.worlds.nodes.mechanism import common
from sunder.harness.worlds.nodes.program import SITE, Program
from sunder.harness.worlds.nodes.provider import Provider, pack
from sunder.harness.worlds.nodes.remote import unpack, write_file
from sunder.harness.worlds.nodes.shell_node import ShellNode

LOGGER = logging.getLogger(__name__)

UPLOAD_S = 300.0


class Hosts(Provider):
    def __init__(self, hosts: Mapping[str, Host], run_folder: Path, *, packages: Iterable[str] = ()) -> None:
        """`hosts` maps the names of nodes to their hosts.

        `packages` are Debian packages that the hosts must have.
        """
        super().__init__(hosts, run_folder)
        self._hosts = dict(hosts)
        self._packages = tuple(packages)
        self._installing: asyncio.Task[None] | None = None
        self._shells: dict[str, HostShell] = {}
        self._facts: dict[str, reservations.Facts] = {}
        self._reserved: dict[str, Host] = {}
        self._made: dict[str, ShellNode] = {}
        self._copied: dict[str, int] = {}
        """For each node, how many bytes of its log this machine has."""
        self._tunnels: list[HostTunnel] = []

    def examine(self) -> dict[str, Support]:
        return examine_hosts(tuple(self._hosts.values())).supports

    async def prepare(self) -> dict[str, str]:
        """Reserves all hosts. Raises NodeProblem if this fails."""
        self._folder.mkdir(parents=True, exist_ok=True)
        self._shells = {node: HostShell(host, self.run_id) for node, host in self._hosts.items()}
        await concurrently(self._inspect(node) for node in self._hosts)
        reservations.check_addresses((host, self._facts[node]) for node, host in self._hosts.items())
        await concurrently(self._reserve(node) for node in self._hosts)
        return {node: self._facts[node].address for node in self._hosts}

    async def machine(self, node: str, program: Program) -> ShellNode:
        shell = self._shells[node]
        if SITE in program.environment.get("PYTHONPATH", ""):  # the program needs sunder's Python packages
            self._installing = self._installing or asyncio.create_task(self._install_dependencies())
            await self._installing
        await unpack(shell, await asyncio.to_thread(pack, program.trees), "/", UPLOAD_S)
        address = self._facts[node].address
        kind = ServiceNode if program.start else ShellNode
        made = self._made[node] = kind(node, address, shell, program)
        if not self._hosts[node].is_at(address):
            tunnel = await limits.in_thread(UPLOAD_S, HostTunnel, self._hosts[node], address, program.port)
            self._tunnels.append(tunnel)
            made.tunnel_port = tunnel.port
        await made.write_files()
        return made

    async def copy_log(self, node: str) -> None:
        """Fetches only what is new."""
        try:
            if node in self._made and self._shells[node].is_leased:
                offset = 0 if self._made[node].has_log_shrunk else self._copied.get(node, 0)
                new = await self._made[node].read_log(offset)
                with self.log(node).open("ab") as file:
                    file.truncate(offset)
                    self._copied[node] = offset + file.write(new)
            else:
                self.unread[node] = "the connection to its host was lost"
        except (NodeProblem, OSError) as trouble:
            self.unread[node] = str(trouble)

    async def collect(self, node: str) -> None:
        if node in self._shells:
            with closing(self._shells[node]):
                self._copied.pop(node, None)  # the whole log shows whether it was emptied between two polls
                await self.copy_log(node)

    def release(self) -> None:
        """Undoes all faults on the hosts and frees them. Keeps the installed Python packages for later runs."""
        while self._tunnels:
            self._tunnels.pop().close()
        for shell in self._shells.values():
            shell.kill()
        reserved, self._reserved = self._reserved, {}
        for node, trouble in reservations.release_hosts(reserved, self.run_id).items():
            LOGGER.warning(
                "The host of %s could not be freed (%s). All faults on it end within %g s. Then run `sunder reap --hosts FILE`.",
                node,
                trouble,
                LEASE_S,
            )

    async def _inspect(self, node: str) -> None:
        self._facts[node] = await reservations.inspect_host(self._shells[node], self._packages)

    async def _reserve(self, node: str) -> None:
        host, shell, facts = self._hosts[node], self._shells[node], self._facts[node]
        # Add the host to the list before reserving it, so that `release` frees it even if the reservation is
        # interrupted.
        self._reserved[node] = host
        for undone in await self._change(reservations.reserve_host(shell, self.run_id, facts)):
            LOGGER.info("%s: cleaned up after an earlier run: %s", node, undone)
        await write_file(shell, f"{agent.HOME}/host.py", Path(agent.__file__).read_bytes())
        await shell.check_output(
            t"( cd / && exec setsid python3 -I -S {agent.HOME}/host.py hold {LEASE_S:g} "
            t">{agent.HOME}/host.log 2>&1 </dev/null & )\n"
            t"( for poll in $(seq 100); do [ -e {agent.LEASE} ] && exit; sleep 0.05; done; cat {agent.HOME}/host.log; false )"
        )
        shell.lease()

    async def _install_dependencies(self) -> None:
        names = {
            node: f"site-{dependencies.packages_digest(facts.python, facts.machine)}"
            for node, facts in self._facts.items()
        }
        packed: dict[str, bytes] = {}
        with scratch.folder("wheels") as folder:
            for node, name in names.items():
                facts = self._facts[node]
                if name not in (*facts.cached, *packed):
                    packed[name] = await limits.in_thread(
                        None, _fetch, folder / name, facts
                    )  # pip has a limit of its own

        async def install(node: str, name: str) -> None:
            shell = self._shells[node]
            if name not in self._facts[node].cached:
                part = f"{agent.CACHE}/{name}.{self.run_id}"
                await unpack(shell, packed[name], part, UPLOAD_S)
                place = t"mv -T {part} {agent.CACHE}/{name} || rm -rf {part}"
                await shell.run(t"python3 -m compileall -q {part}; {place}", UPLOAD_S)
            await shell.check_output(t"ln -sfn {agent.CACHE}/{name} {SITE}")

        await concurrently(install(*each) for each in names.items())


def _fetch(site: Path, facts: reservations.Facts) -> bytes:
    machine = None if facts.machine == platform.machine() else facts.machine
    dependencies.fetch(site, facts.python, machine)
    return pack({"/": site})


def examine_hosts(hosts: tuple[Host, ...]) -> Diagnosis:
    """Tries each way of injecting faults on every host. The result also lists hosts that cannot be reached."""
    found = [
        (Check(host.called, "cannot run a node", str(result)), diagnosis.without(str(result)))
        if isinstance(result, NodeProblem)
        else result
        for host, result in zip(hosts, on_each(hosts, _examine), strict=True)
    ]
    supports = common({check.what: supports for check, supports in found})
    return Diagnosis(supports, tuple(check for check, _ in found))


async def _examine(shell: HostShell) -> tuple[Check, dict[str, Support]]:
    facts = await reservations.inspect_host(shell)
    used = f"; in use by the run {facts.mark.run}" if facts.mark and facts.held else ""
    found = f"{facts.system}, Python {facts.python}, {facts.machine}{used}"
    return Check(shell.host.called, found), await diagnosis.try_faults(shell)
