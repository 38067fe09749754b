"""Runs each client of a database in its own process, so that faults can pause or kill individual clients.

A server process loads the client's code once. For each client, it makes a copy of itself, which takes milliseconds. The
methods of the client then run in this copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import inspect
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial, wraps
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, ClassVar

from sunder.harness.common.errors import UsageError
from sunder.harness.core.client import Client, Node, describe
from sunder.harness.core.cluster.connection import hide_messages
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.nemeses.client import ClientFault, KillClients, PauseClients
from sunder.nemeses.fault import Evidence
from sunder.workloads.connection import Definite, Indefinite

PR_SET_PDEATHSIG = 1
"""The option of `prctl` that kills a process when its parent exits. Without it, paused clients would stay forever."""

SIGNAL_S = 1.0
"""The maximum time until a signal has an effect."""


class Refused(Exception):
    """Stands for an exception that the client lists in `definite`."""


class ClientProcesses:
    """The processes of a run's clients. They are killed when the current event loop ends."""

    def __init__(self, client: type[Client], options: Mapping[str, Any], concurrency: int) -> None:
        """`client` is the user's class, and `options` has the attributes that this run changes."""
        self._concurrency = concurrency
        if client.__module__ == "__main__":
            raise UsageError(
                "faults on clients need a client in a file of its own: move the class to client.py"
            )
        self._client = client
        self._options = dict(options)
        self._turn = threading.Lock()
        self._pids: dict[int, set[int]] = {}
        """The PIDs of each client. After an operation without an answer, the client continues in a new process. The old
        process stays until its call returns."""

    def start_server(self) -> None:
        """Starts the process that loads the client's code. Call this on the event loop of the run."""
        self._control, theirs = socket.socketpair()
        with theirs:
            command = [sys.executable, "-c", f"from {__name__} import serve; serve({theirs.fileno()})"]
            path = os.pathsep.join(filter(None, sys.path))
            self._server = subprocess.Popen(
                command, pass_fds=[theirs.fileno()], env={**os.environ, "PYTHONPATH": path}
            )
        with _pipe(self._control.dup()) as pipe:
            pipe.send((self._client.__module__, self._client.__qualname__, self._options))
        self._ending = asyncio.get_running_loop().create_task(self._end())

    async def _end(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            self._control.close()
            self._server.kill()  # this also kills its clients
            self._server.wait()

    @cached_property
    def remote_client(self) -> type[Client]:
        """A class that runs each client in a process."""
        client = self._client
        methods = {name for name, _ in inspect.getmembers(client, callable) if name[0] != "_"}
        members = {name: _remote(name, getattr(client, name)) for name in methods - vars(_Remote).keys()}
        own = {
            "processes": self,
            "timeout_seconds": self._options.get("timeout_seconds", client.timeout_seconds),
        }
        return type("Client", (_Remote,), {**members, **own, "__module__": client.__module__})

    def start(self, number: int) -> tuple[int, Connection]:
        """Starts a process for the client with this number. Returns its PID and a connection to it."""
        ours, theirs = socket.socketpair()
        with self._turn, theirs:
            socket.send_fds(self._control, [b"+"], [theirs.fileno()])
            pid = int(self._control.recv(20))
        self._pids.setdefault(number % self._concurrency, set()).add(pid)
        return pid, _pipe(ours)

    def forget_process(self, number: int, pid: int) -> None:
        """Forgets a process that has exited."""
        self._pids[number % self._concurrency].discard(pid)

    async def inject(self, fault: ClientFault, now_ns: Callable[[], int]) -> Evidence:
        """Injects a fault. A pause or a kill is verified if at least one client reaches the expected state."""
        match fault:
            case PauseClients(clients):
                sent, wanted, numbers = signal.SIGSTOP, "paused", clients
            case KillClients(clients):
                sent, wanted, numbers = signal.SIGKILL, "dead", clients
            case _:
                sent, wanted, numbers = signal.SIGCONT, "running", tuple(self._pids)
        before = self._states(numbers)
        for pid in [pid for number in numbers for pid in [*self._pids.get(number, ())]]:
            if self._state(pid) != "dead":
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, sent)
        injected_ns, end = now_ns(), time.monotonic() + SIGNAL_S
        alive = [name for name, state in before.items() if state != "dead"]
        after = self._states(numbers)
        while any(after[name] not in (wanted, "dead") for name in alive) and time.monotonic() < end:
            await asyncio.sleep(0.01)
            after = self._states(numbers)
        reached = sum(after[name] == wanted for name in alive)
        disruptions = isinstance(fault, PauseClients | KillClients)
        verified = bool(reached) if disruptions else "paused" not in after.values()
        mechanism = f"{sent.name} to the processes of clients"
        return Evidence(verified, mechanism, injected_ns, now_ns(), {**before}, {**after}, reached)

    def _states(self, numbers: Iterable[int]) -> dict[str, str]:
        """Returns the state of each client: running, paused or dead."""
        states = {number: map(self._state, [*self._pids.get(number, ())]) for number in numbers}
        return {f"client {number}": max(each, default="dead") for number, each in states.items()}

    def _state(self, pid: int) -> str:
        try:
            letter, parent, *_ = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            return "dead"
        if letter in "ZX" or int(parent) != self._server.pid:  # the PID may belong to another program by now
            return "dead"
        return "paused" if letter in "Tt" else "running"


def _pipe(end: socket.socket) -> Connection:
    return Connection(end.detach())


class _Remote(Client):
    """Calls the methods of a client in its process. Each call blocks, so `DriverConnection` uses a thread."""

    definite: ClassVar[type[Exception] | tuple[type[Exception], ...]] = (Refused,)
    processes: ClassVar[ClientProcesses]

    def open(self, node: Node) -> None:
        self._pid, self._pipe = self.processes.start(self.number)
        self.call("open", node)

    def close(self) -> None:
        try:
            self.call("close")
        except Exception:  # the process was killed, or the client's own method failed
            pass
        finally:
            self._pipe.close()
            self.processes.forget_process(self.number, self._pid)

    def call(self, method: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Calls a method of the user's client."""
        try:
            attributes = {"hold_seconds": self.hold_seconds}
            self._pipe.send(
                (
                    method,
                    arguments,
                    keywords,
                    attributes | ({"number": self.number} if method == "open" else {}),
                )
            )
            answer, *problem = self._pipe.recv()
        except (OSError, EOFError):
            raise ConnectionError("the client was killed") from None
        if isinstance(answer, Definite | Indefinite):
            raise answer
        if problem:
            name, text, is_definite, is_connection = problem
            bases = [Refused] * is_definite + [ConnectionError] * is_connection
            raise type(name, (*(bases or [Exception]),), {})(text)
        return answer


def _remote(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def method(client: _Remote, /, *arguments: Any, **keywords: Any) -> Any:
        return client.call(name, *arguments, **keywords)

    return method


# The server process


def serve(control: int) -> None:
    """Loads the client's code, and starts a process for each client. Exits when the test ends."""
    # Ignore Ctrl-C, because the test still needs this process to clean up.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # With this setting, the kernel removes client processes that have exited.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    hide_messages()
    requests = socket.socket(fileno=control)
    with _pipe(requests.dup()) as pipe:
        module, name, options = pipe.recv()
    client: Any = import_module(module)
    for part in name.split("."):
        client = getattr(client, part)
    while True:
        request, ends, *_ = socket.recv_fds(requests, 1, 1)
        if not request:
            return
        [end] = ends
        if pid := os.fork():
            os.close(end)
            requests.send(str(pid).encode())
            continue
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        requests.close()
        asyncio.run(_answer(Connection(end), type("Client", (client,), options)()))
        os._exit(0)


async def _answer(pipe: Connection, client: Client) -> None:
    """Calls the methods that the test asks for. Meanwhile, the client's own threads and tasks continue."""
    thread = ThreadPoolExecutor(1)  # some drivers need the same thread for all calls
    with contextlib.suppress(EOFError, OSError):
        while True:
            method, arguments, keywords, attributes = await asyncio.to_thread(pipe.recv)
            vars(client).update(attributes)
            if method == "open":
                client.transport = NodeTransport(lambda node=arguments[0]: (node.address, node.port))
            function = partial(getattr(client, method), *arguments, **keywords)
            try:
                if inspect.iscoroutinefunction(function):
                    answer = await function()
                else:
                    answer = await asyncio.get_running_loop().run_in_executor(thread, function)
                pipe.send((answer,))
            except (Definite, Indefinite) as problem:
                pipe.send((problem,))
            except Exception as problem:
                name, _, text = describe(problem).partition(": ")
                definite = isinstance(problem, client.definite)
                pipe.send((None, name, text, definite, isinstance(problem, ConnectionError)))
            if method == "close":
                return
