"""Log merges keep all current data, survive a crash at any point, and repair damage."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from log_bench import Bench

from sunder.machine.draws import Draws
from sunder.store.log import MERGE

KEYS = (b"a", b"b", b"c", b"gone", b"back")


def written(seed: int = 1) -> Bench:
    """Eight segments with overwritten, deleted and recreated keys, delivered hints and one pending hint."""
    bench = Bench(seed, segment_bytes=1)  # with this size, each batch fills a segment
    bench.start()
    for step in (
        lambda: [bench.put(key, b"first") for key in KEYS],
        lambda: [bench.hint(number, b"hint") for number in (1, 2, 3)],
        lambda: [bench.drop(b"gone"), bench.drop(b"back"), bench.done(1)],
        lambda: [bench.put(b"a", b"second")],
        lambda: [bench.put(b"back", b"second"), bench.done(2)],
        lambda: [bench.put(b"b", b"second"), bench.hint(4, b"hint"), bench.done(4)],
        lambda: [bench.put(b"a", b"third"), bench.put(b"new", b"first")],
        lambda: [bench.put(b"c", b"second")],
    ):
        step()
        bench.settle()
    return bench


EXPECTED = {b"a": b"third", b"b": b"second", b"c": b"second", b"back": b"second", b"new": b"first"}


def reopened(bench: Bench) -> tuple[dict[bytes, bytes], dict[int, bytes]]:
    bench.kill()
    assert bench.start().bad_records == 0
    return bench.memory, bench.hints


class Crash(BaseException):
    """Simulates a crash."""


class CrashingDisk:
    """A disk that crashes the process after `left` disk operations."""

    def __init__(self, bench: Bench, left: int) -> None:
        self._bench = bench
        self._disk = bench.life.disk
        self.left = left
        self.crashed = False

    def __getattr__(self, name: str) -> Any:
        step = getattr(self._disk, name)
        if name in ("names", "size", "read"):
            return step

        def taken(*args: Any) -> Any:
            if self.left == 0 and not self.crashed:
                self.crashed = True
                self._bench.life.die()
            if self.crashed:
                raise Crash
            self.left -= 1
            return step(*args)

        return taken


def crash_in_merge(left: int, power_seed: int | None) -> tuple[Bench, bool]:
    """Merges the log during a write, and crashes the process after `left` disk operations. Returns the log's test
    bench, and whether the process crashed. It does not crash if the merge needs fewer operations."""
    bench = written(power_seed or 1)
    disk = CrashingDisk(bench, left)
    bench.log._disk = bench.compaction._disk = disk  # type: ignore[assignment]
    bench.life.tasks.spawn(bench.compaction.merge(), "merge")  # type: ignore[arg-type]
    bench.put(b"beside", b"1")
    bench.loop.drive()
    if power_seed is None:
        bench.kill()
    else:
        bench.lose_power()
    return bench, disk.crashed


@pytest.mark.parametrize("power", [False, True])
def test_a_crash_at_any_step_of_a_merge_changes_nothing(power: bool) -> None:
    for left in range(60):
        crashed = False
        for seed in range(1, 9) if power else [None]:
            bench, crashed = crash_in_merge(left, seed)
            assert bench.start().bad_records == 0
            bench.memory.pop(b"beside", None)
            assert (bench.memory, bench.hints) == (EXPECTED, {3: b"hint"}), (left, seed)
            # The log must remain usable, merges included.
            bench.put(b"a", b"fourth")
            bench.settle()
            bench.do(bench.compaction.merge())
            assert reopened(bench)[0] == EXPECTED | {b"a": b"fourth"}
        if not crashed:
            assert left > 8  # the merge has crashed at each of its operations
            return
    pytest.fail("the merge never ended")


@pytest.mark.slow
@given(st.integers(0, 2**32))
@settings(max_examples=60, deadline=None)
def test_a_restart_finds_the_same_contents_after_any_writes_and_merges(seed: int) -> None:
    draws = Draws(seed)
    bench = Bench(seed, segment_bytes=draws.between(50, 600, "segment"))
    hints = 0
    for life in range(3):
        bench.start(tend=True)
        for number in range(60):
            key = b"k%d" % draws.below(8, "key", life, number)
            match draws.below(6, "what", life, number):
                case 0:
                    bench.drop(key)
                case 1:
                    hints += 1
                    bench.hint(hints, b"hint")
                case 2 if bench.hints:
                    bench.done(min(bench.hints))
                case _:
                    bench.put(key, b"%d.%d" % (life, number))
            if draws.one_in(3, "settle", life, number):
                bench.settle()
        bench.settle()
        memory, held = dict(bench.memory), dict(bench.hints)
        if draws.one_in(2, "power", life):
            bench.lose_power()
        else:
            bench.kill()
        bench.start(tend=True)
        bench.settle()
        assert (bench.memory, bench.hints) == (memory, held)
        bench.kill()
    assert bench.metrics.bad_records == 0


def test_a_merge_without_disk_space_is_given_up_and_changes_nothing() -> None:
    bench = written()
    bench.do(bench.log.close(rotate=True))
    bench.platter.full = True
    bench.do(bench.compaction.merge())
    bench.platter.full = False
    assert bench.life.halted == ""
    assert MERGE not in bench.platter.names, "it would take the room that the log needs"
    assert reopened(bench) == (EXPECTED, {3: b"hint"})


def test_a_disk_check_finds_damage_and_repairs_it_from_memory() -> None:
    for seed in range(1, 25):
        bench = written(seed)
        bench.do(bench.log.close(rotate=True))
        [where] = bench.platter.rot(1, unreadable=seed % 4 == 0)
        bench.do(bench.compaction.check())
        assert bench.metrics.bad_records == 1, where
        assert reopened(bench) == (EXPECTED, {3: b"hint"}), where
