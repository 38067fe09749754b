"""Recovery of the log: cuts a torn tail, skips damage, keeps acknowledged records."""

import itertools

from hypothesis import given, settings
from hypothesis import strategies as st
from log_bench import Bench

from sunder.harness.worlds.simulator.disk import Platter
from sunder.machine.draws import Draws
from sunder.store.frames import encode_frames, seed_of
from sunder.store.log import PUT, mark
from sunder.store.replica import pack_payload

NAME = "log-000001"
SEED = seed_of(NAME)


def put(key: bytes, value: bytes) -> bytes:
    return pack_payload(PUT, key, value)


def batches(*groups: list[bytes]) -> tuple[bytes, list[int]]:
    """Returns a segment with these batches, and the position at which each batch ends."""
    content = b""
    ends: list[int] = []
    for group in groups:
        content += encode_frames([mark(len(content)), *group], SEED, len(content))
        ends.append(len(content))
    return content, ends


def opened(content: bytes) -> tuple[Bench, int, int]:
    """Starts a node with this segment. Returns the log's test bench, the number of bytes that recovery cut off, and the
    number of damaged records."""
    bench = Bench()
    if content:
        bench.loop.now_ns = 1
        disk_of(bench.platter, content)
    found = bench.start()
    return bench, found.bytes_cut, found.bad_records


def disk_of(platter: Platter, content: bytes, name: str = NAME) -> None:
    """Creates a durable file."""
    life = Bench(platter=platter)
    life.start()
    for old in life.life.disk.names():
        life.life.disk.unlink(old)
    life.life.disk.append(name, content)

    async def sync() -> None:
        await life.life.disk.fsync(name)
        await life.life.disk.fsync_dir()

    life.do(sync())
    life.kill()


THREE = (
    [put(b"a", b"one"), put(b"b", b"two")],
    [put(b"a", b"three")],
    [put(b"c", b"four" * 20), put(b"b", b"five")],
)


@given(st.data())
@settings(max_examples=60, deadline=None)
def test_a_tail_torn_at_any_byte_loses_only_unacknowledged_records(data: st.DataObject) -> None:
    content, ends = batches(*THREE)
    cut = data.draw(st.integers(ends[1], len(content)))
    bench, _, bad = opened(content[:cut])
    assert bench.memory[b"a"] == b"three" and bench.memory[b"b"] in (b"two", b"five")
    assert bad == 0
    bench.kill()
    again = bench.start()
    assert (again.bytes_cut, again.bad_records) == (0, 0)


def test_zeros_in_the_last_batch_cut_off_the_rest() -> None:
    content, _ = batches([put(b"a", b"one")], [put(b"b", b"two"), put(b"c", b"three")])
    start = content.index(b"two") - 4
    bench, cut, _ = opened(content[:start] + bytes(8) + content[start + 8 :])
    assert bench.memory == {b"a": b"one"}
    assert cut > 0


def test_records_after_a_hole_at_the_beginning_are_cut_off() -> None:
    content, _ = batches([put(b"a", b"one"), put(b"b", b"two")])
    bench, cut, bad = opened(bytes(30) + content[30:])
    assert (bench.memory, cut, bad) == ({}, len(content), 0)


def test_a_frame_inside_a_damaged_value_is_ignored() -> None:
    inner = encode_frames([mark(0), put(b"a", b"inner")], SEED, 0)
    content, _ = batches([put(b"v", inner)], [put(b"b", b"after")])
    broken = bytearray(content)
    broken[content.index(inner) - 1] ^= 1
    bench, _, bad = opened(bytes(broken))
    assert (bench.memory, bad) == ({b"b": b"after"}, 1)


def test_a_frame_at_the_wrong_place_counts_as_damage() -> None:
    content, ends = batches([put(b"a", b"old")], [put(b"a", b"new")], [])
    first, second = content[: ends[0]], content[ends[0] : ends[1]]
    assert len(first) == len(second)
    bench, _, bad = opened(first + first + content[ends[1] :])
    assert (bench.memory, bad) == ({b"a": b"old"}, 1)


def test_damage_at_any_byte_of_a_closed_log_loses_one_record() -> None:
    """Even damage to the last batch is recognised, because an idle log gets a closing mark."""
    writer = Bench(segment_bytes=4096)
    writer.start()
    for number in range(4):
        writer.put(b"k%d" % number, b"v%d" % number)
        writer.put(b"last", b"%d" % number)
        writer.settle()
    expected = dict(writer.memory)
    content = writer.life.disk.read(NAME)
    for at in range(len(content)):
        broken = bytearray(content)
        broken[at] ^= 1 << at % 8
        bench, cut, bad = opened(bytes(broken))
        missing = {key for key in expected if bench.memory.get(key) != expected[key]}
        assert len(missing) <= 1, at
        if missing:
            assert (bad, cut) == (1, 0), at


def test_records_without_a_mark_are_written_again_before_they_are_used() -> None:
    """An fsync fails, but the data stays in the page cache. So the restarted node reads it. Then the power fails."""
    bench = Bench()
    bench.start()
    bench.platter.fsyncs_to_fail = 1
    bench.put(b"k", b"v")
    bench.settle()
    assert "log is broken" in bench.life.halted
    bench.start()
    assert bench.memory == {b"k": b"v"}
    bench.lose_power()
    bench.start()
    assert bench.memory == {b"k": b"v"}


def test_a_node_exits_if_its_log_cannot_be_written() -> None:
    bench = Bench()
    bench.start()
    bench.platter.full = True
    durable = bench.put(b"k", b"v")
    bench.settle()
    assert "no space" in bench.life.halted
    assert not durable.done()


@given(st.integers(0, 2**32))
@settings(max_examples=40, deadline=None)
def test_durable_records_survive_many_power_losses(seed: int) -> None:
    draws = Draws(seed)
    bench = Bench(seed, segment_bytes=1500)
    safe: dict[bytes, int] = {}
    values = itertools.count()
    for life in range(4):
        found = bench.start(tend=True)
        assert found.bad_records == 0
        assert all(int(bench.memory[key]) >= value for key, value in safe.items())

        def write(number: int, life: int = life) -> None:
            key, value = b"k%d" % draws.below(5, "key", life, number), next(values)
            durable = bench.put(key, b"%0300d" % value)
            durable.add_done_callback(lambda _: safe.update({key: max(value, safe.get(key, 0))}))

        now_ns = bench.loop.now_ns
        for number in range(30):
            bench.life.call_later(draws.below(30_000_000, "at", life, number), write, number)
        bench.loop.call_at_ns(now_ns + draws.below(40_000_000, "power", life), bench.lose_power_here)
        bench.loop.drive()
