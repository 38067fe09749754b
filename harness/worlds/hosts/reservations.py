"""Examines hosts, reserves them for a run, and frees them again."""

import json
import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.own_processes import is_alive, unique_id
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.hosts.shell import HostShell, on_each
from sunder.harness.worlds.nodes.agents import host as agent
from sunder.harness.worlds.nodes.lease import LEASE_S

AGENT_S = 30.0
PYTHON = (3, 11)

NETWORK = "cat /proc/sys/kernel/random/boot_id; readlink /proc/self/ns/net"
"""Prints what `_identify_own_network` returns on this machine."""


class Reservation(msgspec.Struct, frozen=True):
    """The run that reserved a host, and the `unique_id` of the run's process."""

    run: str
    owner: str


class Facts(msgspec.Struct, frozen=True):
    """The output of `host.py inspect` (harness/worlds/nodes/agents/host.py)."""

    root: bool
    python: str
    """The version, such as `3.11`."""
    machine: str
    """The architecture of the host, such as `x86_64`."""
    system: str
    address: str
    """The host's IPv4 address for connections from the other hosts. Empty if it has none."""
    cached: tuple[str, ...]
    """The Python packages that earlier runs installed."""
    mark: Reservation | None
    held: bool
    """Whether the host has a reservation that has not expired."""
    foreign: tuple[str, ...]
    """Paths that sunder needs, but that already contain files of other programs."""

    @property
    def in_use(self) -> bool:
        """Whether the host is reserved for a run that may still be in progress."""
        return self.mark is not None and self.held and not is_over(self.mark)


async def inspect_host(shell: HostShell, packages: Iterable[str] = ()) -> Facts:
    """Examines a host. Raises NodeProblem if it cannot run a node."""
    host = shell.host
    if (await shell.run(NETWORK)).output.split() == _identify_own_network():
        raise NodeProblem(
            f"Port {host.port} of {host.called} leads to this machine, and faults would disturb sunder itself: use another host."
        )
    # Without dpkg, the packages cannot be checked.
    lacking = t"""
for each in python3 iptables ss; do command -v $each >/dev/null || echo $each; done
command -v dpkg-query >/dev/null || exit
for each in {[*packages]}; do dpkg-query -W -f '${{Status}}' $each 2>/dev/null | grep -q '^install ok' || echo $each; done"""
    if missing := (await shell.run(lacking)).output.split():
        raise NodeProblem(f"{host.called} lacks {', '.join(missing)}: install it there (apt-get install).")
    # Every host has the addresses of the loopback interface, but the others cannot reach it there.
    usual = "" if host.address.startswith("127.") else host.address
    answer = await _agent(shell, "inspect", host.cluster_address or usual)
    facts = msgspec.convert({**answer, "mark": answer["mark"] or None}, Facts)
    if not facts.root:
        raise NodeProblem(f"{host.called}: {host.user} is not root. Set `sudo: true`, or log in as root.")
    if tuple(map(int, facts.python.split("."))) < PYTHON:
        raise NodeProblem(
            f"{host.called} has Python {facts.python}: nodes need {PYTHON[0]}.{PYTHON[1]} or newer."
        )
    if not facts.address:
        raise NodeProblem(
            f"{host.called} has no IPv4 address, but partitions need one: assign one to the interface that connects the hosts."
        )
    return facts


def _identify_own_network() -> list[str] | None:
    """Returns the boot and the network namespace of this process, or None if this is not Linux."""
    if sys.platform != "linux":
        return None
    return [Path("/proc/sys/kernel/random/boot_id").read_text().strip(), os.readlink("/proc/self/ns/net")]


def check_addresses(inspected: Iterable[tuple[Host, Facts]]) -> None:
    """Raises NodeProblem unless each host has an address of its own for the others."""
    owners: dict[str, Host] = {}
    for host, facts in inspected:
        if (other := owners.setdefault(facts.address, host)) is not host:
            raise NodeProblem(
                f"{other.called} and {host.called} both have the address {facts.address}. If they are one machine, list it "
                "once. Otherwise, give each the `cluster_address` at which the other hosts reach it."
            )


async def reserve_host(shell: HostShell, run: str, facts: Facts) -> list[str]:
    """Reserves the host for the run. Raises NodeProblem if this is not possible.

    First removes the files and processes of a dead run from the host. Returns a list of them.
    """
    host = shell.host
    undone: list[str] = []
    if facts.foreign:
        raise NodeProblem(
            f"{host.called} has files at {', '.join(facts.foreign)} that sunder did not create: move them away, or use another host."
        )
    if facts.in_use:
        assert facts.mark is not None
        raise NodeProblem(
            f"{host.called} is in use by the run {facts.mark.run}: wait until it ends. If it was killed, the host is free again "
            f"after {LEASE_S:g} s."
        )
    if facts.mark is not None:
        undone = await free_host(shell, facts.mark.run or "any")
    if not (await _agent(shell, "reserve", run, unique_id()))["reserved"]:
        raise NodeProblem(f"{host.called} has just been reserved by another run: wait until it ends.")
    return undone


def is_over(reservation: Reservation) -> bool:
    """Whether the process that reserved the host is known to be dead.

    Returns False for processes of other machines, because they cannot be checked.
    """
    same_boot = reservation.owner.partition("/")[0] == unique_id().partition("/")[0]
    return same_boot and not is_alive(reservation.owner)


async def free_host(shell: HostShell, run: str, *, everything: bool = False) -> list[str]:
    """Ends the run's reservation of the host: undoes all faults, and removes the run's files.

    Does nothing if this run has not reserved the host. If `everything` is True, also removes the installed Python
    packages, unless another run has reserved the host.
    """
    more = ("all",) if everything else ()
    return [str(each) for each in (await _agent(shell, "free", run, *more))["undone"]]


def reap_hosts(
    hosts: Sequence[Host], *, dry_run: bool = False
) -> list[tuple[Host, list[str] | NodeProblem | None]]:
    """Removes everything that dead runs left on the hosts, including installed Python packages.

    Returns the result for each host: a list of what was removed, an error, or None if the host is still in use.
    """

    async def clean(shell: HostShell) -> list[str] | None:
        facts = await inspect_host(shell)
        if facts.in_use:
            return None
        if dry_run:
            left = [f"would end its reservation for the run {facts.mark.run}"] if facts.mark else []
            return left + [f"would remove {agent.CACHE}/{name}" for name in facts.cached]
        return await free_host(shell, facts.mark.run if facts.mark else "any", everything=True)

    return list(zip(hosts, on_each(hosts, clean), strict=True))


def release_hosts(hosts: dict[str, Host], run: str) -> dict[str, str]:
    """Frees all these hosts at the same time. Returns an error message for each node whose host could not be freed."""
    results = on_each(hosts.values(), lambda shell: free_host(shell, run))
    return {
        name: str(result)
        for name, result in zip(hosts, results, strict=True)
        if isinstance(result, NodeProblem)
    }


async def _agent(shell: HostShell, *words: str) -> dict[str, Any]:
    """Runs `host.py` on the host. The program need not be installed there."""
    limit_s = 5 * AGENT_S if words[0] == "free" else AGENT_S  # `free` also runs the user's own heal commands
    reply = await shell.run(t"python3 -I -S - {words}", limit_s, Path(agent.__file__).read_bytes())
    try:
        return json.loads(reply.output.strip().splitlines()[-1])
    except ValueError, IndexError:
        reason = reply.output.strip()[-300:] or reply.status
        raise NodeProblem(f"{shell.host.called}: `host.py {words[0]}` failed: {reason}") from None
