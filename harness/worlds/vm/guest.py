"""Runs one test in the emulated machine.

The state of the machine is saved when this program has loaded its modules, and again when the nodes have started. Later
runs continue from the saved state, so they need time only for the test itself.
"""

import io
import os
import subprocess
import sys
import tarfile
import termios
import time
import tty
import zlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, Literal

import msgspec

from sunder.harness.common import scratch
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config import plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.registry import DATABASES
from sunder.harness.core import samples
from sunder.harness.core.cluster.cluster import Cluster
from sunder.harness.core.database import Database
from sunder.harness.core.plan import Seeds
from sunder.harness.core.progress import Progress
from sunder.harness.core.runner import run_rounds
from sunder.harness.core.session import open_session
from sunder.harness.core.test import Test
from sunder.harness.worlds import vm
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.nodes import names
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.harness.worlds.vm import interruptions
from sunder.harness.worlds.vm.build import NODES
from sunder.harness.worlds.vm.containers import EmulatedContainers
from sunder.harness.worlds.vm.ports import pause_machine, read_input
from sunder.harness.worlds.vm.requests import HOME, Answer, Continuation, Request, Start
from sunder.harness.worlds.vm.saved import ANSWER
from sunder.harness.worlds.vm.world import Emulator
from sunder.nemeses import schedule as schedules

STOP_TRACKING = """
for container in /sys/fs/cgroup/docker/*/; do
  nsenter --net --target $(head -n 1 ${container}cgroup.procs) bash -ec 'iptables -t nat --flush; iptables -t nat --delete-chain'
done
modprobe --remove iptable_nat xt_nat
"""
"""Deletes the firewall rules of the container engine's DNS server, which is no longer running. Without these rules, the
kernel need not track connections.
"""


@dataclass(frozen=True, kw_only=True)
class Inside(Emulator):
    """The emulated machine, as the harness inside it sees it."""

    project: Project | None
    """The content of the compose file, which the machine does not have."""

    def read_project(self, database: Database) -> Project:
        return self.project or Project()

    def provide(self, test: Test, folder: Path) -> Provider:
        if self.uses_images(test.database):
            return self._provide_images(test, folder, NODES, keep=True)  # the machine ends after the run
        return EmulatedContainers(test.nodes, folder, test.families)


def main() -> None:
    pause_machine()
    simplify()
    start = msgspec.msgpack.decode(read_input("nodes"), type=Start, dec_hook=lambda kind, value: kind(value))
    for archive in start.archives:
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            tar.extractall("/")
    os.chdir(HOME)
    for name in start.plugins:
        plugins.load(name)
    settings = start.settings
    if start.image:
        DATABASES[settings.system].image = start.image
    inside = Inside(
        nodes=settings.nodes,
        spares=settings.spares,
        compose=settings.compose,
        roles=settings.roles,
        project=start.project,
    )
    with scratch.folder("run") as folder, open("/dev/ttyS1", "wb") as port:
        tty.setraw(port.fileno())
        cluster = Cluster.open(replace(build_test(settings), world=inside, seed=0), folder)
        world = cluster.world
        assert isinstance(world, NodesWorld)
        world.loop = names.Loop()
        try:
            with names.resolving(world.provider.names):
                world.loop.run_until_complete(world.start())
        except UsageError as mistake:  # such as a failed control
            send_answer(port, str(mistake))
            return
        if not (start.image or start.project):
            # Kill the container engine, which would wake up hundreds of times each second. The containers continue
            # without it. Only pause its shims, because they keep the output of the containers open.
            subprocess.run(["pkill", "-KILL", "--exact", "dockerd|containerd"], check=True)
            subprocess.run(["pkill", "-STOP", "containerd-shim"], check=True)
            subprocess.run(["bash", "-ec", STOP_TRACKING], check=True)
        if not settings.nemesis:
            wake_leader_first()
        pause_machine()
        request = msgspec.msgpack.decode(read_input("request"), type=Request)
        assert request.settings.seed is not None
        world.seed = request.settings.seed

        def tell(progress: Progress) -> None:
            port.write(msgspec.json.encode(progress) + b"\n")
            port.flush()

        schedule = schedules.load_schedule(request.schedule) if request.schedule else None
        answer: Answer
        try:
            # The nodes were started with only those settings that the saved machine depends on.
            test = build_test(request.settings, schedule, lean=request.lean)
            cluster.database.test = replace(test, world=inside)
            recorded = open_session(cluster, folder, tell, seeds(request)).record(run_rounds)
        except (UsageError, MachineProblem) as problem:
            answer = str(problem)
        else:
            answer = recorded, (folder / samples.FILE).read_bytes()
        send_answer(port, answer)


def send_answer(port: BinaryIO, answer: Answer) -> None:
    port.write(ANSWER + zlib.compress(msgspec.msgpack.encode(answer), 1))
    port.flush()
    termios.tcdrain(port)
    pause_machine()  # sunder now ends the machine, which is faster than a shutdown


def simplify() -> None:
    """Changes kernel settings of the machine, so that the emulator has less work."""
    # Turn off the watchdog. Otherwise, the jump of the clock when a shell is opened would trigger it.
    Path("/proc/sys/kernel/watchdog").write_text("0")
    # All necessary modules are loaded. Without this setting, the kernel would start modprobe for each missing feature.
    Path("/proc/sys/kernel/modprobe").write_text("\n")
    # Turn off periodic memory maintenance, because each interrupt also wakes up all nodes whose timers are due.
    Path("/proc/sys/vm/compaction_proactiveness").write_text("0")
    Path("/proc/sys/vm/stat_interval").write_text("3600")
    # Load programs at fixed addresses, because the emulator must translate code again whenever its address changes.
    Path("/proc/sys/kernel/randomize_va_space").write_text("0")
    # Let each process continue when it wakes up others, because switches between processes are expensive in the emulator.
    subprocess.run(["mount", "-t", "debugfs", "none", "/sys/kernel/debug"], check=True)
    Path("/sys/kernel/debug/sched/features").write_text("NO_WAKEUP_PREEMPTION")
    # Let processes run in the order in which they woke up. Otherwise the busiest one, often a leader, would run last, and the
    # others would have to run again to answer it.
    Path("/sys/kernel/debug/sched/latency_ns").write_text("1")


def wake_leader_first() -> None:
    """Delays the timers of all nodes by up to 0.2 s, except those of the busiest node, which is often the leader.

    The leader then wakes up first, and its requests wake up the other nodes. Each node does its own work at the same
    time, so it wakes up only once. Runs with faults must not use this delay, because nodes would notice too late that
    their leader is gone.
    """

    def read_cpu_use(node: Path) -> int:
        return int(node.read_text().split()[1])

    nodes = {node: read_cpu_use(node) for node in Path("/sys/fs/cgroup/docker").glob("*/cpu.stat")}
    time.sleep(1)
    busiest = max(nodes, key=lambda node: read_cpu_use(node) - nodes[node])
    for node in nodes.keys() - {busiest}:
        for thread in node.with_name("cgroup.threads").read_text().split():
            Path(f"/proc/{thread}/timerslack_ns").write_text("200000000")


def seeds(request: Request) -> Seeds:
    """Yields each seed of the run, and the time at which the next one replaces it. Pauses the machine before each
    further seed.
    """
    seed, until_seconds = request.settings.seed, request.until_seconds
    while True:
        assert seed is not None
        interrupter = subprocess.Popen([sys.executable, "-IS", interruptions.__file__, str(seed)])
        yield seed, until_seconds
        interrupter.kill()
        interrupter.wait()
        freeze("1")
        pause_machine(0.02)
        next_part = msgspec.msgpack.decode(read_input("request"), type=Continuation)
        if next_part.seed is None:
            open_shell()
        freeze("0")
        seed, until_seconds = next_part.seed, next_part.until_seconds


def freeze(frozen: Literal["0", "1"]) -> None:
    """Stops all processes of the nodes, or continues them."""
    for switch in Path("/sys/fs/cgroup/docker").glob("*/cgroup.freeze"):
        switch.write_text(frozen)


def open_shell() -> None:
    """Opens a shell on the machine's console, and ends the machine afterwards."""
    settings = str(Path(vm.__file__).with_name("shell.sh"))
    columns, rows = map(int, read_input("terminal").split())
    with open("/dev/ttyS0", "r+b", buffering=0) as terminal:
        termios.tcsetwinsize(terminal, (rows, columns))
        command = ["setsid", "--ctty", "--wait", "env", "TERM=xterm", "bash", "--init-file", settings]
        subprocess.run(command, stdin=terminal, stdout=terminal, stderr=terminal, check=False)
    pause_machine()  # sunder now ends the machine


if __name__ == "__main__":
    main()
