"""Runs a generator: clients and the nemesis perform its operations, and the history records them.

The main task asks the generator for the next operations. Each operation runs in a task of its own, on one of the
threads. A thread performs one operation at a time.

An operation that ends as `info` may still take effect later. So its thread continues under a new process number, with a
new client.

All completions are recorded before new operations are invoked. Otherwise, operations that ran one after the other would
look concurrent.
"""

import asyncio
import traceback
from dataclasses import dataclass, field
from typing import Any

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.core.client import describe
from sunder.harness.core.world import RunningWorld
from sunder.history.generator import (
    MS,
    NEMESIS_THREAD,
    NEVER,
    SECOND,
    Ask,
    Context,
    Draw,
    Generator,
    Pending,
    any_of,
    bit,
)
from sunder.history.op import HOLD, NEMESIS, UNCHANGED, Op
from sunder.history.recorder import Recorder
from sunder.workloads.invoker import Invoker, Invokers

GRACE_NS = 30 * SECOND
"""The default time to wait for operations that hang. Most clients have a shorter timeout."""

UNWIND_NS = SECOND
"""How long to wait for cancelled workers to end."""

REST_NS_MIN, REST_NS_MAX = MS, 128 * MS


@dataclass(slots=True)
class Backoff:
    """Slows down a client whose operations keep failing. Otherwise, refusals would flood the history at high rates."""

    failures: int = 0

    def after(self, done: Op) -> int:
        """Returns how many nanoseconds the client rests after this completion. The time doubles with each failure."""
        if done.type == "ok" or (done.error or "").endswith(UNCHANGED):
            self.failures = 0
            return 0
        self.failures = min(self.failures + 1, 32)
        return 0 if self.failures == 1 else min(REST_NS_MIN << self.failures - 2, REST_NS_MAX)


@dataclass(slots=True)
class _Worker:
    """A thread. It performs one operation at a time."""

    thread: int
    process: Any
    """The current process number. After an operation that ended as `info`, the thread gets a new one."""
    invoker: Invoker | None = None
    op: Op | None = None
    """The open operation."""
    task: Any = None
    """The task that performs this operation."""
    backoff: Backoff = field(default_factory=Backoff)


@dataclass
class Interpreter:
    """Runs a generator. `nemesis` is the invoker that injects faults.

    If the generator waits longer than `grace_ns` for open operations, they are cancelled and end as `info`. Faults have
    their own limit, `nemesis_grace_ns`, because starting a node takes longer. `is_unpaced` says that the generator makes
    no pauses. Clients then rest after failures, and after operations that took no time.
    """

    world: RunningWorld
    generator: Generator
    invokers: Invokers
    nemesis: Invoker
    recorder: Recorder
    concurrency: int
    draw: Draw
    grace_ns: int = GRACE_NS
    nemesis_grace_ns: int = 0
    is_unpaced: bool = False
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    """Setting this has the same effect as `stop`, at the next event."""

    def __post_init__(self) -> None:
        concurrency = self.concurrency
        assert concurrency > 0, f"at least one client is needed, not {concurrency}"
        self.nemesis_grace_ns = max(self.grace_ns, self.nemesis_grace_ns)
        self.errors: list[str] = []
        self._is_stopped = False
        self._workers = {
            thread: _Worker(thread, self._unused_process(thread)) for thread in range(concurrency)
        }
        self._workers[NEMESIS_THREAD] = _Worker(NEMESIS_THREAD, NEMESIS, self.nemesis)
        self._client_threads = (1 << (concurrency + 1)) - 2  # one bit for each client, as in Context.free
        self._busy = 0
        self._invoked = 0
        self._cancelled: list[tuple[int, Any]] = []
        """The tasks that were cancelled, each with its thread."""
        self._resting: dict[int, int] = {}
        """The threads that get no operations for now, for example because their client holds a lock. Maps each thread
        to the time at which it continues."""
        self._failure: BaseException | None = None
        self._progressed = False
        """Whether the generator has returned an operation since the main task woke up."""
        self._sleeps_through = False
        """Whether the generator waits until a fixed time. If so, completed operations do not wake the main task."""
        self._wake = asyncio.Event()

    def _unused_process(self, process: int) -> int:
        while self.recorder.is_retired(process):
            process += self.concurrency
        return process

    # The main task

    async def run(self) -> list[str]:
        """Runs the generator to its end, then closes all clients. Returns the errors of the harness."""
        try:
            await self._loop(drains=True)
        finally:
            self.close()
        await self._unwind()
        return self.errors

    async def advance(self, generator: Generator) -> None:
        """Runs a generator to its end. Open operations go on, and the clients stay connected for the next generator."""
        self.generator = generator
        await self._loop(drains=False)
        self.generator = any_of()

    def close(self) -> None:
        """Cancels the open operations, and closes all clients."""
        for worker in self._workers.values():
            if worker.op is not None:
                self._cancel(worker)
            self._close_client(worker)

    @property
    def is_stopped(self) -> bool:
        return self._is_stopped or self.stopping.is_set()

    @property
    def is_nemesis_busy(self) -> bool:
        return bool(self._busy & bit(NEMESIS_THREAD))

    def stop(self) -> None:
        """Asks the generator for no further operations. Those that are running may complete."""
        self._is_stopped = True
        self._wake.set()

    async def _loop(self, *, drains: bool) -> None:
        waiting_since = -1
        while True:
            if self._failure is not None:
                raise self._failure
            now = self.world.now_ns()
            until = self._invoke_all(now)
            if until is None and not (drains and self._busy):
                return
            if until is None or until == NEVER:
                assert self._busy, (
                    f"the generator waits forever, although no operation is running: {self.generator!r}"
                )
                if waiting_since < 0 or self._progressed:
                    waiting_since = now
                only_nemesis = self._busy == bit(NEMESIS_THREAD)
                grace_ns = self.nemesis_grace_ns if only_nemesis else self.grace_ns
                until = waiting_since + grace_ns
                if now >= until:
                    self._abandon_all(grace_ns)
                    waiting_since = waiting_since if self._busy else -1
                    continue
            else:
                waiting_since = -1
            alarm = asyncio.ensure_future(self.world.sleep(max(0, until - self.world.now_ns())))
            alarm.add_done_callback(lambda alarm: alarm.cancelled() or self._wake.set())
            if self._wake.is_set():
                # Let other tasks run, even if every invocation fails immediately.
                await self.world.sleep(0)
            else:
                await self._wake.wait()
            alarm.cancel()
            self._wake.clear()

    def _invoke_all(self, now: int) -> int | None:
        """Invokes all operations that are due.

        Returns the time at which to ask the generator again. Returns NEVER if an operation must complete first, and
        None if the generator has ended.
        """
        self._progressed = self._sleeps_through = False
        while True:
            context = self._context(now)
            step = None if self.is_stopped else self.generator.op(context)
            if step is None:
                return None
            ask, self.generator = step
            if isinstance(ask, Pending):
                self._sleeps_through = ask.steady
                return ask.until if ask.steady else min(ask.until, *self._resting.values(), NEVER)
            self._progressed = True
            self._invoke(context, ask)
            now = self.world.now_ns()

    def _context(self, now: int) -> Context:
        busy = self._busy
        if self._resting:
            self._resting = {thread: until for thread, until in self._resting.items() if until > now}
            busy |= sum(map(bit, self._resting))
        return Context(now, self._client_threads & ~busy, busy, self._invoked, self.draw)

    # Operations

    def _invoke(self, context: Context, ask: Ask) -> None:
        thread = ask.thread
        if thread is None:
            assert context.free, f"the generator asks for {ask} while no client is free"
            thread = context.pick()
        assert thread in self._workers, f"there is no thread {thread} for {ask}"
        worker = self._workers[thread]
        assert worker.op is None, f"the generator gives {ask} to thread {thread}, which is busy"
        # A thread keeps its node when its process changes, so that the operations of a shrunk schedule reach the same
        # nodes.
        node = self.world.nodes[thread % len(self.world.nodes)]
        of_nemesis = thread == NEMESIS_THREAD
        template = Op(
            worker.process, "invoke", ask.f, ask.key, ask.value, None, None if of_nemesis else node, ask.meta
        )
        problem: Exception | None = None
        try:
            worker.invoker = worker.invoker or self.invokers(worker.process, node)
            op = worker.invoker.prepare(template)
            if op is not template and (wrong := _mismatch(template, op, ("invoke",))):
                raise TypeError(f"prepare of {template.f!r} {wrong}: return the given operation, filled in")
        except Exception as raised:
            problem, op = raised, template
        worker.op = op = self.recorder.invoke(op)
        self._busy |= bit(thread)
        self._invoked += 1
        if problem is None:
            name = "nemesis" if of_nemesis else f"client {thread}"
            worker.task = self.world.spawn(self._perform(worker, op), name=name)
        else:
            message = f"{describe(problem)} before {op.f!r} was invoked"
            self._finish(worker, op, self._harness_error(op, message, problem))

    async def _perform(self, worker: _Worker, op: Op) -> None:
        assert worker.invoker is not None
        message, problem, done = "", None, None
        try:
            try:
                done = await worker.invoker.invoke(op, self.recorder)
            except UsageError:
                raise
            except asyncio.CancelledError as raised:
                message, problem = f"the client cancelled itself during {op.f!r}", raised
            except Exception as raised:
                message, problem = f"{describe(raised)} during {op.f!r}", raised
            if worker.op is not op:  # the operation was cancelled
                return
            if not message and (wrong := _mismatch(op, done, ("ok", "fail", "info"))):
                message = f"the client's invoke of {op.f!r} {wrong}: return op.complete_as(...)"
            if done is None or message:
                done = self._harness_error(op, message, problem)
            self._finish(worker, op, done)
        except Exception as problem:
            # End the run, because the history cannot be written or an assertion failed.
            self._failure = problem
            self._wake.set()

    def _finish(self, worker: _Worker, op: Op, done: Op) -> None:
        """Records the completion and frees the thread."""
        process = op.process
        if self.recorder.depth(process) > 1 and done.type != "info":
            done = self._harness_error(
                op, f"the client completed {op.f!r} while one of its requests was still open"
            )
        self.recorder.complete(done)
        worker.op = None
        self._busy &= ~bit(worker.thread)
        rest_ns = done.meta.get(HOLD, 0)
        if self.is_unpaced and worker.thread != NEMESIS_THREAD:
            # Simulated time advances only while all clients wait.
            was_instant = self.world.now_ns() == op.time
            rest_ns = max(rest_ns, worker.backoff.after(done), REST_NS_MIN * was_instant)
        if rest_ns:
            self._resting[worker.thread] = self.world.now_ns() + rest_ns
        if done.type == "info" and isinstance(process, int):
            self.recorder.retire(process)
            self._close_client(worker)
            worker.process = self._unused_process(process + self.concurrency)
        if not self._sleeps_through:
            self._wake.set()

    def _harness_error(self, op: Op, message: str, problem: BaseException | None = None) -> Op:
        """Records an error of the harness. Returns a completion for the operation that failed."""
        self._note(f"event {op.index}, process {op.process}: {message}", problem)
        return op.complete_as("info", error=message, harness_error=True)

    def _note(self, message: str, problem: BaseException | None = None) -> None:
        # Problems with the machine need no traceback, because their messages already say what to do.
        if problem is not None and not isinstance(problem, NodeProblem):
            message = "".join(traceback.format_exception(problem)) + message
        self.errors.append(message)

    # The end

    def _abandon_all(self, grace_ns: int) -> None:
        """Cancels all open operations. The caller has already waited `grace_ns` for them."""
        for worker in self._workers.values():
            op = worker.op
            if op is None or (worker.thread == NEMESIS_THREAD and grace_ns < self.nemesis_grace_ns):
                continue
            self._cancel(worker)
            error = f"abandoned, because it did not complete within {grace_ns / SECOND:g} s"
            self._finish(worker, op, op.complete_as("info", error=error))

    def _cancel(self, worker: _Worker) -> None:
        worker.op = None
        worker.task.cancel()
        self._cancelled.append((worker.thread, worker.task))

    def _close_client(self, worker: _Worker) -> None:
        client, worker.invoker = worker.invoker, None
        try:
            if client is not None:
                client.close()
        except Exception as problem:
            self._note(f"{describe(problem)} while closing the client of process {worker.process}", problem)

    async def _unwind(self) -> None:
        """Waits briefly for the cancelled operations to end. Reports an error for each one that does not end."""
        deadline = self.world.now_ns() + UNWIND_NS
        pause_ns = 0
        while True:
            await self.world.sleep(pause_ns)
            left = [thread for thread, task in self._cancelled if not task.done()]
            if not left or self.world.now_ns() >= deadline:
                break
            pause_ns = UNWIND_NS // 100 if pause_ns else 1
        for thread in left:
            self._note(f"the client of thread {thread} does not end when it is cancelled")


def _mismatch(op: Op, made: object, types: tuple[str, ...]) -> str:
    """Returns what is wrong with a client's answer to `op`. Returns "" if nothing is wrong."""
    if not isinstance(made, Op):
        return f"returned {made!r}, which is not an operation"
    if made.type not in types:
        return f"returned the type {made.type!r} and not {' or '.join(types)}"
    # `prepare` may return another operation. For example, a delete becomes a read if there is nothing to delete.
    for name in ("process",) if made.type == "invoke" else ("process", "f", "key"):
        returned, given = getattr(made, name), getattr(op, name)
        if returned != given:
            return f"returned {name} {returned!r} and not {given!r}"
    return ""
