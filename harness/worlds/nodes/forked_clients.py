"""Runs clients that are written in Python in processes of their own.

A server process loads the client's code once. For each client, it makes a copy of itself, which takes milliseconds. The
methods of the client then run in this copy. Calls travel as pickles, because arguments may be any Python object.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial, wraps
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any

from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import signal_at_parent_exit
from sunder.harness.core.client import Client, describe
from sunder.harness.core.cluster.connection import hide_messages
from sunder.harness.worlds.nodes import names
from sunder.harness.worlds.nodes.client_processes import (
    KILLED,
    ClientProcesses,
    Launcher,
    Process,
    ProcessClient,
    read_local_state,
)
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.workloads.connection import Definite, Indefinite


class Refused(Exception):
    """Stands for an exception that the client lists in `definite`."""


def fork_clients(client: type[Client], options: Mapping[str, Any], concurrency: int) -> ClientProcesses:
    """Returns processes for the workers. `client` is the user's class, and `options` has the attributes that this run changes."""
    if client.__module__ == "__main__":
        raise UsageError("faults on clients need a client in a file of its own: move the class to client.py")
    methods = {name for name, _ in inspect.getmembers(client, callable) if name[0] != "_"}
    members = {name: _forward(name, getattr(client, name)) for name in methods - vars(ProcessClient).keys()}
    own = {
        "definite": (Refused,),
        "timeout_seconds": options.get("timeout_seconds", client.timeout_seconds),
        "__module__": client.__module__,
    }
    forwarding = type("Client", (ProcessClient,), members | own)
    return ClientProcesses(forwarding, _Server(client, options), concurrency, only_workers=True)


def _forward(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def method(client: Any, /, *arguments: Any, **keywords: Any) -> Any:
        return client._call(name, *arguments, **keywords)

    return method


class _Server(Launcher):
    def __init__(self, client: type[Client], options: Mapping[str, Any]) -> None:
        self._description = client.__module__, client.__qualname__, dict(options)
        self._turn = threading.Lock()
        self._server: subprocess.Popen[bytes] | None = None

    def begin(self) -> None:
        self._control, theirs = socket.socketpair()
        with theirs:
            command = [sys.executable, "-c", f"from {__name__} import serve; serve({theirs.fileno()})"]
            path = os.pathsep.join(filter(None, sys.path))
            self._server = subprocess.Popen(
                command, pass_fds=[theirs.fileno()], env={**os.environ, "PYTHONPATH": path}
            )
        with _pipe(self._control.dup()) as pipe:
            pipe.send((*self._description, names.list_known()))

    def start(self) -> Process:
        ours, theirs = socket.socketpair()
        with self._turn, ours, theirs, contextlib.suppress(OSError):
            socket.send_fds(self._control, [b"+"], [theirs.fileno()])
            if pid := self._control.recv(20):
                return _Copy(int(pid), _pipe(ours))
        raise UsageError(
            "faults on clients need a client that another process can import: define it at the top level of a file"
        )

    def close(self) -> None:
        if self._server is not None:
            self._control.close()
            self._server.kill()  # this also kills its clients
            self._server.wait()

    async def read_state(self, process: Process) -> str:
        assert self._server is not None
        return read_local_state(process.pid, self._server.pid)


class _Copy(Process):
    def __init__(self, pid: int, pipe: Connection) -> None:
        self.pid, self._pipe = pid, pipe

    def call(self, client: Client, method: str, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        attributes = {"hold_seconds": client.hold_seconds}
        try:
            self._pipe.send(
                (
                    method,
                    arguments,
                    keywords,
                    attributes | ({"number": client.number} if method == "open" else {}),
                )
            )
            answer, *problem = self._pipe.recv()
        except (OSError, EOFError):
            raise ConnectionError(KILLED) from None
        if isinstance(answer, Definite | Indefinite):
            raise answer
        if problem:
            name, text, is_definite, is_connection = problem
            bases = [Refused] * is_definite + [ConnectionError] * is_connection
            raise type(name, (*(bases or [Exception]),), {})(text)
        return answer

    def end(self) -> None:
        self._pipe.close()


def _pipe(end: socket.socket) -> Connection:
    return Connection(end.detach())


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
        module, name, options, hosts = pipe.recv()
    with names.resolving(hosts):
        _serve_clients(requests, module, name, options)


def _serve_clients(requests: socket.socket, module: str, name: str, options: dict[str, Any]) -> None:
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
            with contextlib.suppress(ProcessLookupError):
                os.setpgid(pid, pid)
            requests.send(str(pid).encode())
            continue
        signal_at_parent_exit(signal.SIGKILL)  # otherwise, paused clients would stay forever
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
