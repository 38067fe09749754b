"""A simulated node that loops forever is killed, and its exit names the function with the loop."""

import time
from collections.abc import Callable
from contextlib import suppress

import pytest

from sunder.harness.common.errors import NoProgress
from sunder.harness.worlds.simulator import endless_loops, loop
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher
from sunder.history.alarms import ENDLESS_LOOP
from sunder.history.generator import MS, SECOND
from sunder.store.runtime import Runtime


@pytest.fixture(autouse=True)
def _short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in (("TICK_SECONDS", 0.004), ("WHILE_SECONDS", 0.08)):
        monkeypatch.setattr(endless_loops, name, seconds)
    monkeypatch.setattr(endless_loops, "TRACING_FACTOR", 1)
    monkeypatch.setattr(loop, "STORM_EVENTS", 5_000)


def compute(seconds: float) -> None:
    end = time.thread_time() + seconds
    for _ in iter(lambda: sum(range(1000)) and time.thread_time() > end, True):
        pass


class Node:
    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    async def http(self, request: bytes) -> bytes:
        return b"HTTP/1.1 200 OK\r\n\r\n"

    def exposition(self) -> bytes:
        return b""

    def spin(self) -> None:
        while True:
            compute(0.001)

    def catch_all(self) -> None:
        while True:
            with suppress(BaseException):
                self.runtime.log("again")

    def call_spin(self) -> None:
        done = self.runtime.future()
        done.add_done_callback(lambda _: self.spin())
        done.set_result(None)

    async def wait_in_task(self) -> None:
        while True:
            pass

    def spawn_waiter(self) -> None:
        self.runtime.spawn(self.wait_in_task(), name="waiter")

    async def nap(self) -> None:
        await self.runtime.sleep(0)

    async def poll(self) -> None:
        while True:
            await self.nap()

    def spawn_poller(self) -> None:
        self.runtime.spawn(self.poll(), name="poller")

    def ping(self, _: object = None) -> None:
        done = self.runtime.future()
        done.set_result(None)
        done.add_done_callback(self.pong)

    def pong(self, _: object) -> None:
        done = self.runtime.future()
        done.set_result(None)
        done.add_done_callback(self.ping)

    def recover(self) -> None:
        compute(0.2)

    def claim(self) -> None:
        self.runtime.check_invariant(None)  # pyright: ignore[reportArgumentType] # the watcher ignores it

    def yield_often(self, left: int = 7_000) -> None:
        if left:
            self.runtime.call_later(0, self.yield_often, left - 1)

    def burst_thrice(self) -> None:
        for each in range(3):
            self.runtime.call_later(each * 200 * MS, self.yield_often)

    def work_until(self, end: float) -> None:
        while time.thread_time() < end:
            sum(range(1000))


def wait_a_while() -> None:
    end = time.thread_time() + 0.2
    while time.thread_time() < end:
        sum(range(1000))


class SlowWatcher(Watcher):
    def check(self, node: str, invariant: object) -> None:
        wait_a_while()


def list_loops(
    step: Callable[[Node], None], client: Callable[[], None] = lambda: None
) -> list[tuple[str, str]]:
    """Lets n2 make a step. Returns the node and the function of each endless loop."""
    world = SimWorld(("n1", "n2"), 1, lambda _, runtime: Node(runtime), watch=lambda _: SlowWatcher())

    async def scene() -> list[tuple[str, str]]:
        await world.start()
        node = world.machines["n2"].node
        assert isinstance(node, Node)
        node.runtime.call_later(MS, step, node)
        client()
        await world.sleep(SECOND)
        exits = world.list_exits()
        await world.stop()
        return [(each.node, each.stack[0].function) for each in exits if each.how == ENDLESS_LOOP]

    return world.run(scene())


@pytest.mark.parametrize(
    ("step", "function"),
    [
        (Node.spin, "Node.spin"),
        (Node.call_spin, "Node.spin"),
        (Node.catch_all, "Node.catch_all"),
        (Node.spawn_waiter, "Node.wait_in_task"),
        (Node.spawn_poller, "Node.poll"),
        (Node.ping, "Node.ping"),
    ],
)
def test_a_loop_is_named_by_the_function_that_has_it(step: Callable[[Node], None], function: str) -> None:
    assert list_loops(step) == [("n2", function)]


def test_a_heavy_step_is_no_endless_loop() -> None:
    assert list_loops(Node.recover) == []


def test_a_node_is_not_blamed_for_the_loop_of_a_checker_or_a_client() -> None:
    assert list_loops(Node.claim, wait_a_while) == []


def test_a_storm_that_ends_proves_nothing() -> None:
    with pytest.raises(NoProgress):
        list_loops(Node.yield_often)


def test_separate_storms_do_not_add_up_to_a_loop() -> None:
    with pytest.raises(NoProgress):
        list_loops(Node.burst_thrice)


def test_a_loop_of_an_earlier_run_shortens_no_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    def work_for(seconds: float) -> list[tuple[str, str]]:
        return list_loops(lambda node: node.work_until(time.thread_time() + seconds))

    assert work_for(100) == [("n2", "Node.work_until")]
    monkeypatch.setattr(endless_loops, "WHILE_SECONDS", 4)
    assert work_for(0.4) == []
