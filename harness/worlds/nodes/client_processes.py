"""Runs the clients of a database in processes of their own: for faults on clients, high rates, and other languages.

A `Launcher` starts the processes: copies of a Python process (forked_clients.py), or programs in any language
(worlds/client_programs). Everything else is the same for both.

A run has at most one launcher. All operations on the workload's keys use its processes, including sunder's own reads.
So writers and readers share any state that the client's code chooses when it is loaded, such as a prefix for its keys.
"""

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, Protocol, get_args

from sunder.harness.common import limits
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.client import Client, Node
from sunder.harness.core.spec.running_world import Use
from sunder.history.errors import CLIENT_EXITED, CLIENT_KILLED
from sunder.nemeses.client import ClientFault, KillClients, PauseClients
from sunder.nemeses.fault import Evidence

SIGNAL_S = 1.0
"""The maximum time until a signal has an effect."""


class Process:
    """The process of a client. It leads a process group, so that signals also reach the programs that it starts."""

    pid: int
    is_reusable = False
    """Whether another client may use this process, once the current one is closed."""
    last_signal: signal.Signals | None = None
    """The latest signal that a fault has sent to it."""

    def call(self, client: Client, method: str, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Calls a method of the client, and waits for the answer. Raises ConnectionError if the process is gone."""
        raise NotImplementedError

    def explain_end(self, hint: str = "") -> ConnectionError:
        """Returns the error for a call whose process is gone. Appends `hint` to the message unless a fault killed the process."""
        return ConnectionError(CLIENT_KILLED if self.last_signal == signal.SIGKILL else CLIENT_EXITED + hint)

    def end(self) -> None:
        """Frees everything that belongs to the process. No call may be running."""
        raise NotImplementedError


class WorkerProcess(Protocol):
    """A process that performs whole operations (pool/pool.py)."""

    def send(self, message: object) -> None:
        """Does nothing if the process has ended."""
        ...

    def has_ended(self) -> bool: ...

    def kill(self) -> None:
        """Kills the process and its children, but does not wait for that."""
        ...

    def end(self) -> None:
        """Frees everything that belongs to the process."""
        ...


class Launcher:
    """Starts processes for the clients of one run, and sends signals to them. By default, they run on this machine."""

    start_workers: Callable[[int, int], WorkerProcess] | None = None
    """Starts a process for the pool, with its two file descriptors. Blocks. None if the clients are programs."""

    def begin(self) -> None:
        """Called on the event loop before the first process starts."""

    def start(self) -> Process:
        """Starts a process, and waits until it takes calls. Several threads may call this at the same time."""
        raise NotImplementedError

    async def prepare_signals(self) -> None:
        """Called before a run with faults on clients, so that the first fault is not late."""

    def disconnect(self) -> None:
        """Called on the event loop before `close`. Closes what belongs to the loop."""

    def close(self) -> None:
        """Kills all processes. May be called more than once."""
        raise NotImplementedError

    async def send(self, process: Process, number: signal.Signals) -> None:
        """Sends a signal to a process that was just seen alive."""
        signal_group(process.pid, number)

    async def read_state(self, process: Process) -> str:
        """Returns `running`, `paused` or `dead`."""
        raise NotImplementedError


def signal_group(pid: int, number: signal.Signals) -> None:
    """Sends a signal to the process group of a client on this machine, unless the group is gone."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses signals for zombies
        os.killpg(pid, number)


def read_local_state(pid: int, parent: int) -> str:
    """Returns the state of a process on this machine. Returns "dead" if its parent is not `parent`: the PID was then reused."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return "dead"
    return parse_state(stat) if int(stat.rpartition(")")[2].split()[1]) == parent else "dead"


def parse_state(stat: str) -> str:
    """Returns the state of a process from its file `stat`, which is empty if the process is gone.

    >>> parse_state("7 (my client) T 1 7"), parse_state("")
    ('paused', 'dead')
    """
    letter = stat.rpartition(")")[2].strip()[:1]
    return "dead" if letter in "ZX" else "paused" if letter in "Tt" else "running"


class Surroundings(NamedTuple):
    """What a launcher may need to know about a run."""

    folder: Path
    """The folder of the run."""
    run_id: str
    """The label of the run's containers."""
    list_nodes: Callable[[], Sequence[Node]]
    """Returns the nodes that have an address by now."""


class ProcessClient(Client):
    """A client whose methods run in another process. Each call blocks, so `DriverConnection` uses a thread."""

    _processes: ClassVar[ClientProcesses]
    _use: ClassVar[Use]
    _process: Process | None = None

    @classmethod
    def make_launcher(cls, surroundings: Surroundings) -> Launcher:
        raise NotImplementedError

    def open(self, node: Node) -> None:
        self._process = self._processes.take(self.number if self._use == "load" else None)
        self._call("open", node)

    def close(self) -> None:
        if self._process is None:
            return
        # The process may be dead, or the client's own method may fail.
        with contextlib.suppress(Exception):
            self._call("close")
        process, self._process = self._process, None
        self._processes.give_back(process)

    def _call(self, method: str, /, *arguments: Any, **keywords: Any) -> Any:
        assert self._process is not None, f"`{method}` was called before `open`"
        return self._process.call(self, method, arguments, keywords)


class ClientProcesses:
    """The processes of a run's clients. Call `close` at the end."""

    def __init__(
        self, client: type[ProcessClient], launcher: Launcher, concurrency: int, *, is_lazy: bool = False
    ) -> None:
        """With `is_lazy`, a process starts only when a client needs one and none is idle."""
        self._is_lazy = is_lazy
        self.launcher = launcher
        self._concurrency = concurrency
        own = {"_processes": self, "__module__": client.__module__}
        self._hosted = {use: type("Client", (client,), {**own, "_use": use}) for use in get_args(Use)}
        self._turn = threading.Lock()
        self._workers: dict[Process, int] = {}
        """The worker of each process. After an operation without an answer, the worker continues in another process. The
        old process stays until its call returns."""
        self._idle: list[Process] = []
        self._is_closed = False

    def host(self, client: type[Client], use: Use) -> type[Client]:
        """Returns the client class for this use. Hooks get an in-process client if possible, because they access its attributes."""
        return client if use == "hooks" and not issubclass(client, ProcessClient) else self._hosted[use]

    async def warm_up(self) -> None:
        """Starts a process for each worker, so that the first operations do not wait for that."""
        missing = range(0 if self._is_lazy else self._concurrency - len(self._idle))
        await concurrently(limits.in_thread(None, lambda: self._keep(self.launcher.start())) for _ in missing)

    def take(self, number: int | None) -> Process:
        """Returns an idle or new process for the client with this number. The number is None for sunder's own requests."""
        with self._turn:
            process = self._idle.pop(-1 if self._is_lazy else 0) if self._idle else None
        process = process or self.launcher.start()
        if number is not None:
            with self._turn:
                self._workers[process] = number % self._concurrency
        return process

    def give_back(self, process: Process) -> None:
        """Keeps the process of a closed client for the next one, or ends it."""
        with self._turn:
            self._workers.pop(process, None)
        if process.is_reusable and process.last_signal in (None, signal.SIGCONT):
            self._keep(process)
        else:
            process.end()

    def _keep(self, process: Process) -> None:
        """Adds a process to the idle ones. Ends it instead if `close` was already called, which can happen on a busy machine."""
        with self._turn:
            if not self._is_closed:
                self._idle.append(process)
                return
        process.end()

    def close(self) -> None:
        """Kills all processes. May be called more than once."""
        self.launcher.close()
        with self._turn:
            idle, self._idle, self._is_closed = self._idle, [], True
        for process in idle:
            process.end()

    async def inject(self, fault: ClientFault, now_ns: Callable[[], int]) -> Evidence:
        """Injects a fault. A pause or a kill is verified if at least one client reaches the expected state."""
        match fault:
            case PauseClients(clients):
                sent, wanted, numbers = signal.SIGSTOP, "paused", clients
            case KillClients(clients):
                sent, wanted, numbers = signal.SIGKILL, "dead", clients
            case _:
                sent, wanted, numbers = signal.SIGCONT, "running", sorted({*self._workers.copy().values()})
        with self._turn:
            victims = {process: number for process, number in self._workers.items() if number in numbers}
            for process in victims:
                process.last_signal = signal.SIGKILL if process.last_signal == signal.SIGKILL else sent
        before = await self._read_states(numbers, victims)
        for process in victims:
            if await self.launcher.read_state(process) != "dead":
                await self.launcher.send(process, sent)
        injected_ns, end = now_ns(), time.monotonic() + SIGNAL_S
        alive = [name for name, state in before.items() if state != "dead"]
        after = await self._read_states(numbers, victims)
        while any(after[name] not in (wanted, "dead") for name in alive) and time.monotonic() < end:
            await asyncio.sleep(0.01)
            after = await self._read_states(numbers, victims)
        reached = sum(after[name] == wanted for name in alive)
        disruptions = isinstance(fault, PauseClients | KillClients)
        verified = bool(reached) if disruptions else "paused" not in after.values()
        mechanism = f"{sent.name} to the processes of clients"
        return Evidence(verified, mechanism, injected_ns, now_ns(), {**before}, {**after}, reached)

    async def _read_states(self, numbers: Iterable[int], workers: Mapping[Process, int]) -> dict[str, str]:
        """Returns the state of each client: running, paused or dead."""
        states = {f"client {number}": "dead" for number in numbers}
        for process, number in workers.items():
            name = f"client {number}"
            states[name] = max(states[name], await self.launcher.read_state(process))
        return states
