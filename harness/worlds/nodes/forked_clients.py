"""Runs clients that are written in Python in processes of their own.

A server process loads the client's code once. For each client, it forks a copy of itself, which takes milliseconds. The
methods of the client then run in this copy. Calls are pickled, because arguments may be any Python object.

At high rates, a call between processes for each request would cost too much. Some copies then perform whole operations
of the workload by themselves (pool/pool.py).
"""

import asyncio
import contextlib
import dis
import gc
import inspect
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial, wraps
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any, NamedTuple, cast

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.own_processes import signal_at_parent_exit
from sunder.harness.core.client.classification import Misclassified, classify, describe_unreadable
from sunder.harness.core.client.driver import hide_messages
from sunder.harness.core.spec.client import Client, Node, describe
from sunder.harness.worlds.nodes import host_names
from sunder.harness.worlds.nodes.client_processes import (
    ClientProcesses,
    Launcher,
    Process,
    ProcessClient,
    read_local_state,
    signal_group,
)
from sunder.harness.worlds.nodes.pool.worker import work
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.history.errors import ClassifiedError, ErrorClass
from sunder.workloads.connection import Definite, Indefinite


class Refused(ClassifiedError):
    """Stands for an exception that the client lists in `definite`."""


class _Raised(NamedTuple):
    """Describes an exception of a driver, because the exception itself may not be picklable."""

    error: str
    error_class: ErrorClass
    is_definite: bool
    is_connection_error: bool

    def rebuild(self) -> Exception:
        """Returns an exception that `DriverConnection` treats like the original one."""
        name, _, text = self.error.partition(": ")
        base = Refused if self.is_definite else ClassifiedError
        bases = (base, ConnectionError) if self.is_connection_error else (base,)
        return type(name, bases, {"error_class": self.error_class})(text)


def fork_clients(client: type[Client], options: Mapping[str, Any], concurrency: int) -> ClientProcesses:
    """Returns processes for the clients. `client` is the user's class, and `options` has the attributes that this run changes."""
    if client.__module__ == "__main__":
        raise UsageError("faults on clients need a client in a file of its own: move the class to client.py")
    methods = {name for name, _ in inspect.getmembers(client, callable) if name[0] != "_"}
    methods.remove("classify")  # each process classifies its exceptions before it sends them
    members = {name: _forward(name, getattr(client, name)) for name in methods - vars(ProcessClient).keys()}
    own = {
        "definite": (Refused,),
        "timeout_seconds": options.get("timeout_seconds", client.timeout_seconds),
        "__module__": client.__module__,
    }
    forwarding = type("Client", (ProcessClient,), members | own)
    return ClientProcesses(forwarding, ForkServer(client, options), concurrency)


def _forward(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def method(client: Any, /, *arguments: Any, **keywords: Any) -> Any:
        return client._call(name, *arguments, **keywords)

    return method


class ForkServer(Launcher):
    """Starts the server process, and asks it for copies. `options` has the client's attributes that this run changes."""

    def __init__(self, client: type[Client], options: Mapping[str, Any]) -> None:
        self._description = client.__module__, client.__qualname__, dict(options)
        self._turn = threading.Lock()
        self.start_workers = self._fork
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
            pipe.send((*self._description, host_names.list_known()))

    def start(self) -> Process:
        return self._fork()

    def _fork(self, *shared: int) -> _Copy:
        ours, theirs = socket.socketpair()
        with self._turn, ours, theirs, contextlib.suppress(OSError):
            socket.send_fds(self._control, [b"+"], [theirs.fileno(), *shared])
            if pid := self._control.recv(20):
                return _Copy(int(pid), _pipe(ours))
        raise UsageError(
            "faults on clients and high rates need a client that another process can import: define it at the top level of a file"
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
        if method == "open":
            attributes["number"] = client.number
        self.is_reusable = False
        self.send((method, arguments, keywords, attributes))
        try:
            answer = self._pipe.recv()
        except OSError, EOFError:
            raise self.explain_end() from None
        if isinstance(answer, Definite | Indefinite | Misclassified):
            raise answer
        if isinstance(answer, _Raised):
            raise answer.rebuild()
        # A workload client may leave a background task that keeps its lock or lease alive. Its process is not reused,
        # so that such tasks end.
        self.is_reusable = method == "close" and cast("Any", client)._use != "load"
        return answer

    def send(self, message: object) -> None:
        with contextlib.suppress(OSError):
            self._pipe.send((message, host_names.list_known()))

    def has_ended(self) -> bool:
        poll = select.poll()
        poll.register(self._pipe, select.POLLIN)
        return bool(poll.poll(0))  # a worker never writes to this pipe, so readable means EOF

    def kill(self) -> None:
        signal_group(self.pid, signal.SIGKILL)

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
    client: Any = import_module(module)
    for part in name.split("."):
        client = getattr(client, part)
    _import_drivers(client)
    with host_names.resolving(hosts):
        _serve_clients(requests, type("Client", (client,), {**options, "__module__": module}), hosts)


def _import_drivers(client: type[Client]) -> None:
    """Imports the modules that the client's methods import, so that the forked copies need not each do that."""
    for _, method in inspect.getmembers(client, inspect.isfunction):
        for instruction in dis.get_instructions(method):
            if instruction.opname == "IMPORT_NAME":
                with contextlib.suppress(Exception):  # the method will report it
                    import_module(instruction.argval)


def _serve_clients(requests: socket.socket, client: type[Client], hosts: dict[str, Sequence[str]]) -> None:
    gc.freeze()  # otherwise, the garbage collector of each copy would write to all shared pages
    while True:
        request, ends, *_ = socket.recv_fds(requests, 1, 3)
        if not request:
            return
        if pid := os.fork():
            for end in ends:
                os.close(end)
            with contextlib.suppress(ProcessLookupError):
                os.setpgid(pid, pid)
            requests.send(str(pid).encode())
            continue
        signal_at_parent_exit(signal.SIGKILL)  # otherwise, paused clients would stay forever
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        requests.close()
        for end in ends:
            os.set_inheritable(end, False)
        pipe, shared = Connection(ends[0]), ends[1:]
        receive = partial(_receive, pipe, hosts)
        try:
            if shared:
                work(client, receive, shared[0], shared[1], _connect, host_names.Loop)
            else:
                asyncio.run(_answer(pipe, receive, client))
        except BrokenPipeError:
            pass  # sunder was killed
        except Exception:
            screen.lines(traceback.format_exc().rstrip(), sys.stderr)
        finally:
            os._exit(0)  # do not wait for the threads of a driver


def _receive(pipe: Connection, hosts: dict[str, Sequence[str]]) -> object:
    message, known = pipe.recv()
    hosts.update(known)
    return message


def _connect(node: Node) -> NodeTransport:
    return NodeTransport(lambda: (node.address, node.port))


async def _answer(pipe: Connection, receive: Callable[[], Any], kind: type[Client]) -> None:
    """Calls the methods that the test asks for. Meanwhile, the client's own threads and tasks continue."""
    thread = ThreadPoolExecutor(1)  # some drivers need the same thread for all calls
    client = kind()
    with contextlib.suppress(EOFError, OSError):
        while True:
            method, arguments, keywords, attributes = await asyncio.to_thread(receive)
            vars(client).update(attributes)
            if method == "open":
                client.transport = _connect(arguments[0])
            function = partial(getattr(client, method), *arguments, **keywords)
            try:
                if inspect.iscoroutinefunction(function):
                    answer = await function()
                else:
                    answer = await asyncio.get_running_loop().run_in_executor(thread, function)
                pipe.send(answer)
            except Exception as problem:
                pipe.send(_pack_exception(problem, client, method))
            if method == "close":
                client = kind()


def _pack_exception(problem: Exception, client: Client, method: str) -> Exception | _Raised:
    """Classifies an exception, and returns it in a form that can be sent."""
    try:
        if isinstance(problem, Definite | Indefinite):
            problem.error_class = classify(problem, str(problem), client)
            return problem
        is_definite, error = isinstance(problem, client.definite), describe(problem)
        if not is_definite:
            error = describe_unreadable(problem, type(client), method) or error
        error_class = classify(problem, error, client)
    except Misclassified as mistake:
        return mistake
    return _Raised(error, error_class, is_definite, isinstance(problem, ConnectionError))
