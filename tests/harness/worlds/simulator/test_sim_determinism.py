"""The simulator's trace: equal runs have equal hashes in any process, and different runs have different ones."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from commands import TESTS
from sim_toy import MS, SECOND, Toy, ask, play, world

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.harness.worlds.simulator.trace import CHUNK_EVENTS, Trace
from sunder.nemeses.fault import (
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

FAULTS = (
    Partition("one-way", (("n1", "n2"), ("n1", "n3"))),
    Skew({"n1": 3 * SECOND, "n3": -SECOND}),
    HealPartition(),
    Kill(("n2",)),
    Pause(("n1",)),
    Restart(("n2",)),
    Resume(("n1",)),
    PowerLoss(("n1", "n3")),
    ResetClocks(),
    Restart(("n1", "n3")),
)


def eventful(seed: int = 1) -> SimWorld:
    """A run with clients and every fault."""
    w = world(seed=seed)

    async def client(number: int) -> None:
        for turn in range(60):
            await ask(w, w.nodes[(number + turn) % 3], client=str(number), timeout_ns=300 * MS)
            await w.sleep(20 * MS)

    async def scene() -> None:
        clients = [w.spawn(client(number), name=f"client {number}") for number in range(4)]
        for fault in FAULTS:
            await w.inject(fault)
            await w.sleep(150 * MS)
        for task in clients:
            await task

    play(w, scene)
    return w


def in_another_process(hash_seed: str) -> str:
    path = os.pathsep.join([str(Path(__file__).parent), str(TESTS / "harness"), str(TESTS / "support")])
    code = "from test_sim_determinism import eventful; w = eventful(); print(w.trace.hash, w.logs())"
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": path}
    done = subprocess.run(
        [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout


@pytest.mark.slow
def test_a_run_does_not_depend_on_pythons_hash_seed() -> None:
    first, second = in_another_process("1"), in_another_process("2718")
    assert first == second
    assert first.startswith(eventful().trace.hash)


def test_different_seeds_give_different_runs() -> None:
    assert eventful(1).trace.hash != eventful(2).trace.hash


def test_chunks_do_not_depend_on_when_they_are_flushed() -> None:
    eager, lazy = Trace(), Trace()
    for trace in (eager, lazy):
        code = trace.code("event")
        for k in range(3 * CHUNK_EVENTS + 5):
            trace.add((k, code, b"%d" % k))
            if trace is eager:
                trace.flush()
        trace.seal()
    assert eager.hash == lazy.hash


def test_the_hash_includes_the_boundaries_of_payloads() -> None:
    hashes: set[str] = set()
    for payloads in ((b"ab", b"c"), (b"a", b"bc"), (b"abc", b"")):
        trace = Trace()
        for payload in payloads:
            trace.add((1, trace.code("x"), payload))
        trace.seal()
        hashes.add(trace.hash)
    assert len(hashes) == 3


def test_an_additional_fault_does_not_change_earlier_messages() -> None:
    def beats(kill: bool) -> list[tuple[int, int]]:
        times: list[tuple[int, int]] = []

        class Listening(Toy):
            def received(self, src: str, frame: bytes) -> None:
                if self.name == "n3" and src == "n2":
                    times.append((int(frame[1:]), w.loop.now_ns))
                super().received(src, frame)

        w = world(Listening)

        async def scene() -> None:
            await w.sleep(SECOND)
            if kill:
                await w.inject(Kill(("n1",)))
            await w.sleep(5 * SECOND)

        play(w, scene)
        return times

    assert beats(kill=True) == beats(kill=False) != []
