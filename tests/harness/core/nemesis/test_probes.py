"""When the nemesis records the state of the cluster."""

import asyncio
from contextlib import suppress

import pytest
from virtual_world import VirtualWorld

from sunder.harness.core.nemesis.probes import Probes
from sunder.history.cluster_state import ClusterState
from sunder.history.generator import MS
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import MAINTENANCE, NEMESIS, Header, Op
from sunder.history.recorder import Recorder


class SlowWorld(VirtualWorld):
    async def cluster_state(self) -> ClusterState:
        await self.sleep(10 * MS)
        return ClusterState()


def record(text: str, gap_ms: int, *, inline: bool) -> str:
    """Returns each probe with its step and its end. The words of `text` are events such as `kill@20`, in milliseconds.

    A probe takes 10 ms, and a step 20 ms.
    """
    world, journal = SlowWorld(), MemoryJournal(Header())
    probes = Probes(world, Recorder(journal, world.now_ns), are_inline=inline)

    async def perform(number: int, word: str) -> None:
        what, at_ms = word.split("@")
        await world.sleep(int(at_ms) * MS)
        if what in ("probe", "idle"):
            await getattr(probes, what)()
            assert what == "probe" or all(task.done() for task in world.tasks)
            return
        step = Op(NEMESIS, "invoke", what, meta={"family": what}, index=number, time=world.now_ns())
        with suppress(KeyError):
            async with probes.around(step, gap_ms * MS):
                await world.sleep(20 * MS)
                if what == "error":
                    raise KeyError

    async def perform_all() -> None:
        await asyncio.gather(*(perform(*each) for each in enumerate(text.split())), world.sleep(5_000 * MS))

    world.run(perform_all())
    done = (op for op in read_journal(journal.bytes()).events if op.type == "ok")
    return " ".join(f"{op.meta['when']}{op.meta.get('fault', '')}@{op.time // MS}" for op in done)


@pytest.mark.parametrize(
    ("events", "probes"),
    [
        ("kill@0 kill@290", "before0@10 after0@40 after1@320"),
        ("kill@0 kill@291", "before0@10 after0@40 before1@301 after1@331"),
        ("kill@0 kill@5", "before0@10 after0@40 after1@70"),
        (f"{MAINTENANCE}@0", "before0@10"),
        ("kill@0 probe@20 probe@50", "before0@10 after0@40 now@60"),
        ("probe@0 kill@5", "now@10 after1@40"),
    ],
)
def test_inline_probes_follow_each_fault_and_precede_it_unless_one_is_recent(
    events: str, probes: str
) -> None:
    assert record(events, 1_000, inline=True) == probes


@pytest.mark.parametrize(
    ("events", "gap_ms", "probes"),
    [
        ("kill@100", 299, ""),
        ("kill@100", 300, "after0@130"),
        ("kill@100", 599, "after0@130"),
        ("kill@100", 600, "after0@130 now@410"),
        ("kill@100 idle@200", 600, "after0@130 now@210"),
        ("kill@100 kill@125", 600, "after0@130 now@140 after1@170 now@435"),
        ("kill@0 kill@5", 300, "after1@35 after0@40"),
        ("kill@0 probe@5", 0, ""),
        ("probe@0 kill@5", 0, ""),
        ("kill@0 probe@25", 0, "now@35"),
        ("error@0 probe@25", 600, "now@35"),
    ],
)
def test_other_probes_fill_the_gaps_and_count_only_if_no_step_disturbs_them(
    events: str, gap_ms: int, probes: str
) -> None:
    assert record(events, gap_ms, inline=False) == probes
