"""Finds a simulated node that loops forever, and the function that has the loop.

A loop either stays inside one event, which only CPU time can show, or it is a chain of events that take no time. Neither
check reads the wall clock, and neither adds an event.
"""

import ast
import linecache
import math
import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from types import CodeType, FrameType
from typing import Any, NamedTuple

from sunder.harness.common.own_processes import handling
from sunder.harness.worlds.simulator.future import Future
from sunder.harness.worlds.simulator.loop import Blame, Gate, Handle, SimLoop
from sunder.harness.worlds.simulator.processes import SimProcess
from sunder.history.alarms import Frame

TICK_SECONDS = 0.05
"""The CPU time between two samples of the stack. A long call of a built-in function counts as one tick."""

WHILE_SECONDS, SECONDS_MAX = 4.0, 60.0
"""An event may stay in a `while` for the first time, plus all that the run has needed before, because a node may read all
its data again. A `for` nearly always ends, so it gets the second."""
TRACING_FACTOR = 10
"""A debugger or a measurement of coverage makes each limit so many times longer."""

STORMS_MAX = 3
"""A node loops forever if it has caused so many storms of events by itself, with no quiet time between them."""
STORM_SAMPLES = 1_000
MESSAGES_SHARE_MAX, FUNCTION_SHARE_MIN = 0.1, 0.05
"""With more messages, a storm is not the work of one node. A function with fewer events is no part of the loop."""

_SIMULATOR = os.path.dirname(__file__) + os.sep

Stack = tuple[Frame, ...]


class _Place(NamedTuple):
    code: CodeType
    line: int


class _Ended(BaseException):
    """Leaves the code of a process that was killed in the middle of an event."""


class LoopWatch:
    """Ends each process that loops forever. Its exit has the stack."""

    def __init__(self, loop: SimLoop, processes: Sequence[SimProcess], checks: CodeType) -> None:
        """`checks` is the function through which nodes call a checker. A loop in there is not theirs."""
        self._loop, self._processes, self._checks = loop, processes, checks
        self._samples: list[list[FrameType]] = []
        """The stacks of the current event, each with the outermost frame first."""
        self._earlier_ticks, self._ticked = 0, 0.0
        self._is_ending = False
        self._storms = Counter[SimProcess]()
        """The nodes whose storms have proved no loop, each with its number of storms since the last quiet time."""
        self._series = 0
        """How many series of storms have begun since the last proved loop."""
        self.has_interrupted = False
        """Whether a process was ended in the middle of an event. The real processor has decided where."""
        loop.blame_storm = self._blame_storm

    @property
    def has_open_storm(self) -> bool:
        """Whether nodes have caused storms, but too few to prove a loop."""
        return bool(self._storms)

    # Loops inside one event

    @contextmanager
    def watching(self) -> Generator[None]:
        """Has no effect outside the main thread, because Python handles signals only there."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        self._ticked = time.thread_time()
        with handling({signal.SIGVTALRM: self._tick}):
            before = signal.setitimer(signal.ITIMER_VIRTUAL, TICK_SECONDS, TICK_SECONDS)
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_VIRTUAL, *before)
                self._samples.clear()

    def _tick(self, _number: int, frame: FrameType | None) -> None:
        if time.thread_time() < self._ticked + TICK_SECONDS / 2:  # other threads have used the time
            return
        self._ticked = math.inf  # a slow sample must not be interrupted by the next one
        try:
            self._sample(frame)
        finally:
            self._ticked = time.thread_time()

    def _sample(self, frame: FrameType | None) -> None:
        frames = list[FrameType]()
        while frame and frame.f_code is not SimLoop.drive.__code__:
            frames.insert(0, frame)
            frame = frame.f_back
        if not (self._samples and frames and self._samples[0][0] is frames[0]):
            self._earlier_ticks += len(self._samples)
            self._samples, self._is_ending = [], False
        if frame and frames:
            self._samples.append(frames)
            if self._is_ending or self._end_if_endless(frame.f_locals):
                self._is_ending = True  # the node's code may catch the exception
                raise _Ended

    def _end_if_endless(self, variables: Mapping[str, Any]) -> bool:
        """`variables` are those of `SimLoop.drive`. It would be slower if it stored its event elsewhere."""
        seconds = len(self._samples) * TICK_SECONDS / (TRACING_FACTOR if sys.gettrace() else 1)
        if seconds < WHILE_SECONDS:
            return False
        recent = zip(*self._samples[len(self._samples) // 2 :], strict=False)
        lasting = [frames[0] for frames in recent if len({*frames}) == 1]
        process = self._find_process(variables["fn"], variables["args"], variables["gate"])
        places = _select_own(lasting)
        if not (process and places) or any(each.f_code is self._checks for each in lasting):
            return False
        stack, is_while = _find_loop(places), any(map(_find_while, places))
        limit = WHILE_SECONDS + self._earlier_ticks * TICK_SECONDS if is_while else SECONDS_MAX
        if seconds < min(limit, SECONDS_MAX):
            return False
        self.has_interrupted = True
        self._end(process, stack)
        return True

    # Chains of events

    def _blame_storm(self, is_new: bool) -> Blame:
        """Implements `SimLoop.blame_storm`."""
        if is_new:
            self._storms, self._series = Counter(dict.fromkeys(self._storms, 0)), self._series + 1
        loops, messages = Counter[tuple[SimProcess, Stack]](), 0
        for _ in range(STORM_SAMPLES):
            fn, args, gate = yield
            if (process := self._find_process(fn, args, gate)) and (places := _locate(fn)):
                if gate and args is not None:
                    messages += 1
                else:
                    loops[process, _find_loop(places)] += 1
        found = [each for each, events in loops.items() if events >= STORM_SAMPLES * FUNCTION_SHARE_MIN]
        if not found or messages > STORM_SAMPLES * MESSAGES_SHARE_MAX:
            return False
        for process in dict(found):
            self._storms[process] += 1
            if self._storms[process] >= STORMS_MAX and process.machine.process:
                stacks = (stack for each, stack in found if each is process)
                self._end(process, min(stacks, key=lambda stack: stack[0].function))
                del self._storms[process]
                self._series = 0
        return self._series < STORMS_MAX  # further bursts would only cost time

    # Both

    def _find_process(self, fn: Any, args: Any, gate: Gate | None) -> SimProcess | None:
        """Returns the living process to which an event belongs."""
        tasks = getattr(getattr(fn, "__self__", None), "tasks", None)
        failed = args[0].failed if args and type(args[0]) is Future else None
        for process in self._processes:
            runtime = process.machine.process
            if runtime and (gate is runtime.gate or tasks is runtime.tasks or failed is runtime.gate.failed):
                return process
        return None

    def _end(self, process: SimProcess, stack: Stack) -> None:
        ready = self._loop.ready  # the loop may have seen that it is not empty, so its entries must stay
        kept = [(_skip, ()) if self._find_process(*each, None) is process else each for each in ready]
        ready.clear()
        ready.extend(kept)
        process.end_loop(stack)


def _skip() -> None:
    """Takes the place of a callback of a dead process."""


def _locate(fn: Any) -> list[_Place]:
    """Returns where an event will enter the node's code, with the outermost frame first."""
    fn = fn.fn if isinstance(fn, Handle) else fn
    if coroutine := getattr(getattr(fn, "__self__", None), "coroutine", None):
        return _select_own([*list_awaiting(coroutine)])
    while isinstance(fn, partial):
        fn = fn.func
    code = getattr(fn, "__code__", None)
    return [_Place(code, code.co_firstlineno)] if code and _is_own(code) else []


def list_awaiting(coroutine: Any) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _is_own(code: CodeType) -> bool:
    return not code.co_filename.startswith(_SIMULATOR)


def _select_own(frames: Sequence[FrameType]) -> list[_Place]:
    return [_Place(each.f_code, _find_line(each)) for each in frames if _is_own(each.f_code)]


def _find_line(frame: FrameType) -> int:
    """The jump at the end of a loop may have no line. It then gets that of the instruction before it."""
    lines = [line for start, _, line in frame.f_code.co_lines() if line and start <= frame.f_lasti]
    return lines[-1] if lines else frame.f_code.co_firstlineno


def _find_loop(places: Sequence[_Place]) -> Stack:
    """Returns the stack of the innermost function that is in a `while`. It does not depend on the line within the loop."""
    depth = max((at for at, each in enumerate(places) if _find_while(each)), default=len(places) - 1)
    last = places[depth]
    first = last._replace(line=_find_while(last) or last.code.co_firstlineno)
    return tuple(
        Frame(code.co_qualname, f"{os.path.basename(code.co_filename)}:{line}")
        for code, line in (first, *reversed(places[:depth]))
    )


def _find_while(place: _Place) -> int:
    """Returns the line of the outermost `while` around a place in its function, or 0."""
    loops = _list_whiles(place.code.co_filename)
    return min(
        (first for first, last in loops if place.code.co_firstlineno < first <= place.line <= last), default=0
    )


@cache
def _list_whiles(file: str) -> list[tuple[int, int]]:
    with suppress(SyntaxError):  # the file has changed since its import
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
        return [(each.lineno, each.end_lineno or 0) for each in nodes if isinstance(each, ast.While)]
    return []
