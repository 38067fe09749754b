"""A node in a pod. The pod keeps its name when it gets another process, another address or another machine."""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from string.templatelib import Template
from typing import Any, ClassVar

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.running_world import Reply
from sunder.harness.plugins.kubernetes.api_server import KubernetesProblem, Pod
from sunder.harness.plugins.kubernetes.helpers import AGENTS, Helpers
from sunder.harness.worlds.nodes.agents.host import HOME
from sunder.harness.worlds.nodes.agents.pods import CUT, MACHINE
from sunder.harness.worlds.nodes.node import POLL_S_MAX, HiddenExits, NotReady, reason_in
from sunder.harness.worlds.nodes.process_table import list_trees
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.remote import Remote, RemoteBroken
from sunder.harness.worlds.nodes.shell_node import SHARED_FOLDERS, ShellNode
from sunder.harness.worlds.processes import SIGNALS, Signal
from sunder.history.alarms import DELETED_POD
from sunder.history.cluster_state import OUT_OF_MEMORY, POD_DELETED, STOPPED

BACKOFF_S = 330.0
"""The maximum time until Kubernetes restarts an exited container. The delay grows with each exit, up to 5 minutes."""
ANSWER_S = 60.0
OVERLAP_S = 2.0
"""Requests for the log overlap by this time, because Kubernetes counts back from their arrival."""
STATUS_S = 5.0
"""The maximum time from an exit until the API server knows of it."""


class PodShell(Remote):
    """A shell in the network namespace of a pod. It runs in the helper on the pod's machine."""

    def __init__(self, pod: Pod, helpers: Helpers) -> None:
        super().__init__(pod.name)
        self.pod = pod
        self._helpers = helpers

    def connect(self) -> socket.socket:
        try:
            return self._helpers.enter(self.pod)
        except KubernetesProblem as problem:
            raise RemoteBroken(f"no shell could be opened next to {self.called}: {problem}") from problem


class PodNode(ShellNode):
    reads_assertions = False
    shared_folders = SHARED_FOLDERS
    mechanisms: ClassVar[Mapping[Signal, str]] = SIGNALS | {
        "KILL": "SIGKILL to all processes of the container, which Kubernetes then starts again",
        "TERM": "SIGTERM to the first process of the container, which Kubernetes then starts again",
        "STOP": "SIGSTOP to all processes of the container",
        "CONT": "SIGCONT to all processes of the container",
    }

    def __init__(self, pod: Pod, helpers: Helpers, program: Program) -> None:
        self.shell = PodShell(pod, helpers)
        super().__init__(pod.name, pod.address, self.shell, program)
        self.lines: dict[str, None] = {}
        """The fetched lines of all its containers, each with its time. Kubernetes drops old lines, and those of deleted pods."""
        self._helpers = helpers
        self._cluster = helpers.cluster
        self._api_servers: list[tuple[str, int]] = []
        self._drained = ""
        """The machine that the pod may not use, because a fault has drained it."""
        self._evicted: list[str] = []
        """The names of the pods that were evicted from this machine."""
        self._frozen: list[tuple[str, str]] = []
        """For each volume that hangs: its machine, and the UID of the pod that used it (maybe not the current pod)."""
        self._began = self._fetched = time.monotonic()
        self._seen: Pod | None = None
        """The latest description of the pod. None if it does not exist."""
        self._known: set[str] = set()
        """The ids of the containers that `_find` has found, or whose exits are recorded."""
        self._deleted: set[str] = set()
        """The UIDs of the pods that sunder has deleted."""
        self._container = self._uid = ""
        """The id of the container and the UID of the pod in which `_find` has found the current process."""

    @property
    def root(self) -> str:
        return f"/proc/{self.pid}/root"

    @property
    def pod(self) -> Pod:
        return self.shell.pod

    async def start_program(self) -> bool:
        """Waits until Kubernetes has started the container again. Deletes the pod if that is faster."""
        deadline = time.monotonic() + BACKOFF_S
        is_replaced = False
        while not (is_new := await self._try_find()) and not await self._runs():
            if self._helpers.is_cut_off(self.pod.machine):
                return False  # the API server learns of the new container when the machine is connected again
            if (
                self.pid
                and self._seen
                and self._seen.is_delayed
                and self._seen.comes_back
                and not is_replaced
            ):
                await self._ask(self.delete)
                is_replaced = True
            if time.monotonic() > deadline and self._seen and self._seen.exited_id not in ("", *self._known):
                return False  # it did start, and has exited again. `take_hidden_exits` records this
            if time.monotonic() > deadline:
                raise NotReady(f"Kubernetes did not start {self.name} again within {BACKOFF_S:g} s")
            await asyncio.sleep(POLL_S_MAX)
        return is_new

    async def _try_find(self) -> bool:
        """Like `_find`, but returns False while the helper on a new machine is still starting."""
        try:
            return await self._find()
        except RemoteBroken:
            return False

    async def detect_restart(self) -> str | None:
        if await self._runs() or not await self._find():
            return None
        return await self._exit(self.pod) if self.keeps_network else POD_DELETED

    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        """Returns the exit of a container that Kubernetes started and that exited before sunder found it."""
        seen = self._seen
        if seen is None or seen.exited_id in ("", *self._known):
            return HiddenExits()
        self._known.add(seen.exited_id)
        if is_dead:  # otherwise, `_find` has read the log
            with contextlib.suppress(NodeProblem):  # Kubernetes has removed this log
                self._keep(await self.log(stamped=True))
        return HiddenExits([("", await self._exit(seen))] if seen.uid not in self._deleted else [])

    def _begin(self, began_ns: int) -> None:
        super()._begin(began_ns)
        self._cause = DELETED_POD if self._uid in self._deleted else ""

    def _expect_deletion(self) -> None:
        """Notes that sunder deletes the pod, and saves its log, which disappears with it."""
        with contextlib.suppress(KubernetesProblem):  # the container has not printed anything yet
            since = int(time.monotonic() - self._began) + 1
            self._keep(self._cluster.log(self.pod, since, stamped=True))
        self._deleted.add(self._seen.uid if self._seen else self._uid)
        self._cause = self._cause or DELETED_POD

    def _define_send(self) -> Template:
        # Like Kubernetes, send SIGTERM only to the first process.
        send = t"if [ $1 = TERM ]; then kill -TERM {self.pid}; else kill -$1 $tree; fi"
        return t"{list_trees(self.pid)} send() {{ {send}; }};"

    async def stays_dead(self) -> bool:
        return False  # Kubernetes starts it again

    async def exit(self) -> str:
        deadline = time.monotonic() + STATUS_S
        while True:
            seen: Pod | None = await self._ask(self._cluster.pod, self.name, self.program.port)
            if seen is None or seen.uid != self._uid or seen.is_ending:
                return POD_DELETED
            if seen.id != self._container:
                return await self._exit(seen)
            if self._cause or time.monotonic() > deadline:
                return ""
            await asyncio.sleep(POLL_S_MAX)

    async def run_command(self, command: Sequence[str]) -> Reply:
        return await self._ask(self._cluster.execute, self.name, self.pod.container, command)

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        return self.pod.images

    async def log_end(self) -> str:
        return reason_in(await self.log())

    async def log(self, *, previous: bool = False, stamped: bool = False) -> str:
        """Returns what the container has printed since the run began. With `previous`, returns the output of the
        container that ran before it. With `stamped`, each line begins with its time.
        """
        since = int(time.monotonic() - self._began) + 1
        return await self._ask(lambda: self._cluster.log(self.pod, since, previous=previous, stamped=stamped))

    async def fetch_lines(self, *, is_whole: bool) -> None:
        """Adds the new lines of the log to `lines`. Raises NodeProblem."""
        asked = time.monotonic()
        first = self._began if is_whole else max(self._began, self._fetched - OVERLAP_S)
        self._keep(
            await self._ask(
                lambda: self._cluster.log(self.pod, int(time.monotonic() - first) + 1, stamped=True)
            )
        )
        self._fetched = asked

    def _keep(self, stamped: str) -> None:
        self.lines.update(dict.fromkeys(filter(None, stamped.split("\n"))))

    # The faults of Kubernetes (faults.py) call these methods in a thread.

    def run_beside(self, script: Template) -> str:
        """Runs a bash script in the network namespace of the pod, and returns its output."""
        inside = [*AGENTS, "enter", self.pod.uid, self.pod.id, "bash", "-c", sh(script)]
        return self._helpers.run(self.pod.machine, inside)

    def extend_lease(self, seconds: int) -> None:
        self._helpers.extend_lease(self.pod.machine, seconds)

    def run_on_machine(self, script: Template) -> str:
        """Runs a bash script in the network namespace of the machine, and returns its output."""
        command = sh(t"touch {CUT}; exec {MACHINE} bash -c {sh(script)}")
        return self._helpers.run(self.pod.machine, ["bash", "-c", command])

    def change_volume(self, command: str) -> str:
        """Freezes or probes the volume of the pod. Raises KubernetesProblem if this is impossible."""
        if not self.pod.volume:
            raise KubernetesProblem(f"{self.name} has no volume")
        if command == "freeze":
            self._frozen.append((self.pod.machine, self.pod.uid))
        return self._helpers.run(
            self.pod.machine, [*AGENTS, command, self.pod.uid, str(self.pid), self.pod.volume]
        )

    def thaw_volumes(self) -> str:
        """Makes all hanging volumes of this node work again. Raises KubernetesProblem if one still hangs."""
        while self._frozen:
            machine, uid = self._frozen[-1]
            self._helpers.run(machine, [*AGENTS, "thaw", uid])
            self._frozen.pop()
        return "no volume hangs"

    def machine_was_changed(self) -> bool:
        """Whether a fault has changed the network of the machine."""
        return bool(self._helpers.run(self.pod.machine, ["bash", "-c", sh(t"ls {CUT} 2>/dev/null; true")]))

    def api_servers(self) -> list[tuple[str, int]]:
        """Returns the addresses and ports at which the pod reaches the API server."""
        if not self._api_servers:
            found = self.run_beside(t"env | grep ^KUBERNETES_SERVICE_")
            named = dict(line.split("=", 1) for line in found.splitlines())
            inside = named["KUBERNETES_SERVICE_HOST"], int(named["KUBERNETES_SERVICE_PORT"])
            # Pods connect to the address of a service. Some networks replace this address with that of the API server
            # before a rule can match it, so return both addresses.
            own = self._cluster.endpoint
            self._api_servers = [inside, own] if own[0].replace(".", "").isdecimal() else [inside]
        return self._api_servers

    def own_address(self) -> str:
        """Returns the address from which this machine connects to the pod. Empty if it connects through a tunnel."""
        if self.tunnel_port:
            return ""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((self.address, self.program.port))  # sends nothing
            return str(probe.getsockname()[0])

    def delete(self) -> str:
        """Deletes the pod. Raises KubernetesProblem if its name or its data would be lost."""
        if not self.pod.comes_back:
            raise KubernetesProblem(
                f"{self.name} would not come back with its name and its data: it needs a StatefulSet and a volume"
            )
        self._expect_deletion()
        self._cluster.delete(self.name)
        return "deleted"

    def drain(self, tested: Sequence[PodNode]) -> str:
        """Evicts all tested pods from the machine, and keeps them away. Raises KubernetesProblem if this would lose data."""
        self._drained = machine = self.pod.machine
        here = [each for each in tested if each.pod.machine == machine]
        if lost := [each.name for each in here if not each.pod.comes_back]:
            raise KubernetesProblem(
                f"{' and '.join(lost)} would not come back with name and data: a StatefulSet and a volume are needed"
            )
        common = {
            key: value
            for key, value in self.pod.labels.items()
            if all(each.pod.labels.get(key) == value for each in tested)
        }
        if not common:
            raise KubernetesProblem("the pods of the database have no common label")
        self._helpers.keep_away(machine, common)
        self._evicted = [each.name for each in here]
        for each in here:
            each._expect_deletion()
            self._cluster.evict(each.name)
        return f"evicted {' and '.join(self._evicted)} from {machine}"

    def end_drain(self) -> str:
        if not self._drained:
            return "it was never drained"
        self._helpers.admit(self._drained)
        self._drained = ""
        for name in self._evicted:
            seen = self._cluster.pod(name)
            if seen and not seen.machine:
                # Replace this pod, because Kubernetes may wait for minutes before it looks for a machine again.
                self._cluster.delete(name)
        return "pods may return"

    def place(self) -> str:
        """Returns the machine where the pod runs. Empty if it does not run."""
        seen = self._cluster.pod(self.name, self.program.port)
        return seen.machine if seen and seen.id else ""

    def life(self) -> str:
        """Returns the UID of the pod, and whether the pod is ending. Empty if there is no pod."""
        seen = self._cluster.pod(self.name)
        return f"{seen.uid}{', ending' if seen.is_ending else ''}" if seen else ""

    async def unready(self) -> str:
        """A pod that was deleted may still serve clients for a while, but counts as not ready."""
        obstacle = await super().unready()
        with contextlib.suppress(NodeProblem):  # a single request to the API server may fail
            seen = None if obstacle else await self._ask(self._cluster.pod, self.name)
            if seen and seen.is_ending:
                return "the pod was deleted, and is ending"
        return obstacle

    async def events(self) -> str:
        """Returns what Kubernetes did with the pod since the run began."""
        return await self._ask(self._cluster.events, time.monotonic() - self._began, self.name)

    async def _runs(self) -> bool:
        """Whether the process that `_find` has found still runs. Returns False if its machine does not answer, because
        the pod may have moved."""
        try:
            return await self.state() != "dead"
        except NodeProblem:
            return False

    async def _find(self) -> bool:
        """Looks for a new process that has replaced the known one. If there is one, returns True, and later commands
        run on the new process's machine and in its network namespace.
        """
        seen: Pod | None = await self._ask(self._cluster.pod, self.name, self.program.port)
        self._seen = seen
        self.has_network = seen is not None and bool(seen.address)
        if seen is None or not seen.id or seen.id == self._container:
            return False
        self.keeps_network = seen.uid == self._uid
        if seen.uid != self.pod.uid:
            self.remote.close()
        self.shell.pod, self.address = seen, seen.address
        found = await self.remote.check_output(t"cd {HOME} && {AGENTS} find {seen.id}")
        if not found:
            return False
        if self.keeps_network:
            with contextlib.suppress(NodeProblem):  # Kubernetes has removed this log
                self._keep(await self.log(previous=True, stamped=True))
        self._known |= {seen.id} if self.pid else {seen.id, seen.exited_id}
        self._container, self._uid, self.pid = seen.id, seen.uid, int(found)
        self._started = (await self._stat())[1]
        return True

    async def _exit(self, seen: Pod) -> str:
        """Says how the last container exited. Kubernetes itself stops a container whose liveness probe fails."""
        if seen.exit == "exit status 0" and not self._cause:
            with contextlib.suppress(NodeProblem):
                if "failed liveness probe" in await self.events():
                    return STOPPED
        return OUT_OF_MEMORY if seen.lacked_memory else seen.exit

    async def _ask(self, question: Callable[..., Any], *arguments: Any) -> Any:
        """Calls the API server in a thread."""
        try:
            return await limits.in_thread(ANSWER_S, question, *arguments)
        except TimeoutError:
            raise KubernetesProblem(f"The API server did not answer a question about {self.name}.") from None
