"""An event loop with simulated time, in nanoseconds.

It is an asyncio event loop, so asyncio's Task, Future, timeout, gather, Event and Queue work on it.

The loop has a heap of timers, and a queue of callbacks that are due now. Timers fire in order of their times. If the
times are equal, the older timer fires first. The queue is emptied before the next timer fires.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context
from heapq import heappop, heappush
from typing import Any, Final, Never

import msgspec

from sunder.harness.common.errors import NoProgress
from sunder.harness.worlds.simulator.future import Future

QUIET_NS = 20_000_000
"""If POLL_EVENTS events take this long, a storm has ended."""
STORM_EVENTS, STORM_NS, STORM_REQUESTS = 1_000_000, 5_000_000_000, 1_000
"""A run makes no progress if this many events happen in less than this time, for fewer than this many requests of clients."""

WAITING_MAX = 2_000_000
"""It also makes none if this many events wait. They would soon fill the memory."""

POLL_EVENTS = 1_000


class Deadlock(RuntimeError):
    """No event is left, but some tasks are still waiting."""


class _Stopped(BaseException):
    """This exception ends `drive` when the main task is done."""


class Gate:
    """Controls when events reach one node process. Events are timers, messages and completed disk operations.

    While the process is paused, its events wait in `backlog`. After the process has died, they are dropped.
    """

    __slots__ = ("backlog", "failed", "open", "shut")

    def __init__(self, failed: Callable[[BaseException], None]) -> None:
        self.open = True
        self.shut = False
        self.backlog: list[tuple[Any, Any]] = []
        """The waiting events, each as (callback, arguments), in the format of the loop's heap."""
        self.failed = failed
        """A function that is called with each exception from a callback of the process."""

    def defer(self, fn: Any, args: Any) -> None:
        """Keeps the event for later if the process is paused. Drops it if the process is dead."""
        if not self.shut:
            self.backlog.append((fn, args))


class Handle(msgspec.Struct, eq=False):
    """A timer that can be cancelled. It is a Struct for speed."""

    when_ns: int
    fn: Callable[..., object] | None
    args: tuple[Any, ...]
    context: Context | None = None

    def cancel(self) -> None:
        self.fn = None
        self.args = ()

    def cancelled(self) -> bool:
        return self.fn is None


Entry = tuple[int, int, Any, Any, Gate | None]
"""An entry of the heap: (time, sequence number, callback, arguments, gate). If the arguments are None, the callback is a
Handle.
"""


Blame = Generator[None, tuple[Any, Any, Gate | None], bool]
"""Gets the next events of a storm as (callback, arguments, gate). Returns whether the run may go on."""


class SimLoop(asyncio.BaseEventLoop):
    """An event loop with simulated time. For speed, other modules use `heap`, `ready` and `sequence` directly."""

    def __init__(self) -> None:
        super().__init__()
        self.set_debug(False)  # asyncio's debug mode would read the real clock
        self.now_ns = 0
        self.heap: Final[list[Entry]] = []
        self.ready: Final[deque[tuple[Any, Any]]] = deque()
        """The callbacks to run now, each as (callback, arguments). If the arguments are None, the callback is a Handle."""
        self.sequence: Final[Callable[[], int]] = itertools.count(1).__next__
        self._urgent: Final[Callable[[], int]] = itertools.count(-(1 << 62)).__next__
        self.requests = 0
        """The number of clients' requests since `_counted_ns`."""
        self._events = self._counted_ns = 0
        self.blame_storm: Callable[[bool], Blame] | None = None
        """Its argument says whether there was a quiet time since the last storm."""
        self._polled_ns, self._was_quiet = 0, True
        self._blame: Blame | None = None
        self.storm = ""
        """Describes the last storm of events."""

    # For the simulator

    def call_at_ns(
        self, when_ns: int, fn: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        """Calls `fn` at this time, or immediately if the time has passed. The returned handle can cancel the call."""
        when_ns = max(when_ns, self.now_ns)
        handle = Handle(when_ns, fn, args, context)
        heappush(self.heap, (when_ns, self.sequence(), handle, None, None))
        return handle

    def post_ns(self, when_ns: int, fn: Callable[..., object], *args: Any, gate: Gate | None = None) -> None:
        """Like `call_at_ns`, but cannot be cancelled."""
        heappush(self.heap, (when_ns, self.sequence(), fn, args, gate))

    def sleep(self, delay_ns: int) -> Awaitable[None]:
        """Waits. With a delay of 0, waits until all callbacks that are due now have run."""
        future: asyncio.Future[None] = asyncio.Future(loop=self)
        self.post_ns(self.now_ns + max(0, delay_ns), _finish, future)
        return future

    def release(self, gate: Gate) -> None:
        """Resumes a paused process. The events that waited for it run next, in their original order."""
        gate.open = True
        backlog, gate.backlog = gate.backlog, []
        for fn, args in backlog:
            heappush(self.heap, (self.now_ns, self._urgent(), fn, args, gate))

    def drive(self) -> None:  # noqa: PLR0912, PLR0915 # the hot path: another function call for each event would be noticeable
        """Runs until a callback calls `stop` or no event is left. Raises NoProgress in a storm of events."""
        heap, ready, pop = self.heap, self.ready, heappop
        popleft = ready.popleft
        gate: Gate | None = None
        args: Any = ()
        left = POLL_EVENTS
        while True:
            try:
                while True:
                    while ready:
                        left = left - 1 or self._require_progress()
                        fn, args = popleft()
                        if args is None:
                            handle = fn
                            fn = handle.fn
                            if fn is None:
                                continue
                            if handle.context is None:
                                fn(*handle.args)
                            else:
                                handle.context.run(fn, *handle.args)
                        else:
                            fn(*args)
                    if not heap:
                        return
                    left = left - 1 or self._require_progress()
                    when_ns, _, fn, args, gate = pop(heap)
                    if gate is not None and not gate.open:
                        self.now_ns = when_ns
                        gate.defer(fn, args)
                        gate = None
                        continue
                    if args is None:
                        handle = fn
                        fn = handle.fn
                        if fn is None:
                            gate = None
                            continue
                        args = handle.args
                        if handle.context is not None:
                            fn, args = handle.context.run, (fn, *args)
                    self.now_ns = when_ns
                    fn(*args)
                    gate = None
            except _Stopped, NoProgress, MemoryError, KeyboardInterrupt, SystemExit:
                raise
            except BaseException as problem:
                # An error in a node's callback belongs in the node's log. Any other error ends the run.
                if gate is not None:
                    gate.failed(problem)
                    gate = None
                elif args and type(args[0]) is Future:
                    args[0].failed(problem)
                else:
                    raise

    def _require_progress(self) -> int:
        """Returns the number of events until the next call. It reads no real clock, so a seed always stops at the same event."""
        if self._blame:
            return self._show_next_event(self._blame)
        self._events += POLL_EVENTS
        self._was_quiet |= self.now_ns - self._polled_ns >= QUIET_NS
        self._polled_ns = self.now_ns
        if len(self.heap) + len(self.ready) > WAITING_MAX:
            self.storm = f"more than {WAITING_MAX:,} events were waiting"
            self.give_up()
        if self._events >= STORM_EVENTS:
            passed_ns, requests = self.now_ns - self._counted_ns, self.requests
            self._events, self._counted_ns, self.requests = 0, self.now_ns, 0
            if passed_ns < STORM_NS and requests < STORM_REQUESTS:
                self.storm = f"{STORM_EVENTS:,} events took only {passed_ns / 1e9:.3f} simulated seconds"
                self._blame = self.blame_storm(self._was_quiet) if self.blame_storm else self.give_up()
                self._was_quiet = False
                next(self._blame)
                return 1
            self._was_quiet = True
        return POLL_EVENTS

    def _show_next_event(self, blame: Blame) -> int:
        try:
            blame.send((*self.ready[0], None) if self.ready else self.heap[0][2:])
        except StopIteration as end:
            self._blame = None
            return POLL_EVENTS if end.value else self.give_up()
        return 1

    def give_up(self) -> Never:
        """Ends the run because of the last storm."""
        raise NoProgress(
            f"the run made no progress, and was stopped: {self.storm}. "
            "Look for a storm of messages between the nodes, or for a loop that waits for no time"
        )

    # For asyncio

    def time(self) -> float:
        return self.now_ns / 1e9

    def call_soon(  # pyright: ignore[reportIncompatibleMethodOverride] # asyncio accepts any handle with these methods
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        handle = Handle(self.now_ns, callback, args, context)
        self.ready.append((handle, None))
        return handle

    def call_soon_threadsafe(  # pyright: ignore[reportIncompatibleMethodOverride] # as above; there are no threads
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(  # pyright: ignore[reportIncompatibleMethodOverride] # as above
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        return self.call_at_ns(self.now_ns + round(delay * 1e9), callback, *args, context=context)

    def call_at(  # pyright: ignore[reportIncompatibleMethodOverride] # as above
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        return self.call_at_ns(round(when * 1e9), callback, *args, context=context)

    def _run_once(self) -> None:
        """Runs until the main task is done. Called by asyncio's `run_until_complete`."""
        try:
            self.drive()
        except _Stopped:
            return
        waiting = ", ".join(sorted(task.get_name() for task in asyncio.all_tasks(self)))
        raise Deadlock(
            f"no event is left at {self.now_ns / 1e9:.6f} s, but these tasks still wait: {waiting}"
        )

    def stop(self) -> Never:
        super().stop()
        raise _Stopped

    def close(self) -> None:
        """Drops all pending events."""
        super().close()
        self.heap.clear()
        self.ready.clear()

    def __del__(self) -> None:
        """Does nothing. asyncio's own method would warn that the loop was not closed."""


def _finish(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
