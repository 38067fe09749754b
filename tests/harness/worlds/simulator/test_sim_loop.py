"""The simulated event loop: the order of events, asyncio's primitives, and how it ends."""

from __future__ import annotations

import asyncio
import contextvars
from typing import Any

import pytest

from sunder.harness.worlds.simulator.loop import Deadlock, Gate, SimLoop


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


def test_a_timeout_cancels_its_task_and_finally_blocks_run() -> None:
    unwound: list[float] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(2):
                try:
                    await asyncio.sleep(10)
                finally:
                    unwound.append(loop.time())
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 0.5)
        assert loop.time() == 2.5

    run(main())
    assert unwound == [2.0]


def test_a_task_that_swallows_one_cancellation_can_be_cancelled_again() -> None:
    async def stubborn() -> str:
        try:
            await asyncio.sleep(10)
        except asyncio.CancelledError:
            await asyncio.sleep(1)
        await asyncio.sleep(10)
        return "never"

    async def main() -> None:
        task = asyncio.create_task(stubborn())
        await asyncio.sleep(1)
        task.cancel("first")
        await asyncio.sleep(2)
        assert not task.done()
        task.cancel("second")
        with pytest.raises(asyncio.CancelledError, match="second"):
            await task

    run(main())


def test_gather_queue_event_lock_and_task_group_work() -> None:
    async def main() -> list[int]:
        queue: asyncio.Queue[int] = asyncio.Queue(maxsize=1)
        ready = asyncio.Event()
        lock = asyncio.Lock()
        got: list[int] = []

        async def producer() -> None:
            for n in range(3):
                async with lock:
                    await queue.put(n)
            ready.set()

        async def consumer() -> None:
            while not (ready.is_set() and queue.empty()):
                got.append(await asyncio.wait_for(queue.get(), 1))
                await asyncio.sleep(0.1)

        async with asyncio.TaskGroup() as group:
            group.create_task(producer())
            group.create_task(consumer())
        return got + await asyncio.gather(asyncio.sleep(1, 10), asyncio.sleep(2, 20))

    assert run(main()) == [0, 1, 2, 10, 20]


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


def test_a_deadlock_names_the_waiting_task_and_the_time() -> None:
    async def main() -> None:
        await asyncio.sleep(1.5)
        await asyncio.Event().wait()

    loop = SimLoop()
    task = loop.create_task(main(), name="the waiter")
    with pytest.raises(Deadlock, match=r"at 1\.500000 s, but these tasks still wait: the waiter"):
        loop.run_until_complete(task)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        loop.run_until_complete(task)


def test_a_loop_runs_once_at_a_time_and_not_after_it_was_closed() -> None:
    loop = SimLoop()

    async def main() -> None:
        with pytest.raises(RuntimeError, match="already running"):
            loop.run_until_complete(asyncio.sleep(0))
        with pytest.raises(RuntimeError, match="running"):
            loop.close()

    with pytest.warns(RuntimeWarning, match="never awaited"):
        loop.run_until_complete(main())
    loop.close()
    loop.close()
    unused = asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="closed"):
        loop.run_until_complete(unused)
    unused.close()


def test_a_paused_process_receives_its_events_in_order() -> None:
    loop = SimLoop()
    gate = Gate(lambda problem: pytest.fail(repr(problem)))
    fired: list[str] = []
    for when, name in ((1, "a"), (2, "b"), (5, "same instant as the release"), (6, "later")):
        loop.post_ns(when, fired.append, name, gate=gate)
    off = loop.call_at_ns(3, fired.append, "called off while it waited", gate=gate)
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
