"""Provides the containers in the emulated machine. During a run, they do not need the Docker engine."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

from sunder.harness.worlds.containers.engine import Engine
from sunder.harness.worlds.containers.provider import Containers
from sunder.harness.worlds.nodes.remote import Remote
from sunder.harness.worlds.vm.build import NODES

ENTER = """
echo $$ >/sys/fs/cgroup/docker/$1/cgroup.procs
echo 99000000 >/proc/$$/timerslack_ns
nsenter --target $2 --net bash -c 'ip route change $(ip route show dev eth0 scope link) dev eth0 quickack 1
echo 0 >/proc/sys/net/ipv4/tcp_early_retrans'
mapfile -d '' variables </proc/$2/environ
exec env --ignore-environment "${variables[@]}" nsenter --target $2 --all bash --noprofile --norc
"""
"""Opens a shell in the container $1, whose first process is $2.

In the emulator, each wake-up of the idle machine is expensive. So the timers of the container's processes may be up to
99 ms late, which lets several timers expire together. Also, TCP acknowledges packets at once and does not probe for
lost ones, which saves two timers.
"""


class EmulatedContainers(Containers):
    def __init__(self, nodes: tuple[str, ...], run_folder: Path, families: tuple[str, ...]) -> None:
        # The machine shuts down after the run, so nothing has to be removed.
        super().__init__(nodes, NODES, run_folder, families=families, leave_running=True)

    def _shell(self, node: str, client: Engine, container: str) -> Remote:
        return _Shell(node, container, client.api.inspect_container(container)["State"]["Pid"])


class _Shell(Remote):
    """A shell whose input and output do not pass through the Docker engine. This saves much processor time."""

    def __init__(self, called: str, container: str, process: int) -> None:
        super().__init__(called)
        self._container = container
        self._process = process

    def close(self) -> None:
        """Does nothing, because the machine shuts down after the run."""

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs:
            subprocess.Popen(
                ["bash", "-c", ENTER, "bash", self._container, str(self._process)],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
            )
        return ours
