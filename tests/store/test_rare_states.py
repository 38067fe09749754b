"""Rules that the node n1 must keep in states that are short or rare: during a sync, a merge or a change of the ring,
after a restart, and when answers are late. The test plays its peers."""

from collections.abc import Iterator
from functools import partial, reduce
from itertools import count, permutations, product
from typing import Any

import pytest
from cluster import SECOND
from msgspec.structs import replace
from one_node import FIRST, MS, NEVER_MS, SIBLING, TOMBSTONE, VALUE, Peers, cut_off, play
from scenes import scene

from sunder.store import messages as m
from sunder.store import ring, versions
from sunder.store.coordinator import Quorum, QuorumFailed
from sunder.store.frames import Reader
from sunder.store.log import HINT_DONE, MERGE, mark
from sunder.store.quorum import Calls
from sunder.store.read import Read
from sunder.store.replica import pack_payload, unpack_payload
from sunder.store.timing import start_task
from sunder.store.transfer import Transfer
from sunder.store.write import Write

JOIN, LEAVE = ("join", "n6"), ("leave", "n5")
MOMENT_NS = MS // 10
"""A time that is shorter than any sync."""


def receive(c: Peers, message: m.Message, src: str = "n2") -> None:
    """Passes a message to n1. No time passes."""
    c.node.handle_frame(src, m.encode(message))


def advance(c: Peers, change: Any, steps: int = 1) -> None:
    """Tells n1 about the next phases of the change in progress. If there is none, `change` begins."""
    for _ in range(steps):
        state = c.node.ring.state
        state = ring.advance_state(state) if state.change else c.node.membership.propose(*change)
        receive(c, m.RingState(ring.encode(state)))


def set_down(c: Peers, down: Any) -> None:
    for peer in c.node.ring.nodes[1:]:
        (c.node.gossip.suspect if peer in down else c.node.gossip.heard_from)(peer)


def all_keys() -> Iterator[bytes]:
    return (b"b/%d" % n for n in count())


def keys_like(c: Peers, key: bytes) -> Iterator[bytes]:
    """Returns keys of the same token range."""
    return (each for each in all_keys() if c.node.ring.range_of(each) == c.node.ring.range_of(key))


def moving_key(c: Peers, role: tuple[bool, bool]) -> bytes:
    """Returns a key that is moving. `role` says whether n1 is an old and whether it is a new primary replica."""
    groups = ((key, c.node.ring.joint(c.node.ring.range_of(key), 3)) for key in all_keys())
    return next(key for key, both in groups if tuple("n1" in group for group in both) == role)


async def sent(c: Peers, kind: type, ms: int = 20) -> list[tuple[str, Any]]:
    return [(dst, each) for dst, each in await c.listen(ms) if isinstance(each, kind)]


async def finish(c: Peers, future: Any) -> Any:
    """Waits for a future of n1, which a task of the test cannot await."""
    for _ in range(10_000):
        if future.done():
            break
        await c.world.sleep(MOMENT_NS)
    return future.result()


def merge(*records: bytes) -> bytes:
    found = [each for each in records if each]
    return reduce(lambda a, b: versions.merge_encoded(a, b, lww=False), found) if found else b""


# Writes and reads


@pytest.mark.parametrize("steps", [1, 2, 3], ids=["joint", "moved", "settling"])
@pytest.mark.parametrize(
    ("change", "role"),
    [(JOIN, (True, False)), (LEAVE, (False, True)), (JOIN, (True, True)), (JOIN, (False, False))],
)
@scene(play)
async def test_a_write_succeeds_exactly_when_each_group_has_its_quorum(
    c: Peers, change: Any, role: tuple[bool, bool], steps: int
) -> None:
    advance(c, change)
    keys = keys_like(c, key := moving_key(c, role))
    old, new = c.node.ring.joint(c.node.ring.range_of(key), 3)
    advance(c, change, steps - 1)
    groups = (old, new) if steps < 3 else (new,)
    holders = [*dict.fromkeys(node for group in groups for node in group)]
    others = [node for node in holders if node != "n1"]
    for (w, pw), down, order in product([(2, 0), (3, 1), (1, 2)], [[], others[:1], others[-1:]], [1, -1]):
        set_down(c, down)
        write = Write(c.node.coordinator, key := next(keys), VALUE, Quorum(w, pw, SECOND))
        assert not write.future.done()
        asked = [(dst, each) for dst, each in await sent(c, m.Write) if each.key == key]
        assert {each.ring for _, each in asked} == {c.node.ring.version}
        assert {dst for dst, each in asked if not each.hint_for} == {*others} - {*([] if pw else down)}
        assert not {dst for dst, each in asked if each.hint_for} & {*holders}
        assert bool(c.node.replica.load(key)) is ("n1" in holders)
        confirmed = {"n1"}
        served = {"n1"} if "n1" in holders else {*down}
        covered = served | {target for target, each, _ in c.node.hints.pending() if each == key}
        for dst, each in asked[::order]:
            receive(c, m.WriteDone(each.id), dst)
            receive(c, m.WriteDone(each.id), dst)
            confirmed.add(dst)
            served.add(each.hint_for or dst)
            is_reached = all(len(served & {*g}) >= w and len(confirmed & {*g}) >= pw for g in groups)
            assert write.future.done() is is_reached
            assert c.node.eras.outstanding(key) is not (is_reached and served | covered >= {*holders})
        assert served | covered >= {*holders}


@pytest.mark.parametrize("place", [0, 4])
@pytest.mark.parametrize("is_sloppy", [True, False])
def test_a_failed_write_leaves_one_hint_for_each_silent_replica(place: int, is_sloppy: bool) -> None:
    async def script(c: Peers) -> None:
        first, others = c.find_key(place)
        for key, timeout_ms, is_up in zip(
            keys_like(c, first), (100, 300, 900, 900), (1, 1, 1, 0), strict=False
        ):
            set_down(c, () if is_up else others)
            write = Write(c.node.coordinator, key, VALUE, Quorum(2, 0, timeout_ms * MS))
            asked = await sent(c, m.Write, timeout_ms - 1)
            assert not write.future.done() and c.node.eras.outstanding(key)
            await c.listen(20)
            failure = write.future.exception()
            assert isinstance(failure, QuorumFailed)
            assert (failure.got, failure.needed) == (int(place == 0 or (is_sloppy and timeout_ms > 250)), 2)
            silent = sorted({*c.node.ring.preference(key)[:3]} - {"n1"})
            hinted = sorted(target for target, each, _ in c.node.hints.pending() if each == key)
            assert sorted({*hinted}) == (silent if is_sloppy else [])
            assert len(hinted) <= len(silent) + (place == 4), "as a fallback node, n1 may store one more"
            receivers = [dst for dst, each in asked if each.key == key]
            assert len({*receivers}) == len(receivers) and "n1" not in receivers
            assert is_up or not is_sloppy or place or {*receivers} == {*others}
            assert not c.node.eras.outstanding(key)

    play(script, sloppy=is_sloppy, hint_retry_ms=NEVER_MS)


@pytest.mark.parametrize(("before", "during"), [(0, 1), (1, 1), (2, 1), (0, 3), (3, 1)])
@scene(play)
async def test_a_write_is_repeated_if_its_replicas_change_before_it_succeeds(
    c: Peers, before: int, during: int
) -> None:
    after = c.node.membership.propose(*LEAVE).next_assignment
    key = next(
        key
        for key in all_keys()
        if "n5" in (order := c.node.ring.preference(key)[:3])
        and order[0] == after[c.node.ring.range_of(key)] == "n1"
    )
    advance(c, LEAVE, before)
    first = c.node.coordinator.place(key).holders
    done = start_task(c.node.runtime, c.node.coordinator.write, key, FIRST, Quorum(3, 0, SECOND), name="put")
    asked = await sent(c, m.Write)
    receive(c, m.Write(1, key, SIBLING, "", 0, c.node.ring.version))
    advance(c, LEAVE, during)
    for dst, each in asked:
        receive(c, m.WriteDone(each.id), dst)
    last, again = c.node.coordinator.place(key).holders, await sent(c, m.Write)
    assert {dst for dst, _ in again} == ({*last} - {"n1"} if first != last else set())
    assert done.done() is (first == last)
    assert c.node.replica.load(key) == merge(VALUE, SIBLING)


@pytest.mark.parametrize(("r", "pr"), [(2, 0), (3, 0), (1, 2), (2, 1)])
@pytest.mark.parametrize(("place", "down"), [(0, 0), (0, 1), (3, 0), (3, 1)])
@scene(play, token_ranges=10, hint_retry_ms=NEVER_MS)
async def test_a_read_returns_only_what_enough_nodes_have_stored(
    c: Peers, place: int, down: int, r: int, pr: int
) -> None:
    key, others = c.find_key(place)
    keys, primaries = keys_like(c, key), {*c.node.ring.preference(key)[:3]}
    for records in [(b"",) * 4, *(each + each[:1] for each in permutations((b"", VALUE, SIBLING)))]:
        set_down(c, others[:down])
        read = Read(c.node.coordinator, key := next(keys), Quorum(r, pr, 200 * MS))
        asked = await sent(c, m.Read, 1)
        stored = {"n1": b""} if len(asked) < 3 + (down if pr else 0) else {}
        assert {*stored, *dict(asked)} >= primaries - {*(() if pr else others[:down])}
        result = None

        def check(read: Read = read, stored: dict[str, bytes] = stored) -> None:
            if read.future.done():
                found = read.future.result()
                holders = {node for node, record in stored.items() if merge(record, found) == record}
                assert len(holders if found else holders & primaries) >= r and len(holders & primaries) >= pr

        for (dst, each), record in [((None, None), b""), *zip(asked[::-1], records, strict=False)]:
            if each:
                receive(c, m.ReadDone(each.id, record), dst)
                stored[dst] = record
            informed = {*stored} if any(stored.values()) else {*stored} & primaries
            if result is None and len(informed) >= r and len(informed & primaries) >= pr:
                result = merge(*stored.values())
            assert result is not None or not read.future.done()
            check()
        known = merge(*stored.values())
        repairs = [(dst, each) for dst, each in await sent(c, m.Write) if each.key == key]
        if "n1" in stored:
            stored["n1"] = c.node.coordinator.read_held_record(key, c.node.coordinator.place(key))
        for dst, each in repairs:
            check()
            assert c.node.eras.outstanding(key) or each.id in c.node.calls
            assert each.record != stored.get(dst) and merge(each.record, known) == known
            assert not each.hint_for or (dst not in primaries and each.hint_for in primaries)
            receive(c, m.WriteDone(each.id), dst)
            stored[dst] = merge(stored.get(dst, b""), each.record)
        check()
        if result is None:
            await c.listen(200)
            assert isinstance(read.future.exception(), QuorumFailed)
        else:
            assert read.future.result() == result
            assert all(merge(stored[node], result) == stored[node] for node in primaries & {*stored})
            assert not asked or asked[0][0] not in primaries or stored[asked[0][0]] == known
        assert not c.node.eras.outstanding(key)


@pytest.mark.parametrize(("change", "role"), [(JOIN, (True, False)), (LEAVE, (False, True))])
@scene(play)
async def test_reads_move_to_the_new_replicas_in_the_second_phase(
    c: Peers, change: Any, role: tuple[bool, bool]
) -> None:
    advance(c, change)
    key = moving_key(c, role)
    receive(c, m.Write(1, key, VALUE, "", 0, c.node.ring.version))
    for group in c.node.ring.joint(c.node.ring.range_of(key), 3):
        await c.listen()
        read = Read(c.node.coordinator, key, Quorum(3, 3, SECOND))
        asked = await sent(c, m.Read)
        assert [(dst, each.ring) for dst, each in asked] == [
            (node, c.node.ring.version) for node in group if node != "n1"
        ]
        for dst, each in asked:
            assert not read.future.done()
            receive(c, m.ReadDone(each.id, VALUE), dst)
        assert read.future.result() == VALUE
        assert c.node.coordinator.place(key).is_primary is ("n1" in group)
        assert c.node.coordinator.get_base_record(key, c.node.coordinator.place(key)) == FIRST
        advance(c, change)


@pytest.mark.parametrize("is_confirmed", [True, False])
@scene(play)
async def test_a_fallback_node_is_repaired_only_when_the_repair_of_a_replica_is_overdue(
    c: Peers, is_confirmed: bool
) -> None:
    key, (second, third, fallback, _) = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    set_down(c, [third])
    read = Read(c.node.coordinator, key, Quorum(2, 1, 600 * MS))
    asked = dict(await sent(c, m.Read))
    for dst in (second, fallback):
        receive(c, m.ReadDone(asked[dst].id, b""), dst)
    assert [dst for dst, _ in await sent(c, m.Write, 220)] == [second]
    [(dst, repair)] = await sent(c, m.Write)
    assert (dst, repair.hint_for, repair.record, read.future.done()) == (fallback, second, VALUE, False)
    if is_confirmed:
        receive(c, m.WriteDone(repair.id), fallback)
        assert read.future.result() == VALUE
    assert await sent(c, m.Write, 339) == []
    assert read.future.done() is is_confirmed
    await c.listen(2)
    assert is_confirmed or "1 of 2 repaired" in str(read.future.exception())
    assert (len(c.node.calls), c.node.eras.outstanding(key)) == (0, False)


@pytest.mark.parametrize("steps", range(3), ids=["joint", "moved", "settling"])
@pytest.mark.parametrize("change", [JOIN, LEAVE], ids=["goes", "comes"])
@scene(play, w=1, replica_timeout_ms=NEVER_MS)
async def test_two_writes_never_get_the_same_dot_while_a_range_comes_or_goes(
    c: Peers, change: Any, steps: int
) -> None:
    advance(c, change)
    key = moving_key(c, (change == JOIN, change == LEAVE))
    advance(c, change, steps)
    set_down(c, c.node.ring.nodes)
    place, quorum = c.node.coordinator.place(key), Quorum(1, 0, SECOND)
    for body in (b"a", b"b"):
        start_task(c.node.runtime, c.node.coordinator.put, key, body, (), quorum, name="put")
    _, last = (await sent(c, m.Write))[-1]
    assert len(versions.decode(last.record).versions) == 2, "the second write includes the first"
    record = c.node.replica.record(key) if place.holds else c.node.hints.record(key)
    assert record is not None and len(record.versions) == 2
    assert len(record.clock) == (1 if place.is_primary else 2)


@pytest.mark.parametrize("steps", [0, 1], ids=["settled", "joint"])
@scene(play, hint_retry_ms=NEVER_MS)
async def test_without_fallback_nodes_a_write_keeps_hints_that_never_count(c: Peers, steps: int) -> None:
    advance(c, JOIN, steps)
    keys = keys_like(c, moving_key(c, (True, True)) if steps else c.find_key()[0])
    for w, answers in [(1, 0), (2, 0), (2, 3), (3, 1)]:
        set_down(c, c.node.ring.nodes)
        write = Write(c.node.coordinator, key := next(keys), VALUE, Quorum(w, 0, SECOND))
        others = sorted({*c.node.coordinator.place(key).holders} - {"n1"})
        asked = [(dst, each) for dst, each in await sent(c, m.Write, 600) if each.key == key]
        assert sorted(dst for dst, each in asked if not each.hint_for) == others
        assert sorted(target for target, each, _ in c.node.hints.pending() if each == key) == others
        assert (write.future.done(), c.node.eras.outstanding(key)) == (w == 1, w > 1)
        for dst, each in [(dst, each) for dst, each in asked if not each.hint_for][:answers]:
            receive(c, m.WriteDone(each.id), dst)
        await c.listen(450)
        assert (write.future.exception() is None) is (1 + answers >= w)


@pytest.mark.parametrize("steps", [1, 2], ids=["joint", "moved"])
@pytest.mark.parametrize(("record", "pr"), [(b"", 0), (VALUE, 2)], ids=["missing key", "pr"])
@scene(play)
async def test_a_replica_that_only_takes_writes_is_a_fallback_node_for_reads(
    c: Peers, steps: int, record: bytes, pr: int
) -> None:
    advance(c, JOIN, steps)
    key = moving_key(c, (True, True))
    place = c.node.coordinator.place(key)
    [extra] = {*place.holders} - {*place.primaries}
    if record:
        c.node.replica.store(key, record)
    read = Read(c.node.coordinator, key, Quorum(2, pr, SECOND))
    asked = dict(await sent(c, m.Read, 300))
    receive(c, m.ReadDone(asked[extra].id, record), extra)
    await c.listen(250)
    assert not read.future.done()
    assert [*filter(c.node.gossip.up, asked)] == [extra]
    primary = next(each for each in place.primaries if each != "n1")
    receive(c, m.ReadDone(asked[primary].id, record), primary)
    assert read.future.result() == record


@pytest.mark.parametrize("late", [b"", VALUE, SIBLING], ids=["empty", "equal", "concurrent"])
@scene(play, sloppy=False)
async def test_a_late_answer_can_complete_a_read_but_never_changes_its_result(c: Peers, late: bytes) -> None:
    key, (second, third, *_) = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    set_down(c, [second, third])
    read = Read(c.node.coordinator, key, Quorum(2, 0, 100 * MS))
    asked = dict(await sent(c, m.Read))
    await c.send(m.ReadDone(asked[second].id, b""), second)
    repairs = await c.send(m.ReadDone(asked[third].id, late), third)
    assert [each.record for each in repairs] == ([] if late == VALUE else [merge(VALUE, late)])
    assert read.future.result() == VALUE if late == VALUE else read.future.exception()
    assert len(c.node.calls) == 0


@scene(play)
async def test_a_read_without_repairs_stays_open_for_the_last_answer(c: Peers) -> None:
    key, (second, third, *_) = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    read = Read(c.node.coordinator, key, Quorum(2, 0, SECOND))
    asked = dict(await sent(c, m.Read))
    assert await c.send(m.ReadDone(asked[second].id, VALUE), second) == []
    assert read.future.result() == VALUE
    assert [each.record for each in await c.send(m.ReadDone(asked[third].id, b""), third)] == [VALUE]


def test_an_answer_counts_only_if_it_is_expected_from_this_node_for_an_open_request() -> None:
    for src, kind, is_open in product(("n2", "n3"), (m.WriteDone, m.Pong), (True, False)):
        calls, heard = Calls(), {}
        id = calls.open(heard.__setitem__, m.WriteDone, ["n2"])
        if not is_open:
            calls.close(id)
        calls.deliver_answer(src, id, kind(id))
        assert bool(heard) is (src == "n2" and kind is m.WriteDone and is_open)


@scene(play, mode="lww")
async def test_the_later_of_two_writes_in_the_same_instant_wins_on_every_replica(c: Peers) -> None:
    key, (second, *_) = c.find_key()
    for body in (b"b", b"a"):
        start_task(c.node.runtime, c.node.coordinator.put, key, body, (), Quorum(1, 0, SECOND), name="put")
    for records in permutations(each.record for dst, each in await sent(c, m.Write) if dst == second):
        assert [
            each.body for each in versions.decode(c.node.coordinator.merge_answers(key, records)).versions
        ] == [b"a"]


@pytest.mark.parametrize(("change", "steps"), [(LEAVE, 0), (JOIN, 1)], ids=["comes", "goes"])
@scene(play)
async def test_a_replica_that_only_takes_writes_answers_reads_with_its_durable_hints(
    c: Peers, change: Any, steps: int
) -> None:
    advance(c, change)
    key = moving_key(c, (change == JOIN, change == LEAVE))
    advance(c, change, steps)
    await c.send(m.Write(1, key, VALUE, "", 0, version := c.node.ring.version))
    receive(c, m.Write(2, key, SIBLING, "n3", 0, version))
    receive(c, m.Read(3, key, 0, version))
    assert not c.valve("n1").kept
    assert await sent(c, m.ReadDone) == [("n2", m.ReadDone(3, merge(VALUE, SIBLING)))]


# Hints


@pytest.mark.parametrize("deliveries", [1, 2])
@scene(play, hint_retry_ms=NEVER_MS)
async def test_a_hint_or_its_delivery_may_be_in_the_log_twice(c: Peers, deliveries: int) -> None:
    key, _ = c.find_key(4)
    await c.send(m.Write(1, key, VALUE, "n3", 0))
    [payload] = c.node.hints.payloads()
    await finish(c, c.node.log.append(payload))
    for _ in range(deliveries):
        await finish(c, c.node.log.append(pack_payload(HINT_DONE, *unpack_payload(payload)[:2])))
    await c.restart()
    assert (c.node.hints.holds(key), c.node.hints.pending()) == (False, [])


@pytest.mark.parametrize("place", [0, 4])
@scene(play, hint_retry_ms=10, hint_retry_max_ms=10)
async def test_a_hint_for_a_departed_node_stays_until_its_successors_are_durable(
    c: Peers, place: int
) -> None:
    key, others = c.find_key(place)
    set_down(c, others)
    await finish(c, c.node.hints.store(dead := others[0], key, VALUE))
    advance(c, ("replace", "n6", "", dead))
    for _ in range(1_000):
        if dead not in c.node.hints.depths():
            break
        await c.world.sleep(MOMENT_NS)
    assert {*c.node.hints.depths()} == {*c.node.coordinator.place(key).holders} - {"n1", dead}
    assert not c.node.log.get_pending_sync(key)


@pytest.mark.parametrize("confirmed", [(), (0,), (1,), (0, 1)], ids=str)
@scene(play, request_timeout_ms=100)
async def test_exactly_the_unconfirmed_hints_are_sent_again(c: Peers, confirmed: tuple[int, ...]) -> None:
    key, _ = c.find_key(4)
    for records in ((VALUE, SIBLING), (TOMBSTONE, SIBLING)):
        set_down(c, ["n3"])
        for record in records:
            await c.send(m.Write(1, key, record, "n3", 0))
        assert 100 * MS >= c.node.horizon.oldest_hint_ns() > 90 * MS
        _, *asked = await c.send(m.Ping(1), "n3")
        assert [each.record for each in asked] == [*records]
        for index in confirmed:
            receive(c, m.WriteDone(asked[index].id), "n3")
        again = [each for _, each in await sent(c, m.Write, 100)]
        assert c.node.gossip.up("n3") is bool(confirmed)
        if not confirmed:
            _, *again = await c.send(m.Ping(1), "n3")
        assert [each.record for each in again] == [r for i, r in enumerate(records) if i not in confirmed]
        for each in again:
            assert c.node.hints.holds(key)
            await c.send(m.WriteDone(each.id), "n3")
        assert not c.node.hints.holds(key)


@pytest.mark.parametrize("moment", ["before", "during the sync", "after"])
@pytest.mark.parametrize("restarts", [False, True])
@scene(play, gossip_interval_ms=200)
async def test_a_replaced_node_never_delivers_a_hint_and_deletes_all_at_the_end(
    c: Peers, moment: str, restarts: bool
) -> None:
    key, _ = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    set_down(c, ["n3"])
    stored = [] if moment == "after" else [c.node.hints.store("n3", key, VALUE)]
    await c.world.sleep(20 * MS if moment == "before" else 1)
    receive(c, m.RingState(ring.encode(c.nodes["n2"].membership.propose("replace", "n6", dead="n1"))))
    stored.append(c.node.hints.store("n3", key, SIBLING))
    await c.listen()
    assert sum(each.done() for each in stored) == (moment == "before")
    if restarts:
        await c.restart()
    for _ in range(3):
        receive(c, m.Ping(1), "n3")
        assert await sent(c, m.Write) == []
        assert (c.node.hints.holds(key), c.node.replica.load(key)) == (moment == "before", VALUE)
        assert not c.node.coordinator.place(key).holds and not c.node.coordinator.place(key).is_primary
        advance(c, None)
    assert await sent(c, m.Write) == []
    assert (c.node.hints.holds(key), len(c.node.replica)) == (False, 0)


# During a sync


@pytest.mark.parametrize("kinds", [*product(("record", "hint", "other key"), repeat=2)], ids=", ".join)
@scene(play, hint_retry_ms=NEVER_MS)
async def test_each_part_names_the_sync_that_it_waits_for_at_every_moment(c: Peers, kinds: Any) -> None:
    node, (key, others) = c.node, c.find_key(4)
    set_down(c, others)
    await c.listen()
    last: dict[str, Any] = {}

    def pending(*kinds: str) -> list[Any]:
        return [last[kind] for kind in kinds if kind in last and not last[kind].done()]

    def check() -> None:
        assert [node.log.get_pending_sync(key)] == (pending("record") or [None])
        assert [node.hints.get_pending_sync(key)] == (pending("hint") or [None])
        assert [node.log.settled] == (pending("any") or [None])
        answer = node.coordinator.get_pending_sync(key, node.coordinator.place(key))
        assert [answer] == (pending("any") if pending("hint") else pending("record") or [None])
        if "record" in last:
            assert node.replica.join(key, VALUE) is node.replica.join(key, TOMBSTONE)
            assert node.replica.join(key, VALUE) is node.log.get_pending_sync(key)

    for kind in kinds:
        if kind == "hint":
            last[kind] = node.hints.store("n3", key, VALUE)
        else:
            last[kind] = node.replica.store(key if kind == "record" else b"b/other", TOMBSTONE)
        last["any"] = node.log.append(node.epochs.payload())
        check()
        await c.world.sleep(1)
        assert pending(kind), "the next change arrives during this sync"
    while pending("any"):
        check()
        await c.world.sleep(MOMENT_NS)
    check()


@pytest.mark.parametrize("eras", [*product((1, 2), repeat=2)], ids=str)
@scene(play)
async def test_a_new_era_refuses_writes_at_once_but_is_confirmed_only_when_durable(
    c: Peers, eras: Any
) -> None:
    node, (key, _) = c.node, c.find_key()
    span, items = node.ring.range_of(key), ((key, VALUE),)
    await c.listen()
    syncs: list[tuple[int, Any]] = []
    for era in eras:
        durable = node.eras.reach(span, era)
        assert durable is not None and not durable.done()
        syncs.append((era, durable))
        await c.world.sleep(1)
    assert (syncs[0][1] is syncs[1][1]) is (eras[1] <= eras[0])
    entered, stored = max(eras), -1
    while stored < entered:
        stored = max((era for era, durable in syncs if durable.done()), default=0)
        assert m.decode(node.eras.write(1, key, VALUE)) == m.Write(1, key, VALUE, "", stored)
        assert m.decode(node.eras.read(1, key, 0)) == m.Read(1, key, entered)
        assert (node.eras.stamp(items), node.eras.overtook(entered - 1, items)) == (stored, entered)
        assert (node.eras.reach(span, entered) is None) is (stored == entered)
        assert len([*node.eras.payloads()]) == 1
        receive(c, m.Write(1, key, VALUE, "n3", entered - 1))
        receive(c, m.ReapAsk(2, span, entered, ((key, TOMBSTONE),), 0))
        assert [each for _, each in await c.listen(0)] == [
            m.Refused(1, key, VALUE, "n3", entered),
            m.ReapAnswer(2, entered, ()),
        ]
        await c.world.sleep(MOMENT_NS)


@pytest.mark.parametrize("kind", ["read", "removal", "refusal", "ring", "misplaced write"])
@scene(play)
async def test_a_node_makes_no_promise_before_it_is_durable(c: Peers, kind: str) -> None:
    advance(c, JOIN, 4)
    key, second = c.find_key()[0], "n2"
    version = c.node.ring.version
    if kind == "refusal":
        c.request("PUT", key)
    asked = dict(await sent(c, m.Write))
    if kind == "read":
        receive(c, m.Read(1, key, 1, version))
    elif kind == "removal":
        receive(c, m.ReapAsk(1, c.node.ring.range_of(key), 1, ((key, TOMBSTONE),), version))
    elif kind == "refusal":
        second, write = asked.popitem()
        receive(c, m.Refused(write.id, key, write.record, "", 1, version), second)
    elif kind == "ring":
        advance(c, LEAVE)
    else:
        receive(c, m.Write(1, c.find_key(4)[0], VALUE, "", 0, version))
    assert c.node.log.settled
    while c.node.log.settled:
        assert not c.valve("n1").kept
        await c.world.sleep(MOMENT_NS)
    assert await c.listen()


@pytest.mark.parametrize("state", ["open", "closed", "closed during the sync", "another is open"])
@scene(play)
async def test_a_refused_write_is_sent_again_only_while_its_request_is_open(c: Peers, state: str) -> None:
    key, _ = c.find_key()
    Write(c.node.coordinator, key, VALUE, Quorum(2, 0, SECOND))
    asked = await sent(c, m.Write)
    [(peer, write), _] = asked
    if state == "another is open":
        Read(c.node.coordinator, key, Quorum(2, 0, SECOND))
    refusal = m.Refused(write.id, key, VALUE, "n4", 3)
    if state == "closed during the sync":
        receive(c, refusal, peer)
    for dst, each in asked if state != "open" else ():
        receive(c, m.WriteDone(each.id), dst)
    receive(c, refusal, peer)
    assert await sent(c, m.Write) == (
        [(peer, m.Write(write.id, key, VALUE, "n4", 3))] if state == "open" else []
    )
    assert max(c.node.eras.stamps) == 3


# Restarts and merges


@scene(play)
async def test_counters_never_go_back_whatever_the_order_in_the_log(c: Peers) -> None:
    key, _ = c.find_key()
    payloads = []
    for number in (5, 6, 7):
        await c.send(m.Read(1, key, number, c.node.ring.version))
        c.node.epochs.overtake_generation(number * 10)
        advance(c, JOIN)
        payloads.append([*c.node.eras.payloads(), c.node.epochs.payload(), c.node.membership.payload()])
    rings = c.node.ring.version, c.node.ring.previous
    for restarts, index in enumerate((0, 1), 1):
        for payload in payloads[index]:
            await finish(c, c.node.log.append(payload))
        await c.restart()
        assert (max(c.node.eras.floors), max(c.node.eras.stamps)) == (7, 7)
        assert (c.node.ring.version, c.node.ring.previous) == rings
        assert c.node.epochs.generation == 71 + restarts
        assert "n6" in c.node.membership.known


@pytest.mark.parametrize("delay_ms", [0, 1, 3, 8])
@scene(play, hint_retry_ms=NEVER_MS, log_segment_bytes=4_096)
async def test_changes_during_a_merge_survive_a_restart_exactly_once(c: Peers, delay_ms: int) -> None:
    key, others = c.find_key(4)
    set_down(c, others)
    c.node.replica.store(b"b/gone", VALUE)
    await finish(c, c.node.hints.store("n2", key, SIBLING))
    merged = start_task(c.node.runtime, c.node.compaction.merge, name="merge")
    await c.world.sleep(delay_ms * MS)
    c.node.replica.drop(b"b/gone")
    c.node.replica.store(key, VALUE)
    c.node.eras.raise_to(0, 4)
    c.node.hints.store("n3", key, VALUE)
    assert await finish(c, merged)
    await c.listen()
    log, disk = c.node.log, c.node.runtime.disk
    assert {each.name: each.size for each in log.segments} == {name: disk.size(name) for name in disk.names()}
    await c.restart()
    assert ([*c.node.replica.items()], c.node.eras.floors[0]) == ([(key, VALUE)], 4)
    assert sorted(c.node.hints.pending()) == [("n2", key, SIBLING), ("n3", key, VALUE)]
    assert c.node.hints.record(key) == versions.decode(merge(VALUE, SIBLING))
    for left, (dst, each) in zip((True, False), await sent(c, m.Write), strict=True):
        await c.send(m.WriteDone(each.id), dst)
        assert c.node.hints.holds(key) is left


class CarefulDisk:
    """A disk that fails the test if the log relies on a write or a name that is not durable yet."""

    def __init__(self, disk: Any) -> None:
        self._disk = disk
        self.unsynced: set[str] = set()
        self.new_names: set[str] = set()

    def append(self, name: str, content: bytes) -> None:
        if name not in self._disk.names():
            self.new_names.add(name)
        if content:
            assert name == MERGE or name not in self.new_names | self.unsynced, name
            self.unsynced.add(name)
        self._disk.append(name, content)

    def rename(self, old: str, new: str) -> None:
        assert old not in self.unsynced, old
        self.new_names.add(new)
        self._disk.rename(old, new)

    def unlink(self, name: str) -> None:
        assert not any(each.count("-") == 2 for each in self.new_names), "the merged file is not durable"
        self._disk.unlink(name)

    async def fsync(self, name: str) -> None:
        await self._disk.fsync(name)
        self.unsynced.discard(name)

    async def fsync_dir(self) -> None:
        names = {*self.new_names}
        await self._disk.fsync_dir()
        self.new_names -= names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)


def with_careful_disk(config: Any, runtime: Any) -> Any:
    runtime.disk = CarefulDisk(runtime.disk)
    return cut_off(config, runtime)


@pytest.mark.parametrize("first", ["write", "idle", "close", "rotate", "merge", "restart"])
@scene(play, names=("n1", "n2", "n3"), make=with_careful_disk, log_idle_ms=30)
async def test_the_log_ends_with_a_closing_mark_whatever_overlaps(c: Peers, first: str) -> None:
    async def begin(action: str) -> Any:
        log, runtime = c.node.log, c.node.runtime
        durable = c.node.replica.store(next(keys), VALUE)
        if action in ("close", "rotate"):
            return start_task(runtime, partial(log.close, rotate=action == "rotate"), name=action)
        if action == "merge":
            return start_task(runtime, c.node.compaction.merge, name=action)
        if action != "write":
            await finish(c, durable)
            await (c.restart() if action == "restart" else c.world.sleep(30 * MS))
        return durable

    keys, written = all_keys(), 0
    for second in ("write", "close", "rotate", "write"):
        last = c.node.log.segments[-1].last
        earlier = await begin(first)
        await c.world.sleep(1)
        later = await begin(second)
        await finish(c, later)
        assert second == "write" or first == "merge" or not c.node.runtime.disk.unsynced
        await finish(c, earlier)
        await c.listen(100)
        written += 2
        segments, disk = c.node.log.segments, c.node.runtime.disk
        rotations = sum(each in ("rotate", "merge") for each in (first, second))
        assert min(rotations, 1) <= segments[-1].last - last <= rotations
        assert [each.name for each in segments] == sorted(disk.names())
        assert [each.first for each in segments] == [1, *(each.last + 1 for each in segments[:-1])]
        for segment in segments:
            found = Reader(disk, segment.name, segment.size).slice(1 << 20) or []
            assert segment.size == disk.size(segment.name)
            assert not found or found[-1].payload == mark(found[-1].offset)
    await c.restart()
    assert len(c.node.replica) == written


# Changes of the ring


@pytest.mark.parametrize("event", ["none", "newer request", "newer request, then ring", "range moves"])
@scene(play, token_ranges=8)
async def test_a_node_keeps_a_range_if_the_ring_may_have_changed_during_the_handover(
    c: Peers, event: str
) -> None:
    async def exchange(_peer: str, _ranges: Any) -> bool:
        if event == "range moves" and not c.node.ring.state.change:
            advance(c, ("leave", others[0]))
        return True

    key, others = c.find_key(4)
    actor = c.node.epochs.fresh()
    record = versions.put(versions.EMPTY, (), actor, 0, b"v")
    c.node.replica.store(key, versions.encode(record))
    c.node.replica.store(own := c.find_key()[0], VALUE)
    c.node.anti_entropy.exchange = exchange
    c.node.membership._transfer = transfer = Transfer(c.node)
    if event.startswith("newer"):
        assert await c.send(m.Read(1, key, 0, 7)) == [m.RingAsk(), m.ReadDone(1, versions.encode(record))]
    if event.endswith("ring"):
        receive(c, m.RingState(ring.encode(replace(c.node.ring.state, epoch=1))))
    is_kept = event in ("newer request", "range moves")
    assert bool(await transfer.hand_over()) is bool(c.node.replica.load(key)) is is_kept
    assert (c.node.epochs.actor(record.clock, {}) == actor) is is_kept
    assert c.node.replica.load(own) == VALUE


@pytest.mark.parametrize(("leaver", "waits"), [("n1", True), ("n5", False)])
@scene(play, token_ranges=8, gossip_interval_ms=100)
async def test_only_the_leaving_node_must_deliver_its_hints_before_the_change_ends(
    c: Peers, leaver: str, waits: bool
) -> None:
    await c.send(m.Write(1, b"b/k", VALUE, "n3", 0))
    advance(c, ("leave", leaver), 3)
    for peer in c.node.ring.nodes[1:]:
        receive(c, m.RingProgress(c.node.ring.version, True, ""), peer)
    reports = [each.waits for dst, each in await sent(c, m.RingProgress, 150) if dst == "n2"]
    assert reports == (["hints for n3"] * 2 if waits else [""])
    assert c.node.ring.state.phase == ("settling" if waits else "settled")
    assert c.node.hints.holds(b"b/k")


@pytest.mark.parametrize("steps", [1, 2, 3], ids=["joint", "moved", "settling"])
@pytest.mark.parametrize("last", ["n2", "n6"])
@scene(play, token_ranges=8)
async def test_a_phase_ends_only_when_every_member_has_finished_this_phase(
    c: Peers, last: str, steps: int
) -> None:
    for _ in range(steps):
        receive(c, m.RingProgress(c.node.ring.version, True, ""), "n2")
        advance(c, JOIN)
    version = c.node.ring.version
    for peer in c.node.ring.nodes[1:]:
        if peer != last:
            receive(c, m.RingProgress(version, True, ""), peer)
    reports = dict(await sent(c, m.RingProgress))
    assert {dst: each.done for dst, each in reports.items()} == dict.fromkeys(
        c.node.ring.nodes[1:], steps == 2
    )
    assert type((await c.send(m.RingProgress(version - 1, True, ""), last))[0]) is m.RingState
    assert await c.send(m.RingProgress(version + 1, True, ""), last) == [m.RingAsk()]
    await c.send(m.RingProgress(version, False, "data"), last)
    assert c.node.ring.version == version
    receive(c, m.RingProgress(version, True, ""), last)
    assert sorted(dst for dst, _ in await sent(c, m.RingState)) == ["n2", "n3", "n4", "n5", "n6"]
    assert c.node.ring.previous == version


@pytest.mark.parametrize("change", [LEAVE, ("replace", "n6", "", "n5")])
@pytest.mark.parametrize("is_interrupted", [False, True])
@scene(play)
async def test_a_node_fetches_each_new_range_once_and_only_for_the_current_ring(
    c: Peers, change: Any, is_interrupted: bool
) -> None:
    asked: list[tuple[int, str]] = []

    async def exchange(peer: str, ranges: Any) -> bool:
        if is_interrupted and not asked:
            advance(c, change)
        asked.append((ranges[0], peer))
        return True

    c.node.anti_entropy.exchange = exchange
    transfer = Transfer(c.node)
    advance(c, change)
    moving = {span: both for span in range(32) if (both := c.node.ring.joint(span, 3))}
    sources = {span: old for span, (old, new) in moving.items() if "n1" in {*new} - {*old}}
    if is_interrupted and sources:
        assert (await transfer.fetch(), transfer.fetched) == ("a newer ring", set())
    else:
        assert await transfer.fetch() == await transfer.fetch() == ""
        assert asked == [(span, peer) for span, old in sources.items() for peer in old]


@pytest.mark.parametrize("reason", ["none", "value", "request", "ring", "objection"])
@scene(play, reap_after_ms=1, reap_interval_ms=4_000, request_timeout_ms=1_500)
async def test_a_removal_spares_what_changed_during_the_vote(c: Peers, reason: str) -> None:
    key, others = c.find_key()
    keys = keys_like(c, key)
    first, second = next(keys), next(keys)
    for each in (first, second):
        await c.send(m.Write(1, each, TOMBSTONE, "", 0))
    if reason == "request":
        c.node.eras.begin(first)
    asked = dict(await c.listen(4_450))
    if reason == "value":
        receive(c, m.Write(1, first, SIBLING, "", 1))
    elif reason == "ring":
        advance(c, JOIN)
    for peer in others:
        agreed = range(reason == "objection" and peer == others[1], len(asked[peer].entries))
        receive(c, m.ReapAnswer(asked[peer].id, 1, (*agreed,)), peer)
    assert [dst for dst, _ in await sent(c, m.Reap)] == ([] if reason == "ring" else sorted(others))
    assert [bool(c.node.replica.load(each)) for each in (first, second)] == [
        reason != "none",
        reason == "ring",
    ]


@pytest.mark.parametrize("steps", [1, 2, 3, 4])
@pytest.mark.parametrize("change", [("leave", "n1"), ("replace", "n6", "", "n1"), JOIN], ids=lambda c: c[0])
@scene(play, token_ranges=8)
async def test_a_node_has_the_same_role_after_a_merge_and_a_restart(
    c: Peers, change: Any, steps: int
) -> None:
    async def observe() -> object:
        node = c.node
        reports = dict(await sent(c, m.RingProgress))
        assert node.hints.frozen is (change[0] == "replace")
        return (
            reports,
            node.membership.stays,
            node.membership.payload(),
            node.coordinator.place(b"b/k").holders,
        )

    receive(c, m.RingState(ring.encode(c.nodes["n2"].membership.propose(*change))))
    advance(c, change, steps - 1)
    before = await observe()
    await finish(c, start_task(c.node.runtime, c.node.compaction.merge, name="merge"))
    await c.restart()
    assert await observe() == before


@scene(play)
async def test_a_node_fetches_a_range_again_in_each_change_that_brings_it(c: Peers) -> None:
    first = c.node.ring.state
    joint = c.node.membership.propose(*LEAVE)
    for epoch in (1, 5):
        receive(c, m.RingState(ring.encode(replace(joint, epoch=epoch))))
        for peer in c.node.ring.nodes[1:]:
            receive(c, m.RingProgress(c.node.ring.version, False, "data"), peer)
        fetches = 0
        while asked := await sent(c, m.Roots):
            for dst, each in asked:
                receive(c, m.RootsDone(each.id, each.version), dst)
                fetches += 1
        assert fetches >= 3
        receive(c, m.RingState(ring.encode(replace(first, epoch=epoch + 1))))


@pytest.mark.parametrize("state", ["steady", "after a change", "during a change", "a peer is down"])
@scene(play, token_ranges=8, reap_after_ms=1, reap_interval_ms=80)
async def test_a_removal_is_proposed_only_in_a_steady_ring_and_a_durable_era(c: Peers, state: str) -> None:
    advance(c, LEAVE, {"after a change": 4, "during a change": 1}.get(state, 0))
    key, others = c.find_key()
    set_down(c, others[-1:] if state == "a peer is down" else ())
    actor = c.node.epochs.fresh()
    record = versions.put(versions.EMPTY, (), actor, 0, b"", deleted=True)
    c.node.replica.store(key, versions.encode(record))
    await c.listen(60)
    asked = []
    for _ in range(400):
        await c.world.sleep(MOMENT_NS)
        if asked := [(dst, m.decode(frame)) for dst, frame in c.valve("n1").kept]:
            break
    assert bool(asked) is (state in ("steady", "after a change"))
    for dst, each in asked:
        assert (each.era, each.ring) == (max(c.node.eras.stamps), c.node.ring.version)
        receive(c, m.ReapAnswer(each.id, each.era, (0,)), dst)
    await c.listen(1)
    assert bool(c.node.replica.load(key)) is (c.node.epochs.actor(record.clock, {}) == actor) is (not asked)


# Anti-entropy


@pytest.mark.parametrize("is_syncing", [False, True])
@pytest.mark.parametrize("kind", ["roots", "compare", "entries", "new era", "repair", "repeated repair"])
@scene(play, token_ranges=1)
async def test_an_exchange_answers_only_once_the_data_and_the_era_are_durable(
    c: Peers, kind: str, is_syncing: bool
) -> None:
    version, items = c.node.exchange.version, ((b"b/k", VALUE),)
    question, answer = {
        "roots": (m.Roots(1, version, (), b""), m.RootsDone(1, version)),
        "compare": (m.Compare(1, 0, 0, 0, 0, (0,), bytes(3)), m.CompareDone(1, (0,))),
        "entries": (m.Entries(1, 0, 0, 0, (0,), (0,), b"", 0), m.EntriesDone(1, (), items, 0, 0)),
        "new era": (m.Entries(1, 0, 0, 0, (0,), (0,), b"", 2), m.EntriesDone(1, (), items, 0, 2)),
        "repair": (m.Repair(1, (*items, (b"b/l", VALUE)), 0), m.RepairDone(1)),
        "repeated repair": (m.Repair(1, items, 0), m.RepairDone(1)),
    }[kind]
    await c.listen()
    c.node.replica.store(b"b/k", VALUE)
    if is_syncing:
        await c.world.sleep(1)
    receive(c, question)
    while c.node.log.settled:
        assert not c.valve("n1").kept
        await c.world.sleep(MOMENT_NS)
    assert await c.listen() == [("n2", answer)]


@pytest.mark.parametrize("is_equal", [True, False])
@scene(play, token_ranges=1)
async def test_an_exchange_neither_counts_nor_sends_records_that_are_not_durable(
    c: Peers, is_equal: bool
) -> None:
    await c.listen()
    if is_equal:
        c.node.replica.store(b"b/k", VALUE)
    done = start_task(c.node.runtime, c.node.anti_entropy.exchange, "n2", [0], name="exchange")
    await c.world.sleep(1)
    [(_, question)] = await c.listen(0)
    durable = c.node.log.settled if is_equal else c.node.replica.store(b"b/k", TOMBSTONE)
    assert durable is not None
    receive(c, m.RootsDone(question.id, question.version, () if is_equal else ((0, 0, 0),)))
    while not durable.done():
        assert not (done.done() or c.valve("n1").kept or c.node.anti_entropy.exchanged_ns)
        await c.world.sleep(MOMENT_NS)
    assert [each.items for _, each in await c.listen()] == ([] if is_equal else [((b"b/k", TOMBSTONE),)])
    assert done.done() is is_equal


@pytest.mark.parametrize("failing", [None, 0, 1, 2])
@scene(play, token_ranges=3)
async def test_an_exchange_is_complete_only_if_every_range_was_repaired(
    c: Peers, failing: int | None
) -> None:
    for span in range(3):
        c.node.replica.store(next(key for key in all_keys() if c.node.ring.range_of(key) == span), VALUE)
    done = start_task(c.node.runtime, c.node.anti_entropy.exchange, "n2", [0, 1, 2], name="exchange")
    [(_, roots)] = await c.listen()
    for each in await c.send(m.RootsDone(roots.id, roots.version, tuple((span, 0, 0) for span in range(3)))):
        assert not done.done()
        await c.send(m.RepairDone(each.id, 5 if c.node.ring.range_of(each.items[0][0]) == failing else 0))
    assert done.result() is (failing is None)
    assert {span for span, _ in c.node.anti_entropy.exchanged_ns} == {0, 1, 2} - {failing}
    assert c.node.eras.floors == [5 * (span == failing) for span in range(3)]
