"""Runs generators without an event loop. The test decides how clients answer."""

import heapq
from collections.abc import Callable

import msgspec

from sunder.history.generator import (
    NEMESIS_THREAD,
    NEVER,
    Ask,
    Context,
    Draw,
    Generator,
    Pending,
    bit,
    draws,
    fn,
)
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header, Op

Answer = Callable[[Op], tuple[int, Op]]
"""Maps an invocation to its latency in nanoseconds and its completion."""


def perfect(op: Op) -> tuple[int, Op]:
    """Lets each operation succeed after 10 ns."""
    return 10, op.complete_as("ok", op.value)


def imperfect(op: Op) -> tuple[int, Op]:
    """Each answer takes 10 ns. The outcomes are ok, info and fail in turn."""
    return 10, op.complete_as(("ok", "info", "fail")[op.index // 2 % 3], op.value)


def count(name: str = "put", most: int | None = None) -> Generator:
    """Generates operations on the key x, whose values are 0, 1, 2 and so on. `most` limits their number."""
    return fn(name, lambda ctx, i: None if i == most else Ask(name, "x", i))


def simulate(
    *steps: Generator | str,
    concurrency: int = 2,
    answer: Answer = perfect,
    draw: Draw | None = None,
    events: int = 100_000,
) -> History:
    """Runs the generators one after another. Each begins when all earlier operations have completed. A string stands
    for the start of a phase.

    Fails if a generator waits forever, or if there are more than `events` events.
    """
    draw = draw or draws(0)
    log: list[Op] = []
    in_flight: list[tuple[int, int, Op]] = []
    processes = list(range(concurrency))
    now = busy = invoked = 0

    def record(op: Op) -> Op:
        assert len(log) < events, f"the generator goes on past {events} events: limit it"
        log.append(msgspec.structs.replace(op, time=now, index=len(log)))
        return log[-1]

    def complete_next() -> None:
        nonlocal now, busy
        at, _, done = heapq.heappop(in_flight)
        now = max(now, at)
        thread = done.process % concurrency if isinstance(done.process, int) else NEMESIS_THREAD
        busy &= ~bit(thread)
        record(done)
        if done.type == "info" and thread != NEMESIS_THREAD:
            processes[thread] += concurrency

    def run(gen: Generator) -> None:
        nonlocal now, busy, invoked
        while True:
            while in_flight and in_flight[0][0] <= now:
                complete_next()
            free = (2 << concurrency) - 2 & ~busy
            ctx = Context(now, free, busy, invoked, draw)
            step = gen.op(ctx)
            if step is None:
                return
            ask, gen = step
            if isinstance(ask, Pending):
                assert in_flight or ask.until < NEVER, (
                    f"the generator waits forever, although no operation is running: {gen}"
                )
                assert ask.until > now, (
                    f"the generator waits until {ask.until}, which has already passed: {gen}"
                )
                if in_flight and in_flight[0][0] <= ask.until:
                    complete_next()
                else:
                    now = ask.until
                continue
            thread = ctx.pick() if ask.thread is None else ask.thread
            assert not busy & bit(thread), f"the generator gives {ask.f!r} to thread {thread}, which is busy"
            busy |= bit(thread)
            invoked += 1
            process = NEMESIS if thread == NEMESIS_THREAD else processes[thread]
            op = record(Op(process, "invoke", ask.f, ask.key, ask.value, meta=ask.meta))
            latency, done = answer(op)
            heapq.heappush(in_flight, (now + latency, op.index, done))

    for step in steps:
        if isinstance(step, str):
            record(Op(NEMESIS, "info", "phase", None, step))
            continue
        run(step)
        while in_flight:
            complete_next()
    return History(Header(), log)
