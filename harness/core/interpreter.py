"""Performs and records all operations of a run: those of the load, the faults, and sunder's own.

A `Worker` performs one operation at a time, and checks what its invoker returns. The `Interpreter` runs a generator on such
workers. An `OwnClient` is a worker for sunder's own operations, and `perform_all` has the rule by which these are retried.

The interpreter's main task asks the generator for the next operations. Each operation runs in a task of its own, on one
of the threads. A thread performs one operation at a time.

An operation that ends as `info` may still take effect later. So its thread continues under a new process number, with a
new client.

All completions are recorded before new operations are invoked. Otherwise, operations that ran one after the other would
look concurrent.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from sunder.harness.common.errors import NodeProblem, UsageError, format_traceback, identify_error
from sunder.harness.core.spec.client import describe
from sunder.harness.core.spec.running_world import RunningWorld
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
from sunder.history.op import HOLD, NEMESIS, Op, Process
from sunder.history.recorder import Recorder
from sunder.workloads.invoker import Invoker, Invokers, take_follow_up

GRACE_NS = 30 * SECOND
"""The default time to wait for operations that hang. Most clients have a shorter timeout."""

UNWIND_NS = SECOND
"""How long to wait for cancelled workers to end."""

REST_NS_MIN, REST_NS_MAX = MS, 128 * MS

RETRY_NS = 250 * MS
"""How long sunder's own clients rest when an operation has failed on all their nodes."""


@dataclass(slots=True)
class Backoff:
    """Slows down a client whose operations keep failing. Otherwise, refusals would flood the history at high rates."""

    failures: int = 0

    def after(self, done: Op) -> int:
        """Returns how many nanoseconds the client rests after this completion. The time doubles with each failure."""
        if not _has_failed(done):
            self.failures = 0
            return 0
        self.failures = min(self.failures + 1, 32)
        return 0 if self.failures == 1 else min(REST_NS_MIN << self.failures - 2, REST_NS_MAX)


@dataclass(slots=True)
class Worker:
    """Performs one operation at a time. Call `begin`, `perform` and `complete` for each.

    An exception of the invoker, or a wrong answer, is an error of the harness. It is added to `errors`, and the operation
    ends as `info`. Only a UsageError is raised.
    """

    invokers: Callable[[Any, str], Invoker]
    recorder: Recorder
    errors: list[str]
    process: Process = ""
    invoker: Invoker | None = None
    op: Op | None = None
    """The open operation."""

    def begin(self, ask: Ask, node: str | None) -> Op | None:
        """Records the invocation. Returns its completion if the operation cannot be performed."""
        template = Op(self.process, "invoke", ask.f, ask.key, ask.value, None, node, ask.meta)
        try:
            self.invoker = self.invoker or self.invokers(self.process, node or "")
            op = self.invoker.prepare(template)
            if op is not template and (wrong := _mismatch(template, op, ("invoke",))):
                raise TypeError(f"prepare of {template.f!r} {wrong}: return the given operation, filled in")
        except Exception as problem:
            self.op = op = self.recorder.invoke(template)
            return self.spoil(op, f"{describe(problem)} before {op.f!r} was invoked", problem)
        self.op = self.recorder.invoke(op)
        return None

    async def perform(self) -> Op:
        """Returns the completion of the open operation, but does not record it."""
        op = self.op
        assert op is not None and self.invoker is not None
        try:
            done = await self.invoker.invoke(op, self.recorder)
        except UsageError:
            raise
        except Exception as problem:
            return self.spoil(op, f"{describe(problem)} during {op.f!r}", problem)
        if wrong := _mismatch(op, done, ("ok", "fail", "info")):
            return self.spoil(op, f"the client's invoke of {op.f!r} {wrong}: return op.complete_as(...)")
        return done

    def complete(self, done: Op) -> Op:
        """Records the completion of the open operation, and returns it."""
        op = self.op
        assert op is not None
        if done.type != "info" and self.recorder.has_open_parts(op):
            done = self.spoil(op, f"the client completed {op.f!r} while one of its requests was still open")
        self.op = None
        return self.recorder.complete(done)

    def spoil(self, op: Op, message: str, problem: BaseException | None = None) -> Op:
        """Notes an error of the harness, unless the operation was abandoned. Returns a completion for it."""
        if op is self.op:
            self._note(f"event {op.index}, process {op.process}: {message}", problem)
        meta: dict[str, Any] = {"raised": [*identify_error(problem)]} if problem else {}
        return op.complete_as("info", error=message, harness_error=True, **meta)

    def close(self) -> None:
        """Closes the client. The next operation gets a new one."""
        client, self.invoker = self.invoker, None
        try:
            if client is not None:
                client.close()
        except Exception as problem:
            self._note(f"{describe(problem)} while closing the client of process {self.process}", problem)

    def _note(self, message: str, problem: BaseException | None) -> None:
        # Problems with the machine need no traceback, because their messages already say what to do.
        if problem is not None and not isinstance(problem, NodeProblem):
            message = format_traceback(problem) + message
        self.errors.append(message)


# sunder's own operations


@dataclass
class OwnClient:
    """Performs sunder's own operations. After a failure, it connects again, to the next of its nodes."""

    worker: Worker
    nodes: Sequence[str]
    name: Callable[[], Process]
    """Returns the name of the process for each new connection."""
    keeps_connection: bool = True

    async def perform(self, ask: Ask) -> Op:
        """Makes one attempt, and returns its completion."""
        worker = self.worker
        if worker.invoker is None:
            worker.process = self.name()
        done = worker.complete(worker.begin(ask, self.nodes[0]) or await worker.perform())
        has_failed = _has_failed(done)
        if has_failed:
            self.nodes = (*self.nodes[1:], self.nodes[0])
        if has_failed or not self.keeps_connection:  # a late answer must not reach the next request
            self.close()
        return done

    def close(self) -> None:
        self.worker.close()


def is_ok(done: Op | None) -> bool:
    return done is not None and done.type == "ok"


async def perform_all(
    world: RunningWorld,
    clients: Sequence[OwnClient],
    asks: Sequence[Ask],
    *,
    patience_seconds: float = 0,
    since_ns: int | None = None,
    accepts: Callable[[Op], bool] = lambda done: True,
    goes_on: Callable[[], bool] = lambda: True,
) -> list[Op | None]:
    """Shares operations among clients. Returns the last completion of each, or None if it was never tried.

    A client tries an operation on each of its nodes. If all fail, it pauses, and goes on with the next operation.
    Later, the failed operations are tried again, and so are those whose answer `accepts` rejects. Clients give up at a
    failure that comes `patience_seconds` after the last success, and after an error of the harness. Until the first
    success, that time counts from `since_ns`, or from now.
    """
    results: list[Op | None] = [None] * len(asks)
    left, served_ns = dict.fromkeys(range(len(asks))), world.now_ns() if since_ns is None else since_ns

    def is_late() -> bool:
        return world.now_ns() >= served_ns + patience_seconds * SECOND

    async def work(client: OwnClient, waiting: Iterator[int]) -> None:
        nonlocal served_ns, patience_seconds
        for at in waiting:
            for _ in client.nodes:
                if not goes_on():
                    return
                done = results[at] = await client.perform(asks[at])
                if done.type == "ok":
                    if accepts(done):
                        served_ns = world.now_ns()
                        del left[at]
                    break
                if done.meta.get("harness_error"):
                    patience_seconds = 0
            else:
                if is_late():
                    return
                await world.sleep(RETRY_NS)

    while True:
        waiting = iter([*left])
        await asyncio.gather(*(work(client, waiting) for client in clients))
        if not left or is_late() or not goes_on():
            return results
        await world.sleep(RETRY_NS)


# The load and the faults


@dataclass(slots=True)
class _Thread:
    number: int
    worker: Worker
    """After an operation that ended as `info`, its process gets a new number."""
    task: Any = None
    """The task that performs the open operation."""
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
    nemesis_has_room: Callable[[], bool] = lambda: False
    """Whether the nemesis can begin its next step beside the open ones. Call `wake` if this changes during a step."""

    def __post_init__(self) -> None:
        concurrency = self.concurrency
        assert concurrency > 0, f"at least one client is needed, not {concurrency}"
        self.nemesis_grace_ns = max(self.grace_ns, self.nemesis_grace_ns)
        self.errors: list[str] = []
        self._is_stopped = False
        self._threads = [
            _Thread(number, Worker(self.invokers, self.recorder, self.errors, self._unused_process(number)))
            for number in range(concurrency)
        ]
        """The threads of the clients, and then one for each step of the nemesis that has been open at the same time."""
        self._add_nemesis_thread()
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

    def _add_nemesis_thread(self) -> _Thread:
        worker = Worker(
            lambda _process, _node: self.nemesis, self.recorder, self.errors, NEMESIS, self.nemesis
        )
        self._threads.append(_Thread(NEMESIS_THREAD, worker))
        return self._threads[-1]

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
        for thread in self._threads:
            if thread.worker.op is not None:
                self._cancel(thread)
                thread.worker.op = None
            thread.worker.close()

    @property
    def is_stopped(self) -> bool:
        return self._is_stopped or self.stopping.is_set()

    @property
    def is_nemesis_busy(self) -> bool:
        return bool(self._busy & bit(NEMESIS_THREAD))

    def stop(self) -> None:
        """Asks the generator for no further operations. Those that are running may complete."""
        self._is_stopped = True
        self.wake()

    def wake(self) -> None:
        """Asks the generator again."""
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
        if self.is_nemesis_busy and self.nemesis_has_room():
            busy &= ~bit(NEMESIS_THREAD)
        if self._resting:
            self._resting = {thread: until for thread, until in self._resting.items() if until > now}
            busy |= sum(map(bit, self._resting))
        return Context(now, self._client_threads & ~busy, busy, self._invoked, self.draw)

    # Operations

    def _invoke(self, context: Context, ask: Ask) -> None:
        number = ask.thread
        if number is None:
            assert context.free, f"the generator asks for {ask} while no client is free"
            number = context.pick()
        assert NEMESIS_THREAD <= number < self.concurrency, f"there is no thread {number} for {ask}"
        if of_nemesis := number == NEMESIS_THREAD:
            idle = (each for each in self._threads[self.concurrency :] if each.worker.op is None)
            thread = next(idle, None) or self._add_nemesis_thread()
            is_busy = context.busy & bit(number)
        else:
            thread = self._threads[number]
            is_busy = thread.worker.op is not None
        assert not is_busy, f"the generator gives {ask} to thread {number}, which is busy"
        # A thread keeps its node when its process changes, so that the operations of a shrunk schedule reach the same
        # nodes.
        failed = thread.worker.begin(
            ask, None if of_nemesis else self.world.nodes[number % len(self.world.nodes)]
        )
        self._busy |= bit(number)
        self._invoked += 1
        if failed is None:
            name = "nemesis" if of_nemesis else f"client {number}"
            thread.task = self.world.spawn(self._perform(thread), name=name)
        else:
            self._finish(thread, failed)

    async def _perform(self, thread: _Thread) -> None:
        worker, op = thread.worker, thread.worker.op
        assert op is not None
        try:
            try:
                done = await worker.perform()
            except asyncio.CancelledError as raised:
                if (task := asyncio.current_task()) is not None and task.cancelling():
                    raise  # the run was interrupted, or has abandoned the operation
                done = worker.spoil(op, f"the client cancelled itself during {op.f!r}", raised)
            if worker.op is op:  # otherwise, the operation was abandoned
                self._finish(thread, done)
                self._follow_up(thread)
        except Exception as problem:
            # End the run, because the history cannot be written or an assertion failed.
            self._failure = problem
            self._wake.set()

    def _follow_up(self, thread: _Thread) -> None:
        """Begins the operation that the thread's invoker wants to perform next, if there is one."""
        if (ask := take_follow_up(thread.worker.invoker)) and not self.is_stopped:
            self._invoke(self._context(self.world.now_ns()), replace(ask, thread=thread.number))

    def _finish(self, thread: _Thread, done: Op) -> None:
        """Records the completion and frees the thread."""
        worker, op = thread.worker, thread.worker.op
        assert op is not None
        done = worker.complete(done)
        if thread.number != NEMESIS_THREAD or not any(t.worker.op for t in self._threads[self.concurrency :]):
            self._busy &= ~bit(thread.number)
        rest_ns = done.meta.get(HOLD, 0)
        if self.is_unpaced and thread.number != NEMESIS_THREAD:
            # Simulated time advances only while all clients wait.
            was_instant = self.world.now_ns() == op.time
            rest_ns = max(rest_ns, thread.backoff.after(done), REST_NS_MIN * was_instant)
        if rest_ns:
            self._resting[thread.number] = self.world.now_ns() + rest_ns
        if done.type == "info" and isinstance(op.process, int):
            self.recorder.retire(op.process)
            worker.close()
            worker.process = self._unused_process(op.process + self.concurrency)
        if not self._sleeps_through:
            self._wake.set()

    # The end

    def _abandon_all(self, grace_ns: int) -> None:
        """Cancels all open operations. The caller has already waited `grace_ns` for them."""
        for thread in self._threads:
            op = thread.worker.op
            if op is None or (thread.number == NEMESIS_THREAD and grace_ns < self.nemesis_grace_ns):
                continue
            self._cancel(thread)
            error = f"abandoned, because it did not complete within {grace_ns / SECOND:g} s"
            self._finish(thread, op.complete_as("info", error=error))

    def _cancel(self, thread: _Thread) -> None:
        thread.task.cancel()
        self._cancelled.append((thread.number, thread.task))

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
            self.errors.append(f"the client of thread {thread} does not end when it is cancelled")


def _has_failed(done: Op) -> bool:
    """Whether the database has not served an operation. A compare-and-set that finds another value was served."""
    return done.type != "ok" and done.error_class != "unchanged"


def _mismatch(op: Op, made: object, types: tuple[str, ...]) -> str:
    """Returns what is wrong with a client's answer to `op`. Returns "" if nothing is wrong."""
    if not isinstance(made, Op):
        return f"returned {made!r}, which is not an operation"
    if made.type not in types:
        return f"returned the type {made.type!r} and not {' or '.join(types)}"
    # `prepare` may return another operation. For example, a delete becomes a read if there is nothing to delete.
    for name in ("process",) if made.type == "invoke" else ("process", "f", "key"):
        returned, invoked = getattr(made, name), getattr(op, name)
        if returned != invoked:
            return f"returned {name} {returned!r} and not {invoked!r}"
    return ""


def begin_at(nodes: Sequence[str], first: int) -> tuple[str, ...]:
    """Returns the nodes in the order in which a client tries them.

    >>> begin_at(["n1", "n2", "n3"], 4)
    ('n2', 'n3', 'n1')
    """
    first %= len(nodes)
    return (*nodes[first:], *nodes[:first])
