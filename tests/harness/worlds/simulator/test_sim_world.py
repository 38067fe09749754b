"""The simulated world: processes, transports, and faults with their evidence."""

import asyncio
import gc
import signal
import weakref
from typing import Any

import pytest
from scenes import scene
from sim_toy import MS, NODES, OK, SECOND, Toy, ask, in_simulator, play, world

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history.stored import without_gc
from sunder.nemeses.fault import (
    FAMILIES,
    Action,
    Evidence,
    HealPartition,
    Kill,
    Partition,
    Pause,
    PowerLoss,
    ResetClocks,
    Restart,
    Resume,
    Skew,
)
from sunder.store.runtime import Runtime


def injected(fault: Action, *earlier: Action) -> Evidence:
    """Injects these faults into a new world. Returns the evidence of the last one."""
    w = world()

    async def scene() -> Evidence:
        for disruption in earlier:
            await w.inject(disruption)
        return await w.inject(fault)

    return play(w, scene)


# Processes and transports


@scene(in_simulator)
async def test_a_process_that_dies_during_a_request_does_not_answer(w: SimWorld) -> None:
    await w.inject(Pause(("n2", "n3")))
    waiting = w.spawn(ask(w, "n1"), name="client")
    await w.sleep(100 * MS)
    died = w.now_ns()
    await w.inject(Kill(("n1",)))
    assert await waiting == "Silence"
    assert w.now_ns() - died < 2 * MS


@scene(in_simulator)
async def test_a_paused_node_handles_requests_when_it_resumes(w: SimWorld) -> None:
    await w.inject(Pause(("n1",)))
    assert await ask(w, "n1", timeout_ns=SECOND) == "Silence"
    assert w.now_ns() == SECOND
    await w.inject(Resume(("n1",)))
    await w.sleep(100 * MS)
    assert "('n1', b'Wn1.1')" in await ask(w, "n2", "/seen")


@scene(in_simulator)
async def test_a_request_to_a_paused_node_fails_when_the_node_is_killed(w: SimWorld) -> None:
    await w.inject(Pause(("n1",)))
    waiting = w.spawn(ask(w, "n1", timeout_ns=60 * SECOND), name="client")
    await w.sleep(SECOND)
    await w.inject(Kill(("n1",)))
    assert await waiting == "Silence"
    assert w.now_ns() < 2 * SECOND


@scene(in_simulator)
async def test_an_exception_in_a_request_breaks_the_connection_and_is_logged(w: SimWorld) -> None:
    assert await ask(w, "n1", "/raise") == "Silence"
    assert await ask(w, "n1") == "200"
    log = w.logs()["n1"]
    assert "task http failed:\nTraceback" in log and "LookupError: the toy was asked to break" in log
    assert "failed" not in w.logs()["n2"]


class Touchy(Toy):
    def received(self, src: str, frame: bytes) -> None:
        if frame == b"B2":
            raise ValueError("no B2 here")
        super().received(src, frame)


@scene(in_simulator, build=Touchy)
async def test_an_exception_in_a_message_handler_is_logged_and_the_node_continues(w: SimWorld) -> None:
    await w.sleep(SECOND)
    assert await ask(w, "n1") == "200"
    assert any("ValueError: no B2 here" in log for log in w.logs().values())


def test_a_node_that_cannot_start_is_reported_with_its_log() -> None:
    class Broken(Toy):
        async def start(self) -> None:
            if self.name == "n2":
                raise OSError("the disk is not mine")
            await super().start()

    with pytest.raises(RuntimeError, match=r"(?s)n2 did not start.*the disk is not mine"):
        play(world(Broken), lambda: asyncio.sleep(0))


@scene(in_simulator)
async def test_a_client_may_cancel_a_request(w: SimWorld) -> None:
    transport = w.transport("n1", client="7")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(transport.request(b"PUT /x HTTP/1.1\r\n\r\n", SECOND), 0.0005)
    assert await transport.request(b"GET /ping HTTP/1.1\r\n\r\n", SECOND) == OK
    transport.close()


# Crashes


class Parked(Toy):
    """A node with a `finally` block that has visible effects. The block must not run when the node is killed."""

    unwound: list[tuple[str, int]]

    async def start(self) -> None:
        await super().start()
        self.runtime.spawn(self._guarded(), name="guarded")

    async def _guarded(self) -> None:
        try:
            await self.runtime.sleep(3600 * SECOND)
        finally:
            self.unwound.append((self.name, self.runtime.clock.mono_ns()))
            self.runtime.net.send("n2", b"Wghost")
            self.runtime.disk.append("log", b"ghost")
            self.runtime.log("ghost")
            self.runtime.spawn(self._chatter(), name="ghost")
            await self.runtime.sleep(1)


def test_no_finally_block_runs_after_a_kill() -> None:
    Parked.unwound = []
    w = world(Parked)

    async def scene() -> None:
        await w.inject(Kill(("n1",)))
        await w.sleep(10 * SECOND)
        await w.inject(Restart(("n1",)))
        await w.sleep(10 * SECOND)
        gc.collect()
        assert Parked.unwound == []

    play(w, scene)
    assert len(Parked.unwound) == 4  # n1 had two processes, and each other node had one
    assert not any("ghost" in log for log in w.logs().values())


def test_a_kill_keeps_the_page_cache_and_a_power_loss_loses_the_only_write_in_it() -> None:
    class Lazy(Toy):
        async def start(self) -> None:
            await super().start()
            self.runtime.disk.append("log", b"unsynced")

        async def http(self, request: bytes) -> bytes:
            return OK + b"%d" % self.runtime.disk.size("log")

    def size(fault: Action, seed: int) -> tuple[str, int | None]:
        w = world(Lazy, seed=seed)

        async def scene() -> tuple[str, int | None]:
            await w.inject(fault)
            evidence = await w.inject(Restart(("n1",)))
            return await ask(w, "n1"), evidence.fired

        return play(w, scene)

    assert {size(Kill(("n1",)), seed)[0] for seed in range(4)} == {"16"}
    # The new process writes 8 bytes. The 8 bytes from before the power loss are missing.
    assert {size(PowerLoss(("n1",)), seed) for seed in range(8)} == {("8", 1)}


@scene(in_simulator)
async def test_the_monotonic_clock_continues_after_a_kill_and_restarts_after_a_power_loss(
    w: SimWorld,
) -> None:
    first = int(await ask(w, "n1", "/mono"))
    await w.inject(Kill(("n1",)))
    await w.inject(Restart(("n1",)))
    second = int(await ask(w, "n1", "/mono"))
    await w.inject(PowerLoss(("n1",)))
    await w.inject(Restart(("n1",)))
    assert first < second < first + SECOND
    assert int(await ask(w, "n1", "/mono")) < SECOND


# Faults and their evidence


@scene(in_simulator)
async def test_a_partition_is_verified_and_counts_affected_frames(w: SimWorld) -> None:
    cut = await w.inject(Partition("isolate", (("n1", "n2"), ("n1", "n3"))))
    assert await ask(w, "n1") == "503"
    healed = await w.inject(HealPartition())
    assert cut.verified and cut.fired == 0
    assert cut.before == {"carried": 6, "lost": []}
    assert cut.after == {"carried": 4, "lost": ["n1>n2", "n1>n3"]}
    assert healed.verified and healed.before == cut.after and healed.after == cut.before
    assert healed.fired is not None and healed.fired >= 2
    assert cut.injected_ns == cut.verified_ns < healed.injected_ns


def test_a_partition_that_changes_nothing_is_not_verified() -> None:
    link = (("n1", "n2"),)
    assert injected(Partition("custom", link)).verified
    assert not injected(Partition("custom", ())).verified
    assert not injected(Partition("custom", link), Partition("custom", link)).verified
    assert injected(HealPartition()).fired == 0


def test_a_power_loss_without_unsynced_writes_is_not_verified() -> None:
    evidence = injected(PowerLoss(("n1", "n2")))
    assert evidence.before["n1"] == {"process": "running", "unsynced": 0}
    assert evidence.after["n1"] == {"process": "dead", "unsynced": 0}
    assert not evidence.verified


class Writer(Toy):
    async def start(self) -> None:
        await super().start()
        self.runtime.spawn(self.write(), name="writer")

    async def write(self) -> None:
        await self.runtime.sleep(SECOND // 4)
        self.runtime.disk.append("log", b"unsynced")


@scene(in_simulator, build=Writer)
async def test_a_power_loss_waits_for_unsynced_writes(w: SimWorld) -> None:
    asked_ns = w.now_ns()
    evidence = await w.inject(PowerLoss(("n1",)))
    assert evidence.verified
    assert evidence.before["n1"] == {"process": "running", "unsynced": 1}
    assert evidence.injected_ns - asked_ns <= SECOND // 4


def test_faults_that_change_nothing_are_not_verified() -> None:
    one = ("n1",)
    assert not injected(Kill(one), Kill(one)).verified
    assert not injected(Kill(())).verified
    assert not injected(Pause(one), Kill(one)).verified
    assert not injected(Pause(one), Pause(one)).verified
    assert not injected(PowerLoss(one), PowerLoss(one)).verified
    assert not injected(Skew({"n1": SECOND}), Skew({"n1": SECOND})).verified
    assert not injected(Skew({"n1": 0})).verified


def test_a_kill_of_several_nodes_is_verified_if_one_was_running() -> None:
    evidence = injected(Kill(("n1", "n2")), Kill(("n1",)))
    assert evidence.verified
    assert evidence.before == {"n1": "dead", "n2": "running"}
    assert evidence.after == dict.fromkeys(("n1", "n2"), "dead, port refuses")


def test_a_stopped_process_can_be_killed_and_a_restart_does_not_resume() -> None:
    one = ("n1",)
    assert injected(Kill(one), Pause(one)).before == {"n1": "paused"}
    assert injected(Restart(one), Pause(one)).after == {"n1": "paused"}
    assert injected(Restart(one), Pause(one), Kill(one)).after == {"n1": "answers"}
    assert injected(Resume(one), Pause(one), Kill(one)).after == {"n1": "dead"}


@scene(in_simulator)
async def test_a_restart_starts_only_dead_nodes_and_waits_for_answers(w: SimWorld) -> None:
    await w.inject(Kill(("n1",)))
    evidence = await w.inject(Restart(NODES))
    assert evidence.verified and evidence.fired is not None and evidence.fired >= 1
    assert evidence.verified_ns > evidence.injected_ns
    assert evidence.before == {"n1": "dead", "n2": "running", "n3": "running"}
    assert [log.count("serving") for log in w.logs().values()] == [2, 1, 1]


class Once(Toy):
    async def start(self) -> None:
        if self.runtime.disk.names():
            raise OSError("once is enough")
        await super().start()


@scene(in_simulator, build=Once)
async def test_a_restart_that_fails_is_not_verified(w: SimWorld) -> None:
    await w.inject(Kill(("n1",)))
    evidence = await w.inject(Restart(("n1",)))
    assert not evidence.verified and "once is enough" in str(evidence.after["n1"])


class Hangs(Toy):
    async def start(self) -> None:
        if self.runtime.disk.names():
            await self.runtime.sleep(3600 * SECOND)
        await super().start()


@scene(in_simulator, build=Hangs)
async def test_a_restart_fails_after_five_seconds_without_an_answer(w: SimWorld) -> None:
    await w.inject(Kill(("n1",)))
    evidence = await w.inject(Restart(("n1",)))
    assert not evidence.verified
    assert 5 * SECOND <= evidence.verified_ns - evidence.injected_ns < 5.1 * SECOND


@scene(in_simulator)
async def test_events_of_a_paused_process_run_in_order_when_it_resumes(w: SimWorld) -> None:
    await w.inject(Pause(("n1",)))
    await w.sleep(3 * SECOND)
    evidence = await w.inject(Resume(("n1",)))
    seen = eval(await ask(w, "n1", "/seen"))
    assert evidence.verified and evidence.fired is not None and evidence.fired > 5
    for peer in ("n2", "n3"):
        beats = [int(frame[1:]) for src, frame in seen if src == peer]
        assert beats == sorted(beats) and len(beats) > 2


@scene(in_simulator)
async def test_a_skew_changes_only_the_wall_clock_of_its_node(w: SimWorld) -> None:
    async def read(node: str, path: str) -> int:
        return int(await ask(w, node, path))

    wall = {node: await read(node, "/wall") for node in NODES}
    mono = {node: await read(node, "/mono") for node in NODES}
    evidence = await w.inject(Skew({"n1": -60 * SECOND}))
    assert evidence.verified and "n1" in evidence.after
    assert -61 * SECOND < await read("n1", "/wall") - wall["n1"] < -59 * SECOND
    assert 0 < await read("n2", "/wall") - wall["n2"] < SECOND
    assert 0 < await read("n1", "/mono") - mono["n1"] < SECOND
    await w.inject(Kill(("n1",)))
    await w.inject(Restart(("n1",)))
    assert await read("n1", "/wall") < wall["n1"]
    healed = await w.inject(ResetClocks())
    assert 0 < await read("n1", "/wall") - wall["n1"] < SECOND
    assert healed.verified and healed.fired == 2
    before: dict[str, Any] = healed.before
    assert {n: seen["offset_ns"] for n, seen in before.items()} == {"n1": -60 * SECOND, "n2": 0, "n3": 0}


def test_every_family_but_failpoint_has_a_mechanism_and_an_unknown_one_a_remedy() -> None:
    w = world()
    assert [family for family in FAMILIES if not w.support(family).mechanism] == ["new-address", "failpoint"]
    assert "--world docker" in w.support("failpoint").remedy
    assert not w.support("earthquake").mechanism
    assert "partition" in w.support("earthquake").remedy


# The end of a run


def test_a_world_runs_once_and_leaves_nothing_running() -> None:
    w = world()
    left: list[str] = []

    async def forever() -> None:
        try:
            await w.sleep(3600 * SECOND)
        finally:
            left.append("unwound")

    async def scene() -> str:
        w.spawn(forever(), name="forgotten")
        await w.sleep(SECOND)
        return "result"

    assert play(w, scene) == "result"
    assert left == ["unwound"]
    assert w.loop.is_closed() and not w.loop.heap
    with pytest.raises(RuntimeError, match="runs only once"):
        play(w, scene)


@pytest.mark.slow
def test_objects_of_a_run_are_freed_after_a_few_more_runs() -> None:
    async def scene() -> None: ...

    # As in the workers of a campaign. Otherwise Python's own collections decide when old objects are freed.
    with without_gc():
        play(world(), scene)
        frozen = gc.get_freeze_count()
        gone = weakref.ref(w := world())
        play(w, scene)
        del w
        for _ in range(50):
            play(world(), scene)
    assert gone() is None and gc.get_freeze_count() <= frozen


@pytest.mark.parametrize("where", ["main", "task", "callback"])
def test_an_interrupt_at_any_time_closes_the_world(where: str) -> None:
    w = world()
    left: list[str] = []

    def inject() -> None:
        raise KeyboardInterrupt

    async def forever(name: str) -> None:
        try:
            await w.sleep(3600 * SECOND)
        finally:
            left.append(name)

    async def injected() -> None:
        await w.sleep(SECOND)
        inject()

    async def scene() -> None:
        w.spawn(forever("one"), name="one")
        w.spawn(forever("two"), name="two")
        if where == "callback":
            w.loop.post_ns(w.loop.now_ns + SECOND, inject)
        elif where == "task":
            w.spawn(injected(), name="injected")
        else:
            await injected()
        await w.sleep(3600 * SECOND)

    with pytest.raises(KeyboardInterrupt):
        play(w, scene)
    assert left == ["one", "two"]
    assert w.loop.is_closed() and not w.loop.heap
    assert not asyncio.all_tasks(w.loop)


def test_a_run_that_can_never_end_fails() -> None:
    w = SimWorld((), 1, Toy)

    async def main() -> None:
        await asyncio.Future()

    with pytest.raises(RuntimeError, match="these tasks still wait: main"):
        w.run(main())


def test_each_process_is_a_new_node_object_on_the_same_machine() -> None:
    built: list[tuple[str, Runtime]] = []

    def build(name: str, runtime: Runtime) -> Toy:
        built.append((name, runtime))
        return Toy(name, runtime)

    w = world(build)

    async def scene() -> None:
        await w.inject(Kill(("n2",)))
        await w.inject(Restart(("n2",)))

    play(w, scene)
    assert sorted(name for name, _ in built) == ["n1", "n2", "n2", "n3"]
    lives = [runtime for name, runtime in built if name == "n2"]
    assert lives[0] is not lives[1]
    # Each process must draw its own numbers. Otherwise, a node would reuse its ids after its disk was wiped.
    assert lives[0].draw("x", 1) != lives[1].draw("x", 1)


# Signals


def test_a_signal_ends_the_run_only_after_the_current_event() -> None:
    """An exception in the middle of an event could interrupt asyncio while it creates a task."""
    ended: list[str] = []

    async def scene() -> None:
        try:
            signal.raise_signal(signal.SIGINT)
            ended.append("event")
            await w.sleep(SECOND)
            ended.append("run")
        finally:
            ended.append("cleanup")

    w = world()
    with pytest.raises(KeyboardInterrupt):
        play(w, scene)
    assert ended == ["event", "cleanup"]


def test_a_second_signal_interrupts_an_event_that_never_ends() -> None:
    def endless() -> None:
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGINT)
        raise AssertionError("the second signal had no effect")

    async def scene() -> None:
        endless()

    with pytest.raises(KeyboardInterrupt):
        play(world(), scene)


def test_a_signal_during_the_last_event_is_not_lost() -> None:
    async def main() -> None:
        signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        world().run(main())


def test_an_interrupt_ends_the_main_task_before_the_tasks_of_clients() -> None:
    """Otherwise, a client would report that it was cancelled for no reason, which counts as an error of the harness."""
    ended: list[str] = []
    answer = asyncio.Event()

    async def client() -> None:
        await answer.wait()
        try:
            await w.sleep(SECOND)
        finally:
            ended.append("client")

    async def scene() -> None:
        w.spawn(client(), name="client")
        await w.sleep(1)
        answer.set()  # the client continues immediately after the interrupt
        signal.raise_signal(signal.SIGINT)
        try:
            await w.sleep(SECOND)
        finally:
            ended.append("main")

    w = world()
    with pytest.raises(KeyboardInterrupt):
        play(w, scene)
    assert ended == ["main", "client"]
