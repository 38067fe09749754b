"""The simulator checks each invariant of the built-in store when a node reports it. It reports exactly the false ones."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec.structs import replace
from simulated import Scene

from sunder.harness.databases.dynamo.invariants.checks import NEEDLESS_MAX, RECENTLY_NS, Broken
from sunder.nemeses.fault import Kill, Partition, Restart, Rot, Wipe
from sunder.store import invariants, versions
from sunder.store.messages import Request
from sunder.store.versions import Record, Version

KEY = b"b/x"
NOWHERE = Record(((7, 1, 0),), (Version(7, 1, 0, b'{"id":1}'),))
"""A record that no node has."""

Act = Callable[[Scene], Awaitable[None]]


def request(method: str) -> Request:
    return Request(method, "/kv/b/x", {}, {}, NOWHERE.versions[0].body)


def reported(act: Act, **settings: Any) -> list[Broken]:
    """Writes the key `x`, plays a scene, and returns the broken invariants that the simulator found."""
    scene, found = Scene(**settings), list[Broken]()
    watcher: Any = scene.world.watcher
    watcher.invariants.report = found.append

    async def begin(s: Scene) -> None:
        assert (await s.ask("n1", "PUT", "/kv/b/x", b'{"id":5}')).status == 204
        await s.world.sleep(RECENTLY_NS // 10)
        await act(s)

    scene.play(begin)
    return found


def invariant(s: Scene, made: invariants.Invariant, node: str = "n1", times: int = 1) -> None:
    for _ in range(times):
        s.nodes[node].runtime.check_invariant(made)


async def acknowledge(s: Scene) -> None:
    invariant(s, invariants.Acknowledged(KEY, NOWHERE, request("PUT")))


async def answer(s: Scene) -> None:
    invariant(s, invariants.Answered(KEY, NOWHERE, request("GET")))


async def delete_a_hint(s: Scene) -> None:
    invariant(s, invariants.HintDeleted((await s.primaries("x"))[0], KEY, versions.encode(NOWHERE)))


async def become_a_primary_replica_without_the_data(s: Scene) -> None:
    primaries = await s.primaries("x")
    node = s.nodes[primaries[0]]
    node.ring.adopt(node.membership.propose("leave", primaries[0]))
    for name, new in s.nodes.items():
        new.ring.adopt(node.ring.state)
        if name not in primaries:
            invariant(s, invariants.Fetched(), name)


async def delete_the_last_copy(s: Scene) -> None:
    primaries = await s.primaries("x")
    for primary in primaries:
        s.nodes[primary].replica.drop(KEY)
    invariant(s, invariants.CopyDeleted(KEY), primaries[0])


async def remove_a_tombstone(s: Scene) -> None:
    record = s.nodes[(await s.primaries("x"))[0]].replica.record(KEY)
    invariant(s, invariants.TombstoneRemoved(KEY, versions.encode(Record(record.clock))))


async def shorten_a_clock(s: Scene) -> None:
    invariant(s, invariants.ClockShortened(KEY, Record((), NOWHERE.versions)))


async def drop_the_newest_entry(s: Scene) -> None:
    kept = tuple((actor, 1, 5) for actor in range(1, 11))
    invariant(s, invariants.ClockShortened(KEY, Record(kept, NOWHERE.versions, True), ((11, 1, 6),)))


async def keep_a_replaced_value(s: Scene) -> None:
    context = (await s.ask("n1", "GET", "/kv/b/x")).context
    primary = s.nodes[(await s.primaries("x"))[0]]
    [old] = primary.replica.record(KEY).versions
    await s.ask("n1", "PUT", "/kv/b/x?w=3", b'{"id":1}', context=context)
    new = primary.replica.record(KEY)
    both = Record(new.clock, (old, *new.versions), True)
    invariant(
        s, invariants.Acknowledged(KEY, both, replace(request("PUT"), headers={"x-causal-context": context}))
    )


async def overlook_damage(s: Scene) -> None:
    log = s.nodes["n1"].log
    await s.world.inject(Rot(("n1",), flips=20))
    await s.world.sleep(1)
    log.segments.append(log.segments[-1])  # the damaged file is complete now
    invariant(s, invariants.DiskChecked(), times=2)


async def lose_the_disk_without_a_fault(s: Scene) -> None:
    primary = (await s.primaries("x"))[0]
    await s.world.inject(Kill((primary,)))
    s.world.machines[primary].platter.put_back({})
    await s.world.inject(Restart((primary,)))


async def fail_without_need(s: Scene) -> None:
    await s.world.sleep(5_000_000_000)
    invariant(s, invariants.Failed(KEY, request("GET")), times=NEEDLESS_MAX + 1)


@pytest.mark.parametrize(
    ("act", "kind"),
    [
        (acknowledge, "unsafe-write"),
        (answer, "unrepaired-read"),
        (delete_a_hint, "lost-hint"),
        (become_a_primary_replica_without_the_data, "incomplete-move"),
        (delete_the_last_copy, "early-deletion"),
        (remove_a_tombstone, "early-removal"),
        (shorten_a_clock, "cut-clock"),
        (drop_the_newest_entry, "cut-clock"),
        (keep_a_replaced_value, "needless-sibling"),
        (overlook_damage, "unrepaired-damage"),
        (lose_the_disk_without_a_fault, "forgotten-data"),
        (fail_without_need, "needless-failures"),
    ],
)
def test_a_false_invariant_is_reported_at_once(act: Act, kind: str) -> None:
    assert [broken.kind for broken in reported(act)] == [kind]


def test_the_copy_of_a_node_that_has_just_left_counts_for_a_read() -> None:
    async def answer_after_a_leave(s: Scene) -> None:
        leaving, _, lacking = await s.primaries("x")
        s.nodes[lacking].replica.drop(KEY)
        await s.world.sleep(RECENTLY_NS // 100)
        node = s.nodes[lacking]
        node.ring.adopt(replace(node.membership.propose("leave", leaving), phase="moved"))
        assert leaving not in node.ring.preference(KEY)
        invariant(s, invariants.Answered(KEY, s.nodes[leaving].replica.record(KEY), request("GET")), lacking)

    assert reported(answer_after_a_leave, anti_entropy=False) == []


def test_a_report_says_what_each_node_had_stored() -> None:
    [broken] = reported(acknowledge)
    assert (broken.node, broken.key, broken.ids) == ("n1", "x", (1,))
    assert broken.why == "no node has it on disk (W=2)"
    assert sorted(broken.stored.values()) == ["5", "5", "5", "nothing", "nothing"]


def test_invariants_about_copies_are_not_judged_after_a_disk_was_destroyed() -> None:
    async def destroy(s: Scene) -> None:
        await s.world.inject(Wipe(("n2",)))
        await s.world.inject(Restart(("n2",)))
        await acknowledge(s)
        await s.world.sleep(RECENTLY_NS + 1)
        await acknowledge(s)

    assert len(reported(destroy)) == 1


def test_a_value_that_is_only_not_synced_is_not_called_missing() -> None:
    async def delete_hint_early(s: Scene) -> None:
        primary, record = s.nodes["n1"].coordinator.place(KEY).primaries[0], versions.encode(NOWHERE)
        s.nodes[primary].replica.join(KEY, record)
        invariant(s, invariants.HintDeleted(primary, KEY, record))

    [broken] = reported(delete_hint_early)
    assert broken.why.endswith("has not synced it to its disk yet")


@pytest.mark.parametrize(("again_ns", "kinds"), [(0, []), (2_000_000_000, ["needless-failures"])])
def test_a_read_may_fail_if_the_only_copy_in_reach_has_just_arrived(again_ns: int, kinds: list[str]) -> None:
    async def deliver_late(s: Scene) -> None:
        late, *others = await s.primaries("y")
        links = {link for a in others for b in s.nodes.keys() - others for link in ((a, b), (b, a))}
        await s.world.inject(Partition("halves", tuple(sorted(links)), "drop"))
        assert (await s.ask(others[0], "PUT", "/kv/b/y", b'{"id":6}')).status == 204
        await s.world.sleep(5_000_000_000)
        s.nodes[late].replica.join(b"b/y", s.nodes[others[0]].replica.load(b"b/y"))
        for wait_ns in (100_000_000, again_ns):
            await s.world.sleep(wait_ns)
            invariant(s, invariants.Failed(b"b/y", request("GET")), late, times=NEEDLESS_MAX + 1)

    assert [broken.kind for broken in reported(deliver_late)] == kinds


def test_a_spare_node_in_reach_does_not_make_a_failure_needless():
    async def cut_off_with_spare(s):
        links = {link for a in ("n1", "n5") for b in ("n2", "n3", "n4") for link in ((a, b), (b, a))}
        await s.world.inject(Partition("halves", tuple(sorted(links)), "drop"))
        await s.world.sleep(5_000_000_000)
        invariant(s, invariants.Failed(KEY, request("PUT")), times=NEEDLESS_MAX + 1)

    assert [broken.kind for broken in reported(cut_off_with_spare)] == ["needless-failures"]
    assert reported(cut_off_with_spare, members=("n1", "n2", "n3", "n4")) == []
