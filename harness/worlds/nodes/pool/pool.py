"""Runs the clients of a run in other processes, and merges their events into the history.

There is one process for each core, and each client is a *worker* in one of them: a thread, or a task if it is `async`.
A process for each client would be slower, because processes evict each other from the caches of a core.

The pool takes operations from the generator, and sends them as *tickets* to one socket. Whichever worker is free takes
the next ticket. It calls the driver directly, and writes its events to one pipe that all workers share: the invocation
before the call, and the completion after it.

Each write is atomic, so the kernel puts all events into one order. If a completion comes before an invocation there,
then the first call really returned before the second one began. No clocks have to agree for that. The pool empties
the pipe every few milliseconds, and before the recorder takes any other event.

A blocking call cannot be interrupted. So if it takes too long, the pool abandons its worker. The worker's process
confirms in the pipe that the worker will do nothing more. Only then does the pool complete the open operation, and start
another worker. If the process does not confirm, the pool kills it. The death of a process ends all of its workers.
"""

import asyncio
import contextlib
import fcntl
import math
import os
import socket
import sys
import time
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from sunder.harness.common import limits
from sunder.harness.common.errors import UsageError
from sunder.harness.common.own_processes import count_cores
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.client import sockets
from sunder.harness.core.spec.running_world import PoolOutput, RunningWorld
from sunder.harness.core.spec.world import ClusterView
from sunder.harness.worlds.nodes.client_processes import ClientProcesses, WorkerProcess
from sunder.harness.worlds.nodes.pool import messages
from sunder.harness.worlds.nodes.pool.messages import Abandon, Job, Routes
from sunder.harness.worlds.nodes.pool.placement import find_obstacle, suits_pool
from sunder.history.errors import CLIENT_EXITED, NO_CONNECTION
from sunder.history.generator import MS, NEVER, SECOND, Ask, Context, Generator, Pending, Step, any_of, bit
from sunder.history.op import SHARED_PROCESS, Op
from sunder.workloads import BUILT_IN_WORKLOADS
from sunder.workloads.several import parts_of

FEED_NS_MIN, FEED_NS_MAX, BATCH = 2 * MS, 20 * MS, 128
"""The pool refills the socket after the workers have taken about BATCH tickets, because each wake-up costs time.

The time between two refills stays between FEED_NS_MIN and FEED_NS_MAX.
"""

AHEAD_NS = 4 * FEED_NS_MAX
"""The pool queues as many tickets as the workers take in this time, if the socket has room for them."""

POLL_S = 0.1
"""The time between two polls of a process, and of the time limits and routes of its workers."""

STALE_NS = SECOND
"""If no operation begins for this long, the pool drops the queued tickets, and stops counting those that dead workers took."""

CONFIRM_NS = 2 * SECOND
"""How long a process may take to confirm that a worker has ended."""

LAG_EVENTS_MAX = 60_000
"""If the rate is unlimited, clients pause while the checkers are more than this many events behind."""

BUFFER_BYTES = 256 * 1024
ERRORS_MAX = 10


@dataclass
class _Worker:
    """What the pool knows about one client."""

    process: int
    """Its current process number in the history."""
    routes: Routes | None = None
    """The routes that the pool last sent to the worker. None until it has started."""
    has_ended: bool = False
    abandoned_ns: int = NEVER
    reason: str = CLIENT_EXITED
    """The error to record for the worker's open operation if the worker ends."""
    heard_ns: int = 0
    """When the pool last read one of its events. Its current call began before that."""
    is_connecting: bool = False
    error: str = ""
    """The exception that has ended it."""
    pieces: list[bytes] = field(default_factory=list[bytes])


class Pool:
    """The workers of a run.

    Call `start`, and pass its result to the interpreter as the generator. Then call `finish`. Always call `close` at
    the end.
    """

    def __init__(
        self,
        cluster: ClusterView,
        world: RunningWorld,
        output: PoolOutput,
        start_workers: Callable[[int, int], WorkerProcess],
    ) -> None:
        self._cluster, self._test, self._world = cluster, cluster.test, world
        self._output, self._start_workers = output, start_workers
        self._recorder, self._now_ns = output.recorder, world.now_ns
        self._workers = [_Worker(number) for number in range(cluster.test.concurrency)]
        self._decode = msgspec.json.Decoder(Op).decode_lines
        self._encode = msgspec.msgpack.Encoder().encode
        self._resources = contextlib.ExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._failure: Exception | None = None
        self._end_ns = NEVER
        """When the last operations are abandoned."""
        self._unread = b""
        self._operations: Generator = any_of()
        self._generator_ns = self._asked = 0
        """The time and the count that the generator has last seen."""
        self._waiting = 0
        """The number of tickets that were sent, and whose invocations have not been read."""
        self._invoked = 0
        """The number of invocations since `_measured_ns`."""
        self._measured_ns = 0
        self._gap_ns = FEED_NS_MAX
        """The mean time between two invocations, when it was last measured."""
        self._invoked_ns = 0
        """When the pool last read an invocation."""

    # Start and end

    async def start(self, operations: Generator) -> Generator:
        """Starts the workers. Raises UsageError if another process cannot load the client."""
        self._operations = operations
        ends = socket.socketpair(type=socket.SOCK_DGRAM)
        self._sending, self._tickets = map(self._resources.enter_context, ends)
        self._sending.setblocking(False)
        self._sending.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        self._tickets.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self._reading, self._events = os.pipe()
        for end in (self._reading, self._events):
            self._resources.callback(os.close, end)
        os.set_blocking(self._reading, False)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # a smaller pipe only makes workers wait
                fcntl.fcntl(self._reading, fcntl.F_SETPIPE_SZ, BUFFER_BYTES)
        self._resources.enter_context(self._recorder.merging(self._read_events))
        count = min(len(self._workers), max(2, count_cores()))
        processes = await concurrently(self._launch() for _ in range(count))
        self._tasks = [
            self._world.spawn(self._keep_running(process, self._workers[i::count]), name="workers")
            for i, process in enumerate(processes)
        ]
        return self

    async def finish(self, grace_ns: int) -> None:
        """Waits this long for the open operations, and ends the workers."""
        self._end_ns = self._now_ns() + grace_ns
        self._take_back()
        for _ in self._workers:
            self._sending.send(messages.STOP)
        await asyncio.wait(self._tasks)
        self._raise_failure()
        self.close()

    def close(self) -> None:
        """Kills all workers. May be called more than once."""
        for task in self._tasks:
            task.cancel()
        self._resources.close()

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    # Tickets

    def op(self, ctx: Context) -> Step | None:
        self._read_events()
        self._raise_failure()
        if self._invoked >= BATCH or ctx.time >= self._measured_ns + FEED_NS_MAX:
            self._gap_ns = max(1, (ctx.time - self._measured_ns) // max(1, self._invoked))
            self._measured_ns, self._invoked = ctx.time, 0
        is_held = self._is_judge_behind()
        if ctx.time > self._invoked_ns + STALE_NS:
            self._take_back()
            self._waiting, self._invoked_ns = 0, ctx.time
        if is_held:
            self._take_back()
        if not is_held and not self._send_tickets(ctx, max(2 * len(self._workers), AHEAD_NS // self._gap_ns)):
            return None
        return Pending(ctx.time + min(max(FEED_NS_MIN, BATCH * self._gap_ns), FEED_NS_MAX), steady=True), self

    def _is_judge_behind(self) -> bool:
        """Whether the rate is unlimited, and the checkers are so far behind that the clients must pause."""
        return self._test.rate == math.inf and self._output.count_unjudged() > LAG_EVENTS_MAX

    def _send_tickets(self, ctx: Context, wanted: int) -> bool:
        """Sends the operations that are due, until `wanted` tickets wait. Returns False if the generator has ended."""
        # The generator sees the time at which each operation was due, so that batches do not lower its rate.
        self._generator_ns = max(self._generator_ns, ctx.time - AHEAD_NS)
        while self._waiting < wanted:
            step = self._operations.op(Context(self._generator_ns, bit(0), 0, self._asked, ctx.draw))
            if step is None:
                return False
            ask, rest = step
            if isinstance(ask, Ask):
                try:
                    self._sending.send(self._encode(ask))
                except BlockingIOError:
                    break
                self._waiting += 1
                self._asked += 1
            self._operations = rest
            if isinstance(ask, Pending):
                if ask.until > ctx.time:
                    break
                self._generator_ns = ask.until
        return True

    def _take_back(self) -> None:
        """Drops the tickets that no worker has taken."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._tickets.recv(1, socket.MSG_DONTWAIT)
                self._waiting = max(0, self._waiting - 1)

    # Events

    def _read_events(self) -> None:
        """Records everything that the workers have written so far."""
        try:
            data = self._unread + os.read(self._reading, BUFFER_BYTES)
        except BlockingIOError:
            return
        lines, _, self._unread = data.rpartition(b"\n")
        events: list[Op] = []
        self._sort_out(lines, events)
        now_ns = self._now_ns()
        for process in {op.process for op in events}:
            assert isinstance(process, int), process
            worker = self._workers[process % len(self._workers)]
            worker.process, worker.heard_ns = max(worker.process, process), now_ns
        if invoked := self._recorder.merge(events):
            self._waiting = max(0, self._waiting - invoked)
            self._invoked += invoked
            self._invoked_ns = now_ns

    def _sort_out(self, lines: bytes, events: list[Op]) -> None:
        """Appends the events of these lines to `events`, and handles the notes among them."""
        for op in self._decode(lines):
            if op.process.__class__ is int:
                events.append(op)
                continue
            worker = self._workers[int(op.process)]
            worker.heard_ns = self._now_ns()
            match op.f:
                case messages.PIECE:
                    worker.pieces.append(b64decode(op.value))
                    if op.key:
                        whole, worker.pieces = b"".join(worker.pieces), []
                        self._sort_out(whole, events)
                case messages.CONNECTING:
                    worker.is_connecting = op.value
                case messages.LEARNED:
                    understood, *traffic = op.value
                    self._cluster.understood.update(understood)
                    sockets.add(*traffic)
                case messages.ENDED:
                    worker.has_ended = True
                case messages.MISTAKE:
                    self._failure = self._failure or UsageError(op.value)
                case _:
                    assert op.f == messages.ERROR, op
                    worker.error = op.value

    # Processes

    async def _launch(self) -> WorkerProcess:
        return await limits.in_thread(None, self._start_workers, self._tickets.fileno(), self._events)

    async def _keep_running(self, process: WorkerProcess, workers: list[_Worker]) -> None:
        """Runs these workers until the load ends. Replaces their process if it dies."""
        try:
            while True:
                try:
                    while not process.has_ended():
                        self._supervise(process, workers)
                        await asyncio.sleep(POLL_S)
                finally:
                    process.end()
                self._read_events()
                for worker in workers:
                    self._retire(worker)
                if self._end_ns != NEVER:
                    return
                process = await self._launch()
        except Exception as problem:
            self._failure = self._failure or problem

    def _supervise(self, process: WorkerProcess, workers: list[_Worker]) -> None:
        """Starts, redirects and abandons the workers of a process. Kills it if it is stuck, or no longer needed."""
        now_ns = self._now_ns()
        self._read_events()
        for worker in workers:
            if worker.has_ended:
                self._retire(worker)
            if worker.routes is None and self._end_ns != NEVER:
                continue
            routes = self._find_routes(worker)
            if routes != worker.routes:
                process.send(routes if worker.routes else self._make_job(worker, routes))
                worker.routes = routes
            if worker.abandoned_ns == NEVER and (reason := self._explain_lateness(worker, now_ns)):
                worker.abandoned_ns, worker.reason = now_ns, reason
                process.send(Abandon(routes.number))
        is_stuck = any(now_ns - CONFIRM_NS > worker.abandoned_ns for worker in workers)
        if is_stuck or not any(worker.routes for worker in workers):
            process.kill()

    def _explain_lateness(self, worker: _Worker, now_ns: int) -> str:
        """Returns the reason to abandon a worker, or "" if the pool should keep waiting for it."""
        timeout_seconds = self._test.database.client.timeout_seconds
        # Allow a moment more, because many drivers have the same time limit, and then end the call themselves.
        is_late = 0 < timeout_seconds < (now_ns - worker.heard_ns) / 1e9 - POLL_S
        if is_late and self._recorder.depth(worker.process):
            return f"TimeoutError: no answer in {timeout_seconds:g} s"
        return (
            "abandoned, because it did not complete at the end of the load" if now_ns > self._end_ns else ""
        )

    def _make_job(self, worker: _Worker, routes: Routes) -> Job:
        test, cluster = self._test, self._cluster
        # Take the smallest of five differences: it has the least delay between the two clock readings.
        zero_ns = min(-self._now_ns() + time.monotonic_ns() for _ in range(5))
        return Job(
            worker.process,
            len(self._workers),
            test.workload.name,
            test.workload_options,
            cluster.suffix,
            test.value_bytes_max,
            cluster.understood,
            zero_ns,
            routes,
        )

    def _find_routes(self, worker: _Worker) -> Routes:
        cluster, number = self._cluster, worker.process % len(self._workers)
        nodes = cluster.nodes
        _, choose = cluster.route(self._test.workload.name, nodes[number % len(nodes)].name, str(number))
        return Routes(number, nodes, {each: choose(each) for each in (None, *nodes)})

    def _retire(self, worker: _Worker) -> None:
        """Completes the operation of a worker that has ended, and gives its successor a new process number."""
        stack, errors = self._recorder.list_open(worker.process), self._output.errors
        reason = f"{NO_CONNECTION}: {worker.reason}" if worker.is_connecting else worker.reason
        meta: dict[str, Any] = {"harness_error": True} if worker.error else {}
        if worker.error:
            reason = worker.error.rpartition("\n")[2]
            if len(errors) < ERRORS_MAX:
                errors.append(f"{worker.error} in process {worker.process}")
        # A composite operation reads first. So if its open request has had no effect, neither has the operation.
        has_failed = stack and not worker.error and (worker.is_connecting or self._reads_only(stack[-1]))
        for op in reversed(stack):
            done = op.complete_as("fail" if has_failed else "info", op.value, error=reason, **meta)
            self._recorder.complete(done)
        vars(worker).update(vars(_Worker(worker.process + len(self._workers))))

    def _reads_only(self, op: Op) -> bool:
        parts = parts_of(self._test.workload)
        return op.f == "get" or any(part.reads_only(op) for part in BUILT_IN_WORKLOADS if part in parts)


def open_pool(
    cluster: ClusterView, clients: ClientProcesses | None, world: RunningWorld, output: PoolOutput
) -> Pool | None:
    """Returns a pool if the run has a high rate. If it cannot have one, records why."""
    if obstacle := find_obstacle(cluster.test):
        output.recorder.observe(SHARED_PROCESS, obstacle)
    start_workers = clients.launcher.start_workers if clients else None
    return Pool(cluster, world, output, start_workers) if start_workers and suits_pool(cluster.test) else None
