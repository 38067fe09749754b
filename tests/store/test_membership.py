"""Membership changes: where data is stored in each phase, who answers, and crashes at any point."""

from typing import Any

import msgspec
import pytest
from ringed import ALL, MEMBERS, SECOND, Ringed, play
from scenes import scene

from sunder.nemeses import partition
from sunder.nemeses.fault import HealPartition, Kill, Partition, Pause, PowerLoss, Restart, Resume
from sunder.store import ring
from sunder.store.messages import RingState, encode
from sunder.store.ring import Change, Ring, State

WITH_SIX = (*MEMBERS, "n6")


@scene(play)
async def test_a_joining_node_gets_exactly_its_token_ranges(c: Ringed) -> None:
    await c.fill(60)
    assert await c.change("n2", "join", name="n6") == 202
    await c.settled(4, WITH_SIX)
    assert await c.unheld(60, ALL, via="n6") == []
    ring = await c.ring("n3")
    primaries = [set(h) for h in ring["ranges"].values()]
    assert all(len(h) == 3 for h in primaries)
    assert sum("n6" in h for h in primaries) >= 32 // 6


def test_a_leaving_node_hands_over_its_data_and_reports_that_it_left() -> None:
    async def scene(c: Ringed) -> None:
        await c.fill(60)
        assert await c.change("n2", "leave", name="n4") == 202
        await c.settled(4, ("n1", "n2", "n3", "n5"))
        assert await c.unheld(60, ALL) == []
        assert (await c.ring("n4"))["members"].keys() == {"n1", "n2", "n3", "n5"}

    logs = play(scene)
    assert "left the ring\n" in logs["n4"]
    assert "left\n" not in logs["n3"]


def test_a_replaced_node_that_is_alive_deletes_its_data() -> None:
    async def scene(c: Ringed) -> None:
        await c.fill(30)
        cut = partition.both_ways(("n3",), tuple(n for n in ALL if n != "n3"))
        await c.world.inject(Partition("isolate", tuple(sorted(cut))))
        assert await c.change("n2", "replace", dead="n3", name="n6") == 202
        members = ("n1", "n2", "n4", "n5", "n6")
        await c.settled(4, members, *members)
        await c.world.inject(HealPartition())
        await c.settled(4, members)
        await c.until(lambda: c.unheld(30, ALL), [])

    logs = play(scene)
    assert "replaced: this node's data is outdated" in logs["n3"]


@scene(play)
async def test_a_second_change_is_refused_with_a_reason(c: Ringed) -> None:
    await c.world.inject(Kill(("n5",)))  # the change can't continue without this member
    assert await c.change("n1", "join", name="n6") == 202
    reply = await c.ask("n1", "POST", "/admin/join", b'{"name": "n7"}')
    assert reply.status == 409
    assert b"join of n6 is in progress (`joint`); try again later" in reply.body
    await c.world.sleep(2 * SECOND)
    ring = await c.ring("n1")
    assert ring["phase"] == "joint"
    assert ring["waiting"]["n5"] == "has not confirmed the current phase"
    assert ring["waiting"]["n1"] == "the acknowledgement of n5"


@pytest.mark.parametrize(
    ("kind", "body", "message"),
    [
        ("join", b'{"name": "n2"}', "n2 is already a member"),
        ("leave", b'{"name": "n6"}', "n6 is not a member"),
        ("replace", b'{"name": "n6", "dead": "n7"}', "n7 is not a member"),
        ("replace", b'{"name": "n6", "dead": "n1"}', "n1 is running"),
        ("join", b'{"nome": "n6"}', "nome"),
        ("join", b'{"name": "n 6"}', "letters, digits"),
        ("replace", b'{"name": "../n6", "dead": "n2"}', "letters, digits"),
    ],
)
@scene(play)
async def test_an_impossible_change_is_refused_with_a_reason(
    c: Ringed, kind: str, body: bytes, message: str
) -> None:
    reply = await c.ask("n1", "POST", f"/admin/{kind}", body)
    assert reply.status in (400, 409)
    assert message in reply.body.decode()
    assert await c.known() == {(0, "settled", MEMBERS)}


@pytest.mark.parametrize("body", [{"name": "n6"}, {"name": "n6", "dead": "n2"}])
@scene(play)
async def test_a_silent_node_cannot_join_but_may_try_again_later(c: Ringed, body: dict[str, str]) -> None:
    kind = "replace" if "dead" in body else "join"
    await c.world.inject(Kill(("n6",)))
    reply = await c.ask("n1", "POST", f"/admin/{kind}", msgspec.json.encode(body))
    assert reply.status == 503
    told = msgspec.json.decode(reply.body)["error"]
    assert told.startswith('no answer from n6; start n6 first, with "join": true')
    assert await c.known(*MEMBERS) == {(0, "settled", MEMBERS)}
    assert await c.change("n1", "join", name="n7") == 202
    await c.settled(4, (*MEMBERS, "n7"), *MEMBERS, "n7")
    await c.world.inject(Restart(("n6",)))
    assert await c.change("n1", kind, **body) == 202


@scene(play, n=5)
async def test_no_node_can_leave_if_too_few_members_would_remain(c: Ringed) -> None:
    reply = await c.ask("n1", "POST", "/admin/leave", b'{"name": "n2"}')
    assert reply.status == 409
    assert b"add another node first" in reply.body


@scene(play)
async def test_a_new_primary_replica_is_not_read_before_it_has_all_data(c: Ringed) -> None:
    """While a node that must provide data is down, reads still use the old primary replicas."""
    await c.fill(40)
    cut = partition.both_ways(("n6",), tuple(n for n in MEMBERS if n != "n1"))
    # n6 can talk only to n1, so it receives no data from the others.
    await c.world.inject(Partition("custom", tuple(sorted(cut))))
    assert await c.change("n1", "join", name="n6") == 202
    for _ in range(16):
        await c.world.sleep(SECOND // 2)
        rings = [await c.ring(n) for n in MEMBERS]
        assert all("n6" not in primaries for ring in rings for primaries in ring["ranges"].values())
    for i in range(40):
        assert (await c.ask(f"n{i % 5 + 1}", "GET", f"/kv/b/k{i}")).body == b"v%d" % i
    await c.world.inject(HealPartition())
    await c.settled(4, WITH_SIX)
    assert await c.unheld(40, ALL) == []


@scene(play)
async def test_a_replaced_node_cannot_return_under_its_name(c: Ringed) -> None:
    await c.world.inject(Kill(("n3",)))
    assert await c.change("n2", "replace", dead="n3", name="n6") == 202
    members = ("n1", "n2", "n4", "n5", "n6")
    await c.settled(4, members, *members)
    # n3 would return with old data, but the others have removed tombstones since then.
    for kind, more in (("join", ""), ("replace", ', "dead": "n1"')):
        reply = await c.ask("n2", "POST", f"/admin/{kind}", f'{{"name": "n3"{more}}}'.encode())
        assert (reply.status, b"n3 was replaced" in reply.body) == (409, True)


@pytest.mark.parametrize(
    "change",
    [
        {"epoch": 1 << 40},
        {"epoch": -1},
        {"assignment": ("nobody",) * 32},
        {"phase": "joint"},
        {"change": Change("join", "n6", "", ("n1",) * 32)},
        {"phase": "joint", "change": Change("join", "n6", "", ("n1",))},
        {"phase": "joint", "change": Change("leave", "n2", "", ("n2",) * 32)},
    ],
    ids=["late", "early", "assignment", "no change", "settled", "short", "leaver"],
)
def test_an_inconsistent_ring_is_not_adopted(change: dict[str, Any]) -> None:
    state = State(1, ring.assign_ranges(MEMBERS, 32), dict.fromkeys(MEMBERS, ""))

    async def scene(c: Ringed) -> None:
        bad = RingState(ring.encode(msgspec.structs.replace(state, **change)))
        c.nodes["n2"].runtime.net.send("n1", encode(bad))
        await c.world.sleep(5 * SECOND)
        assert await c.known(*MEMBERS) == {(0, "settled", MEMBERS)}
        assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v")).status == 204

    assert ring.is_sound(state)
    Ringed(MEMBERS).play(scene)


@scene(play)
async def test_a_hint_and_its_primary_replica_count_as_one_copy_in_the_joint_phase(c: Ringed) -> None:
    now = Ring(MEMBERS, 32)
    assignment = ring.reassign_for_join(now.state.assignment, "n6")
    members: dict[str, str] = dict.fromkeys(WITH_SIX, "")
    now.adopt(State(1, now.state.assignment, members, "joint", Change("join", "n6", "", assignment)))
    groups = {f"k{i}": now.joint(now.range_of(b"b/k%d" % i), 3) for i in range(1_000)}
    key = next(k for k, g in groups.items() if g and {*g[0][:2]} < {*g[1]})
    first, second, third = groups[key][0]
    # A member that is down, so that the change can't continue.
    dead = next(n for n in MEMBERS if n not in groups[key][0])
    await c.world.inject(Kill((dead,)))
    await c.world.sleep(4 * SECOND)
    assert await c.change(first, "join", name="n6") == 202
    await c.world.sleep(SECOND)

    async def wake() -> None:
        await c.world.sleep(SECOND // 2)
        await c.world.inject(Resume((second,)))

    await c.world.inject(Pause((second, third, "n6")))
    waking = c.world.spawn(wake(), name="wake")
    reply = await c.ask(first, "PUT", f"/kv/b/{key}?w=3", b"v")
    await waking
    assert (reply.status, msgspec.json.decode(reply.body)["got"]) == (503, 2)


@scene(play, anti_entropy=False, read_repair="off")
async def test_hints_for_a_replaced_node_reach_the_new_primary_replicas(c: Ringed) -> None:
    dead, *alive = await c.primaries("k")
    await c.world.inject(Kill((dead,)))
    assert (await c.ask(alive[0], "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.sleep(SECOND)
    living = tuple(n for n in ALL if n != dead)
    assert {h["target"] for n in living for h in await c.hints(n)} == {dead}
    assert await c.change(alive[0], "replace", dead=dead, name="n6") == 202

    async def hints() -> list[object]:
        return [h for n in living for h in await c.hints(n)]

    await c.until(hints, [])
    await c.settled(4, tuple(sorted({*MEMBERS, "n6"} - {dead})), *living)
    assert await c.held("n6", "k") == [b"v"]


@scene(play)
async def test_one_of_two_changes_from_both_sides_of_a_partition_wins(c: Ringed) -> None:
    await c.fill(20)
    cut = partition.both_ways(("n1", "n2", "n6"), ("n3", "n4", "n5", "n7"))
    await c.world.inject(Partition("halves", tuple(sorted(cut))))
    assert await c.change("n1", "join", name="n6") == 202
    assert await c.change("n3", "join", name="n7") == 202
    await c.world.sleep(3 * SECOND)
    assert {phase for _, phase, _ in await c.known(*MEMBERS)} == {"joint"}
    assert len(await c.known(*MEMBERS)) == 2
    await c.world.inject(HealPartition())

    async def epochs() -> set[tuple[int, str]]:
        return {(epoch, phase) for epoch, phase, _ in await c.known()}

    await c.until(epochs, {(4, "settled")})
    members = {m for _, _, m in await c.known()}
    assert members in ({WITH_SIX}, {(*MEMBERS, "n7")})
    assert await c.unheld(20, ALL) == []


CHANGES: dict[str, tuple[str, dict[str, str], tuple[str, ...]]] = {
    "join": ("join", {"name": "n6"}, WITH_SIX),
    "leave": ("leave", {"name": "n4"}, ("n1", "n2", "n3", "n5")),
    "replace": ("replace", {"dead": "n3", "name": "n6"}, ("n1", "n2", "n4", "n5", "n6")),
}


@pytest.mark.parametrize(("kind", "after_ms"), [("join", 40), ("leave", 200), ("replace", 1)])
def test_a_kill_of_all_nodes_during_a_change_loses_nothing_and_the_change_continues(
    kind: str, after_ms: int
) -> None:
    async def scene(c: Ringed) -> None:
        change, body, members = CHANGES[kind]
        await c.fill(30)
        if kind == "replace":
            await c.world.inject(Kill(("n3",)))
        written: list[int] = []
        loading = True

        async def load() -> None:
            number = 30
            while loading:
                key, node = f"k{number}", f"n{number % 2 + 1}"
                try:
                    reply = await c.ask(node, "PUT", f"/kv/b/{key}", b"v%d" % number)
                except Exception:  # the process was killed, so the write may or may not have taken effect
                    await c.world.sleep(SECOND // 50)
                else:
                    if reply.status == 204:
                        written.append(number)
                number += 1

        task = c.world.spawn(load(), name="load")
        assert await c.change("n1", change, **body) == 202
        await c.world.sleep(after_ms * 1_000_000)
        alive = tuple(n for n in ALL if n != "n3" or kind != "replace")
        await c.world.inject((Kill if after_ms % 2 else PowerLoss)(alive))
        await c.world.inject(Restart(alive))
        await c.settled(4, members, *alive)
        loading = False
        await task
        assert len(written) > 10
        for number in [*range(30), *written]:
            assert (await c.ask("n1", "GET", f"/kv/b/k{number}?r=3")).body == b"v%d" % number

    play(scene, seed=after_ms + 1)


@pytest.mark.parametrize(("phase", "victim"), [("joint", "n6"), ("moved", "n4"), ("settling", "n1")])
@scene(play)
async def test_a_change_waits_for_a_dead_node_in_any_phase(c: Ringed, phase: str, victim: str) -> None:
    await c.fill(40)
    assert await c.change("n2", "join", name="n6") == 202
    await c.phase("n2", phase)
    await c.world.inject(Kill((victim,)))
    for i in range(40, 50):
        while (await c.ask("n2", "PUT", f"/kv/b/k{i}", b"v%d" % i)).status != 204:
            await c.world.sleep(SECOND // 10)
    await c.world.inject(Restart((victim,)))
    await c.settled(4, WITH_SIX)
    await c.world.sleep(8 * SECOND)  # hints
    assert await c.unheld(50, ALL) == []


@scene(play)
async def test_a_node_outside_of_the_ring_forwards_requests_with_the_current_ring(c: Ringed) -> None:
    assert await c.change("n1", "join", name="n6") == 202
    await c.settled(4, WITH_SIX)
    assert await c.change("n1", "leave", name="n2") == 202
    await c.settled(8, ("n1", "n3", "n4", "n5", "n6"))
    assert (await c.ask("n7", "PUT", "/kv/b/k", b"v")).status == 204
    assert (await c.ask("n2", "GET", "/kv/b/k")).body == b"v"
    assert await c.held("n7", "k") == await c.held("n2", "k") == []


@scene(play, reap_after_ms=300, reap_interval_ms=300)
async def test_a_replaced_node_does_not_bring_deleted_values_back(c: Ringed) -> None:
    primaries = await c.primaries("k")
    away, holder = primaries[0], next(n for n in MEMBERS if n not in primaries)
    # `holder` is a fallback node. It gets a hint for `away`, and is killed before it can deliver this hint.
    others = tuple(n for n in MEMBERS if n not in (*primaries, holder))
    await c.world.inject(Kill((away, *others)))
    assert (await c.ask(primaries[1], "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.sleep(SECOND)
    assert [h["target"] for h in await c.hints(holder)] == [away]
    await c.world.inject(Kill((holder,)))
    await c.world.inject(Restart((away, *others)))
    living = tuple(n for n in ALL if n != holder)
    assert await c.change(away, "replace", dead=holder, name="n6") == 202
    await c.settled(4, tuple(sorted({*MEMBERS, "n6"} - {holder})), *living)
    read = await c.ask(primaries[1], "GET", "/kv/b/k")
    assert (await c.ask(primaries[1], "DELETE", "/kv/b/k", context=read.context)).status == 204

    async def held() -> list[str]:
        return [n for n in living if (await c.ask(n, "GET", "/admin/replica/b/k")).status == 200]

    await c.until(held, [])  # until the tombstone is removed
    await c.world.inject(Restart((holder,)))
    await c.world.sleep(10 * SECOND)
    assert await held() == []
    assert await c.hints(holder) == []
    assert (await c.ask(primaries[1], "GET", "/kv/b/k")).status == 404
