"""Clock faults in every world, and their effect on the store."""

from typing import Any, cast

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.nemeses.fault import Drift, Kill, Pause, ResetClocks, Restart, Resume, Skew, Strobe, Throttle

FAMILIES = ("clock",)

MS = 1_000_000
HOUR = 3600 * SECOND
TTL = "ttl_seconds=600"


def offsets_ns(probes: dict[str, object]) -> dict[str, int]:
    """The error of each node's clock. Real worlds also report an uncertainty."""
    return {
        node: cast("dict[str, Any]", probe)["offset_ns"] if isinstance(probe, dict) else cast("int", probe)
        for node, probe in probes.items()
    }


async def put(c: Cluster, node: str, key: str) -> None:
    """Writes a value that expires after ten minutes, by the clock of this node."""
    assert (await c.ask(node, "PUT", f"/kv/b/{key}?{TTL}", b"v")).status == 204


async def status(c: Cluster, node: str, path: str) -> int:
    return (await c.ask(node, "GET", path)).status


@pytest.mark.also_in("lockstep", "ssh")
@pytest.mark.proves("skew", "reset-clocks")
@everywhere
async def test_a_jump_changes_the_stores_time_until_the_reset(c: Cluster) -> None:
    await put(c, "n1", "old")
    jumped = await c.world.inject(Skew(dict.fromkeys(NODES, HOUR)))
    assert jumped.verified
    assert all(abs(off_ns - HOUR) < SECOND for off_ns in offsets_ns(jumped.after).values())
    assert await status(c, "n1", "/kv/b/old") == 404
    await put(c, "n1", "new")
    assert await status(c, "n1", "/kv/b/new") == 200
    reset = await c.world.inject(ResetClocks())
    assert reset.verified
    assert reset.fired
    await put(c, "n1", "newer")
    assert await status(c, "n1", "/kv/b/newer") == 200
    # The value expires at a time that n1's clock has set. If this clock were still ahead, n2 would still show the
    # value.
    assert (await c.world.inject(Skew({"n2": HOUR // 2}))).verified
    assert await status(c, "n2", "/kv/b/newer") == 404


@pytest.mark.also_in("lockstep")
@everywhere
async def test_timers_continue_after_a_clock_jumps_back(c: Cluster) -> None:
    primaries = await c.primaries("k")
    away = next(node for node in NODES if node not in primaries)
    assert (await c.world.inject(Skew(dict.fromkeys(NODES, -HOUR)))).verified
    assert (await c.ask(away, "PUT", "/kv/b/k", b"v")).status == 204
    assert (await c.ask(away, "GET", "/kv/b/k")).values == [b"v"]
    await c.world.inject(Pause(tuple(primaries)))
    # The clocks jumped backwards. Timeouts must expire nevertheless.
    assert await status(c, away, "/kv/b/k?pr=2&timeout_ms=500") == 503
    await c.world.inject(Resume(tuple(primaries)))
    assert (await c.world.inject(ResetClocks())).verified


@pytest.mark.also_in("lockstep")
@pytest.mark.proves("drift")
@everywhere
async def test_a_drift_changes_the_stores_time(c: Cluster) -> None:
    drift = await c.world.inject(Drift(dict.fromkeys(NODES, 1_000_000)))
    assert drift.verified
    assert (await c.ask("n1", "PUT", "/kv/b/k?ttl_seconds=4", b"v")).status == 204
    await c.world.sleep(3 * SECOND)
    # Clocks at double speed have advanced by six seconds.
    assert await status(c, "n1", "/kv/b/k") == 404
    reset = await c.world.inject(ResetClocks())
    assert reset.verified
    gained = {
        node: off_ns - offsets_ns(drift.after)[node] for node, off_ns in offsets_ns(reset.before).items()
    }
    assert min(gained.values()) >= 3 * SECOND


@pytest.mark.proves("drift")
@everywhere
async def test_a_slow_clock_falls_behind(c: Cluster) -> None:
    assert (await c.world.inject(Drift({"n2": -250_000}))).verified
    await c.world.sleep(2 * SECOND)
    clocks = (await c.world.cluster_state()).clocks
    assert clocks["n2"].offset_ns <= -SECOND // 2
    before = offsets_ns((await c.world.inject(ResetClocks())).before)
    assert before["n2"] <= -SECOND // 2
    assert abs(before["n1"]) < SECOND // 10


@pytest.mark.also_in("lockstep")
@pytest.mark.proves("strobe")
@everywhere
async def test_a_strobe_changes_the_stores_time_repeatedly(c: Cluster) -> None:
    assert (await c.world.inject(Strobe(NODES, HOUR, 400 * MS))).verified
    seen: set[int] = set()
    for attempt in range(100):
        # If the clock jumps between the write and the read, the value has expired.
        await put(c, "n1", f"k{attempt}")
        await c.world.sleep(37 * MS)
        seen.add(await status(c, "n1", f"/kv/b/k{attempt}"))
        if seen == {200, 404}:
            break
    assert seen == {200, 404}
    assert (await c.world.inject(ResetClocks())).verified


@pytest.mark.also_in("lockstep")
@everywhere
async def test_a_clock_stays_wrong_after_a_restart(c: Cluster) -> None:
    primary = (await c.primaries("k"))[0]
    await put(c, primary, "k")
    await c.world.inject(Kill((primary,)))
    assert (await c.world.inject(Skew({primary: HOUR}))).verified
    assert (await c.world.inject(Restart((primary,)))).verified
    assert await status(c, primary, "/kv/b/k") == 404


@everywhere
async def test_a_repeated_clock_fault_is_not_verified(c: Cluster) -> None:
    jump, drift = Skew({"n1": -HOUR}), Drift({"n1": 500_000})
    assert [(await c.world.inject(each)).verified for each in (jump, jump, drift, drift)] == [
        True,
        False,
        True,
        False,
    ]
    before = offsets_ns((await c.world.inject(ResetClocks())).before)
    assert abs(before["n1"] + HOUR) < HOUR // 60
    assert not (await c.world.inject(Drift({"n1": 0}))).verified


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("drift", "skew", "strobe", "reset-clocks")
@everywhere
async def test_clock_faults_can_be_combined_and_reset(c: Cluster) -> None:
    async def off(node: str, expected_ns: int) -> bool:
        """The errors of the clocks as `cluster_state` reports them, rounded to minutes because some clocks drift."""
        clock = (await c.world.cluster_state()).clocks.get(node)
        return abs((clock.offset_ns if clock else 0) - expected_ns) < HOUR // 60

    assert (await c.world.inject(Drift({"n1": 200_000}))).verified
    await c.world.sleep(2 * SECOND)
    assert (await c.world.cluster_state()).clocks["n1"].offset_ns > 300 * MS
    assert (await c.world.inject(Skew({"n1": HOUR}))).verified
    for _ in range(5):
        assert (await c.world.inject(Throttle(("n1",), 50))).verified
        await c.world.sleep(SECOND // 3)
        assert (await c.world.inject(Resume(("n1",)))).verified
    await c.world.sleep(SECOND)
    assert await off("n1", HOUR), "the end of throttling must not correct a clock"
    assert (await c.world.inject(Strobe(("n1", "n2"), -2 * HOUR, 200 * MS))).verified
    await c.until(lambda: off("n2", -2 * HOUR), True)
    await c.until(lambda: off("n2", 0), True)
    assert (await c.world.inject(Skew({"n1": -HOUR, "n2": HOUR}))).verified
    # The strobe continues after the jump.
    await c.until(lambda: off("n1", -HOUR), True)
    await c.until(lambda: off("n2", HOUR), True)
    reset = await c.world.inject(ResetClocks())
    assert reset.verified
    assert [await off("n1", 0), await off("n2", 0)] == [True, True]
    assert all(abs(off_ns) < SECOND // 10 for off_ns in offsets_ns(reset.after).values())
