"""A worker is one client. It takes tickets, performs their operations, and writes the events (see pool.py)."""

import asyncio
import contextlib
import inspect
import math
import os
import socket
import threading
import time
from collections.abc import Callable
from select import PIPE_BUF
from typing import Any, cast

import msgspec
from msgspec.structs import force_setattr

from sunder.harness.common.errors import UsageError, format_traceback
from sunder.harness.core.client import sockets
from sunder.harness.core.client.driver import NO_LEADER, POLL_S, DriverConnection
from sunder.harness.core.interpreter import Backoff, Worker
from sunder.harness.core.spec.client import Client, Node, describe
from sunder.harness.core.spec.transport import Transport
from sunder.harness.worlds.nodes.pool.messages import (
    CONNECTING,
    ENDED,
    ERROR,
    LEARNED,
    MISTAKE,
    PIECE,
    STOP,
    Abandon,
    Job,
    Routes,
)
from sunder.history.generator import MS, Ask
from sunder.history.op import Op
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Definite
from sunder.workloads.invoker import Invoker
from sunder.workloads.several import Several, SeveralInvoker, parts_of
from sunder.workloads.workload import Workload

TICKET_BYTES_MAX = 64 * 1024

NICENESS = 5
"""Workers use all the CPU time that they can get. Their lower priority lets the database and the fault injection run first."""

REPORT_NS = 100 * MS
"""The minimum time between two LEARNED notes of a worker."""

PIECE_BYTES = PIPE_BUF * 2 // 3 - 100
"""A piece of this size fits into one atomic write, with its envelope and in Base64."""


def work(
    client: type[Client],
    receive: Callable[[], Any],
    tickets: int,
    events: int,
    connect: Callable[[Node], Transport],
    make_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """Runs the workers of one process, until the pool is gone. `receive` waits for the pool's next message."""
    os.nice(NICENESS)
    workers: dict[int, _Worker] = {}
    loop = make_loop() if _is_async(client) else None
    if loop is not None:
        threading.Thread(target=loop.run_forever, daemon=True).start()
    with contextlib.suppress(EOFError, OSError):
        while True:
            match receive():
                case Job() as job:
                    if not workers:
                        sockets.begin(job.routes.nodes)
                    worker = _Worker(client, job, socket.socket(fileno=os.dup(tickets)), events, connect)
                    workers[job.routes.number] = worker
                    worker.start(loop)
                case Routes() as routes:
                    workers[routes.number].latest_routes = routes
                case message:
                    assert isinstance(message, Abandon), message
                    workers[message.number].outbox.close()


def _is_async(client: type[Client]) -> bool:
    return any(
        inspect.iscoroutinefunction(method) and method is not getattr(Client, name, None)
        for name, method in inspect.getmembers(client)
    )


class _Closed(BaseException):
    """Ends a worker whose outbox is closed. It is no `Exception`, so that handlers for client errors do not catch it."""


class _Outbox:
    """Replaces the recorder in a worker. Writes an invocation immediately, and a completion with the next invocation or `flush`."""

    def __init__(self, pipe: int, name: str, zero_ns: int) -> None:
        self._pipe, self._name, self._zero_ns = pipe, name, zero_ns
        self._encode = msgspec.json.Encoder().encode_lines
        self._waiting: list[Op] = []
        self._turn = threading.Lock()
        self._is_closed = False

    def invoke(self, op: Op) -> Op:
        force_setattr(op, "time", time.monotonic_ns() - self._zero_ns)
        self._waiting.append(op)
        self.flush()
        return op

    def complete(self, op: Op) -> Op:
        force_setattr(op, "time", time.monotonic_ns() - self._zero_ns)
        self._waiting.append(op)
        return op

    def has_open_parts(self, op: Op) -> bool:
        return False  # only built-in invokers run here

    def note(self, f: str, value: Any) -> None:
        self._waiting.append(Op(self._name, "info", f, value=value))
        self.flush()

    def flush(self) -> None:
        """Writes the waiting events. Raises _Closed after `close`, so that no unrecorded call can follow."""
        waiting, self._waiting = self._waiting, []
        lines = self._encode(waiting)
        with self._turn:
            if self._is_closed:
                raise _Closed
            if len(lines) <= PIPE_BUF:
                os.write(self._pipe, lines)
                return
            for start in range(0, len(lines), PIECE_BYTES):
                end = start + PIECE_BYTES
                piece = Op(self._name, "info", PIECE, end >= len(lines), lines[start:end])
                os.write(self._pipe, self._encode([piece]))

    def close(self) -> None:
        """Writes the last note. Any thread may call this, and more than once."""
        with self._turn:
            if not self._is_closed:
                self._is_closed = True
                os.write(self._pipe, self._encode([Op(self._name, "info", ENDED)]))


class _Worker:
    def __init__(
        self,
        client: type[Client],
        job: Job,
        tickets: socket.socket,
        events: int,
        connect: Callable[[Node], Transport],
    ) -> None:
        self._client, self._job, self._tickets, self._connect = client, job, tickets, connect
        self._number = job.routes.number
        self.outbox = _Outbox(events, str(self._number), job.zero_ns)
        self._is_async = False
        self.latest_routes: Routes = job.routes
        self._routes = job.routes
        """The routes of the current operation. They stay the same, so that its request goes to the recorded node."""
        self._reported: object = None
        self._worker = Worker(self._make_invoker, cast("Any", self.outbox), [], job.process)

    def start(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """Runs the worker on this loop. Without one, it gets a thread, in which a driver may run a loop of its own."""
        self._is_async = loop is not None
        if loop is not None:
            self._running = asyncio.run_coroutine_threadsafe(self._run(), loop)
            return

        def run() -> None:
            with contextlib.suppress(StopIteration):
                self._run().send(None)  # nothing suspends this coroutine

        threading.Thread(target=run, name=sockets.THREAD, daemon=True).start()

    async def _run(self) -> None:
        with contextlib.suppress(_Closed, BrokenPipeError), contextlib.closing(self.outbox), self._tickets:
            try:
                await self._perform_tickets()
            except UsageError as mistake:
                self.outbox.note(MISTAKE, str(mistake))
            except Exception as problem:
                self.outbox.note(ERROR, f"{format_traceback(problem)}{describe(problem)}")
            finally:
                self._worker.close()
                await self._sleep(POLL_S * self._is_async)  # an `async` method `close` runs in the background

    async def _perform_tickets(self) -> None:
        worker, outbox, backoff = self._worker, self.outbox, Backoff()
        decode, process, report_ns = msgspec.msgpack.Decoder(Ask).decode, self._job.process, 0
        while True:
            try:
                ticket = self._tickets.recv(TICKET_BYTES_MAX, socket.MSG_DONTWAIT)
            except BlockingIOError:
                ticket = await self._await_ticket()
            if ticket == STOP:
                break
            ask, self._routes = decode(ticket), self.latest_routes
            done = worker.begin(ask, None) or await worker.perform()
            if worker.errors:  # the pool completes the operation and its parts
                outbox.note(ERROR, worker.errors[0])
                break
            if done.type == "info":
                worker.close()  # this may hang, so do it while the operation's time limit still applies
                worker.process = process = process + self._job.concurrency
            worker.complete(done)
            if done.time > report_ns:
                report_ns = done.time + REPORT_NS
                self._report_news()
            if (done.type != "ok" or backoff.failures) and (rest_ns := backoff.after(done)):
                outbox.flush()
                await self._sleep(rest_ns / 1e9)
        self._report_news()
        outbox.flush()

    async def _await_ticket(self) -> bytes:
        self.outbox.flush()
        if not self._is_async:
            return self._tickets.recv(TICKET_BYTES_MAX)
        loop, arrived = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._tickets, arrived.set)
        try:
            while True:
                await arrived.wait()
                arrived.clear()
                with contextlib.suppress(BlockingIOError):  # another worker was quicker
                    return self._tickets.recv(TICKET_BYTES_MAX, socket.MSG_DONTWAIT)
        finally:
            loop.remove_reader(self._tickets)

    async def _sleep(self, seconds: float) -> None:
        if self._is_async:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)

    def _make_invoker(self, process: int, _node: str) -> Invoker:
        job, workload = self._job, WORKLOADS[self._job.workload]

        def connect(part: Workload) -> Invoker:
            connection = (_Connection if self._is_async else _InlineConnection)(
                self._client,
                self._choose,
                lambda name: self._connect(next(each for each in self._routes.nodes if each.name == name)),
                workload=part.name,
                understood=job.understood,
                suffix=job.suffix,
                value_bytes_max=job.value_bytes_max,
                number=job.concurrency * parts_of(workload).index(part) + self._number,
            )
            connection.announce = self._announce
            return part.invoker(connection, process, job.options)

        return SeveralInvoker(workload, connect) if isinstance(workload, Several) else connect(workload)

    def _choose(self, connected: Node | None) -> Node | None:
        choices = self._routes.choices
        chosen = choices.get(connected) or choices[None]
        if chosen is None:  # there is no leader, so use the latest routes in the next attempt
            self._routes = self.latest_routes
        return chosen

    def _announce(self, is_connecting: bool) -> None:
        if is_connecting:
            sockets.begin_client()
        self.outbox.note(CONNECTING, is_connecting)

    def _report_news(self) -> None:
        news = ({*self._job.understood}, *sockets.report())
        if news != self._reported:
            self._reported = news
            self.outbox.note(LEARNED, news)


class _Connection(DriverConnection):
    """Tells the pool when it is connecting. An operation that is abandoned in this state has certainly failed."""

    announce: Callable[[bool], None]

    async def _open_client(self) -> Client:
        self.announce(True)
        try:
            return await super()._open_client()
        finally:
            self.announce(False)


class _InlineConnection(_Connection):
    """Calls blocking methods in this thread, without a time limit. The pool abandons the worker if they take too long."""

    async def _run(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        return function(*arguments, **keywords)

    async def _await_node(self) -> Node:
        end = time.monotonic() + (self._kind.timeout_seconds or math.inf)
        while (node := self._choose(self._connected)) is None:
            if time.monotonic() > end:
                raise Definite(NO_LEADER, error_class="no-connection")
            time.sleep(POLL_S)
        return node

    def _end_thread(self, *last_calls: Callable[[], Any]) -> None:
        for call in last_calls:
            with contextlib.suppress(Exception):
                call()
