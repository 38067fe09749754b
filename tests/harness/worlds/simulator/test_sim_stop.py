"""SIGTERM in the simulator: what a process still does before it ends."""

from scenes import scene
from sim_toy import OK, SECOND, Toy, ask, in_simulator, play, world

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.nemeses.fault import Action, Kill, Pause, PowerLoss, Restart, Stop


class Lazy(Toy):
    """A node that appends to its log without a sync, and answers `GET /slow` after one second."""

    async def http(self, request: bytes) -> bytes:
        if b"/slow" in request:
            await self.runtime.sleep(SECOND)
            return OK + b"slowly"
        if b"/append" in request:
            self.runtime.disk.append("log", b"x" * 100)
            return OK
        return await super().http(request)


def kept(seed: int, end: Action) -> bool:
    """Ends n1 with the fault `end`, then cuts its power. Returns whether its unsynced bytes have survived."""
    w = world(Lazy, seed=seed)

    async def scene() -> None:
        await ask(w, "n1", "/append")
        assert (await w.inject(end)).verified
        await w.inject(PowerLoss(("n1",)))
        await w.inject(Restart(("n1",)))

    play(w, scene)
    return "serving with 100 bytes" in w.logs()["n1"]


def test_a_stopped_process_syncs_its_files() -> None:
    assert all(kept(seed, Stop(("n1",))) for seed in range(5))
    assert not all(kept(seed, Kill(("n1",))) for seed in range(10))


@scene(in_simulator, build=Lazy)
async def test_a_stopping_process_answers_open_requests_and_refuses_new_ones(w: SimWorld) -> None:
    begun = w.spawn(ask(w, "n1", "/slow"), name="slow")
    await w.sleep(SECOND // 10)
    stopping = w.spawn(w.inject(Stop(("n1",))), name="stop")
    await w.sleep(SECOND // 10)
    assert await ask(w, "n1", "/ping", client="1") == "Refused"
    assert await begun == "slowly"
    evidence = await stopping
    assert evidence.verified
    assert evidence.after == {"n1": "dead, port refuses"}
    assert w.now_ns() < 2 * SECOND


@scene(in_simulator, build=Lazy)
async def test_a_paused_process_cannot_stop_in_time_and_is_killed(w: SimWorld) -> None:
    await w.inject(Pause(("n1",)))
    stopped = await w.inject(Stop(("n1",)))
    assert stopped.verified and "16 s later" in stopped.mechanism
    assert (await w.inject(Restart(("n1",)))).verified


@scene(in_simulator, build=Lazy)
async def test_a_starting_process_ends_at_once(w: SimWorld) -> None:
    await w.inject(Kill(("n1",)))
    starting = w.spawn(w.inject(Restart(("n1",))), name="restart")
    await w.sleep(SECOND // 1_000)
    assert (await w.inject(Stop(("n1",)))).verified
    assert not (await starting).verified


@scene(in_simulator, build=Lazy)
async def test_a_second_sigterm_has_no_effect(w: SimWorld) -> None:
    w.spawn(ask(w, "n1", "/slow"), name="slow")
    await w.sleep(SECOND // 10)
    first = w.spawn(w.inject(Stop(("n1",))), name="first")
    assert (await w.inject(Stop(("n1",)))).verified
    assert (await first).verified
    assert (await w.inject(Restart(("n1",)))).verified
    # When the first process's time limit expires, the second process must continue.
    await w.sleep(12 * SECOND)
    assert await ask(w, "n1", "/ping") == "200"
