"""The simulated event loop: the order of events, asyncio's primitives, and how it ends."""

import asyncio
import contextvars
from heapq import heappush
from typing import Any

import pytest

from sunder.harness.worlds.simulator.loop import Gate, Handle, SimLoop


def run(coroutine: Any) -> Any:
    loop = SimLoop()
    try:
        return loop.run_until_complete(coroutine)
    finally:
        loop.close()


def test_timers_fire_in_order_of_time_and_creation() -> None:
    loop = SimLoop()
    fired: list[str] = []
    for when, name in ((2, "c"), (1, "a"), (2, "d"), (1, "b")):
        loop.call_at_ns(when, fired.append, name)
    loop.drive()
    assert fired == ["a", "b", "c", "d"]
    assert loop.now_ns == 2


def test_callbacks_of_a_timer_run_before_the_next_timer_of_the_same_instant() -> None:
    loop = SimLoop()
    fired: list[str] = []
    loop.call_at_ns(5, lambda: loop.call_soon(fired.append, "consequence"))
    loop.call_at_ns(5, fired.append, "next")
    loop.drive()
    assert fired == ["consequence", "next"]


def test_a_cancelled_timer_does_not_fire_and_does_not_advance_the_clock() -> None:
    loop = SimLoop()
    handle = loop.call_at_ns(9, pytest.fail, "a cancelled timer fired")
    handle.cancel()
    assert handle.cancelled()
    loop.drive()
    assert loop.now_ns == 0


def test_sleep_takes_simulated_time_to_the_nanosecond() -> None:
    async def main() -> int:
        await asyncio.sleep(3600.000000001)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        return loop.now_ns

    assert run(main()) == 3_600_000_000_001


def test_context_variables_belong_to_their_task() -> None:
    name = contextvars.ContextVar("name", default="nobody")

    async def child(value: str) -> str:
        name.set(value)
        await asyncio.sleep(1)
        return name.get()

    async def main() -> list[str]:
        return [*await asyncio.gather(child("a"), child("b")), name.get()]

    assert run(main()) == ["a", "b", "nobody"]


def test_an_error_in_harness_code_ends_the_run() -> None:
    async def main() -> None:
        asyncio.get_running_loop().call_later(1, lambda: 1 / 0)
        await asyncio.sleep(5)

    loop = SimLoop()
    task = loop.create_task(main())
    with pytest.raises(ZeroDivisionError):
        loop.run_until_complete(task)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        loop.run_until_complete(task)


def test_a_paused_process_receives_its_events_in_order() -> None:
    loop = SimLoop()
    gate = Gate(lambda problem: pytest.fail(repr(problem)))
    fired: list[str] = []
    for when, name in ((1, "a"), (2, "b"), (5, "same instant as the release"), (6, "later")):
        loop.post_ns(when, fired.append, name, gate=gate)
    off = Handle(3, fired.append, ("called off while it waited",))
    heappush(loop.heap, (3, loop.sequence(), off, None, gate))
    gate.open = False
    loop.post_ns(4, off.cancel)
    # The release was scheduled last. So the other event at the same time already waits when the process is released.
    loop.post_ns(5, loop.release, gate)
    loop.drive()
    assert fired == ["a", "b", "same instant as the release", "later"]


def test_events_of_a_resumed_process_run_before_others_of_the_same_instant() -> None:
    loop = SimLoop()
    gate = Gate(lambda problem: pytest.fail(repr(problem)))
    fired: list[str] = []
    gate.open = False
    loop.post_ns(1, fired.append, "first", gate=gate)
    loop.post_ns(5, loop.release, gate)
    loop.post_ns(5, fired.append, "second", gate=gate)
    loop.drive()
    assert fired == ["first", "second"]


def test_a_dead_process_receives_no_events_and_errors_are_reported_to_its_gate() -> None:
    loop = SimLoop()
    problems: list[BaseException] = []
    gate = Gate(problems.append)
    loop.post_ns(1, lambda: 1 / 0, gate=gate)
    loop.post_ns(2, lambda: setattr(gate, "open", False) or setattr(gate, "shut", True))
    loop.post_ns(3, pytest.fail, "something passed a shut gate", gate=gate)
    loop.drive()
    assert [type(p) for p in problems] == [ZeroDivisionError]
    assert gate.backlog == []
