"""Quorums: which answers count, what a repaired read guarantees, and how long a client waits."""

from typing import Any

import msgspec
from cluster import SECOND
from scenes import scene
from simulated import NODES, Scene, play, with_valve

from sunder.nemeses.fault import Kill, Partition, Pause, Restart, Resume
from sunder.store import messages, versions
from sunder.store.__main__ import mistakes
from sunder.store.config import Bucket, Config
from sunder.store.hints import Hint
from sunder.store.log import HINT_DONE
from sunder.store.messages import ReadDone, WriteDone
from sunder.store.quorum import Calls
from sunder.store.replica import pack_payload


def test_only_expected_answers_of_asked_nodes_count() -> None:
    calls, heard = Calls(), list[str]()
    asked = {"a"}
    id = calls.open(lambda src, _: heard.append(src), WriteDone, asked)
    calls.deliver_answer("a", id, ReadDone(id, b""))
    calls.deliver_answer("stranger", id, WriteDone(id))
    assert heard == []
    asked.add("b")  # asked later
    calls.deliver_answer("a", id, WriteDone(id))
    calls.deliver_answer("b", id, WriteDone(id))
    assert heard == ["a", "b"]


@scene(play)
async def test_r_nodes_have_the_result_of_a_read_even_if_a_fallback_node_was_empty(c: Scene) -> None:
    primaries = await c.primaries("k")
    fallbacks = [n for n in NODES if n not in primaries]
    await c.world.inject(Kill((primaries[1], primaries[2], *fallbacks)))
    await c.ask(primaries[0], "PUT", "/kv/b/k?w=1", b"v")
    await c.world.sleep(4 * SECOND)
    await c.world.inject(Restart(tuple(fallbacks)))
    await c.world.sleep(2 * SECOND)
    assert [await c.held(n, "k") for n in fallbacks] == [[], []]
    assert (await c.ask(primaries[0], "GET", "/kv/b/k")).values == [b"v"]
    assert [b"v"] in [await c.held(n, "k") for n in fallbacks]


@scene(play, make=with_valve)
async def test_a_read_and_its_repair_share_one_time_limit(c: Scene) -> None:
    primaries = await c.primaries("k")
    first = primaries[0]
    # Neither writes nor repairs arrive.
    c.nodes[first].runtime.net.keeps = lambda _dst, message: isinstance(message, messages.Write)
    await c.ask(first, "PUT", "/kv/b/k?w=1", b"v")
    began_ns = c.world.now_ns()
    reply = await c.ask(first, "GET", "/kv/b/k?timeout_ms=600")
    assert reply.status == 503
    assert b"repair" in reply.body
    assert c.world.now_ns() - began_ns < 700_000_000


@scene(play, make=with_valve)
async def test_a_primary_replica_and_its_fallback_node_count_as_one_copy(c: Scene) -> None:
    primaries = await c.primaries("k")
    await c.world.inject(Pause(tuple(primaries[1:])))

    async def wake() -> None:
        await c.world.sleep(SECOND // 2)
        await c.world.inject(Resume((primaries[1],)))

    def drops(_dst: str, message: messages.Message) -> bool:
        return isinstance(message, messages.Write) and message.hint_for == primaries[2]

    c.nodes[primaries[0]].runtime.net.keeps = drops  # no fallback node is left for the third primary replica
    waking = c.world.spawn(wake(), name="wake")
    reply = await c.ask(primaries[0], "PUT", "/kv/b/k?w=3", b"v")
    await waking
    # Three nodes have the value, but only two of them count towards W. The third has it as a hint for the second
    # primary replica.
    assert (reply.status, msgspec.json.decode(reply.body)["got"]) == (503, 2)


def test_a_sync_that_ends_after_the_deadline_has_no_effect() -> None:
    async def scene(c: Scene) -> None:
        primaries = await c.primaries("k")
        node = c.nodes[primaries[0]]
        await c.world.inject(Kill(tuple(n for n in NODES if n not in primaries[:2])))
        syncing = node.runtime.future()

        def unsynced(*_: Any) -> Any:
            return syncing

        coordinator: Any = node.coordinator
        coordinator.get_pending_sync = unsynced
        assert (await c.ask(primaries[0], "GET", "/kv/b/k")).status == 503
        syncing.set_result(None)
        await c.world.sleep(SECOND)
        assert len(node.calls) == 0

    logs = play(scene, sloppy=False, anti_entropy=False)
    assert "Traceback" not in "".join(logs.values())


@scene(play)
async def test_primary_replicas_that_seem_down_are_asked_if_the_quorum_needs_them(c: Scene) -> None:
    primaries = await c.primaries("k")
    for primary in primaries[1:]:
        c.nodes[primaries[0]].gossip.suspect(primary)
    assert (await c.ask(primaries[0], "PUT", "/kv/b/k?pw=3&w=3", b"v")).status == 204
    for primary in primaries[1:]:
        c.nodes[primaries[0]].gossip.suspect(primary)
    assert (await c.ask(primaries[0], "GET", "/kv/b/k?pr=3")).values == [b"v"]


@scene(
    play,
    buckets={
        "strict": Bucket(w=3, pw=3),
        "loose": Bucket(w=1, r=1, read_repair="off"),
        "clock": Bucket(mode="lww"),
    },
)
async def test_a_bucket_has_its_own_quorums_and_read_repair(c: Scene) -> None:
    primaries = await c.primaries("k")
    await c.world.inject(Pause(tuple(primaries[1:])))
    assert (await c.ask(primaries[0], "PUT", "/kv/strict/k", b"v")).status == 503
    assert (await c.ask(primaries[0], "PUT", "/kv/loose/k", b"v")).status == 204
    assert (await c.ask(primaries[0], "PUT", "/kv/strict/k?pw=0&w=1", b"v")).status == 204
    await c.world.inject(Resume(tuple(primaries[1:])))
    for bucket in ("clock", "loose"):
        await c.ask("n1", "PUT", f"/kv/{bucket}/k", b"one")
        await c.ask("n2", "PUT", f"/kv/{bucket}/k", b"two")
    assert len((await c.ask("n3", "GET", "/kv/loose/k")).values) >= 2
    assert (await c.ask("n3", "GET", "/kv/clock/k")).values == [b"two"]


@scene(play)
async def test_a_hint_that_the_log_contains_twice_is_forgotten_after_its_delivery(c: Scene) -> None:
    hints = c.nodes["n1"].hints
    record = versions.encode(versions.put(versions.EMPTY, (), 7, 0, b"v"))
    for _ in range(2):
        hints.restore(hints._payload("n2", 99, Hint(b"b/k", record, 0)))
    hints.restore(pack_payload(HINT_DONE, (99).to_bytes(8, "big"), b"n2"))
    assert (hints.pending(), hints.holds(b"b/k")) == ([], False)


def test_a_bucket_with_a_quorum_above_n_is_an_invalid_configuration() -> None:
    config = Config(node="n1", peers=dict.fromkeys(NODES, "h:1"), buckets={"b": Bucket(w=4)})
    assert [*mistakes(config)] == ["`buckets.b.w` must be at most n, which is 3"]


@scene(play, siblings_max=3, siblings_warn=2)
async def test_a_fallback_node_also_refuses_too_many_siblings(c: Scene) -> None:
    primaries = await c.primaries("k")
    await c.world.inject(Kill(tuple(primaries)))
    await c.world.sleep(4 * SECOND)
    fallback = next(n for n in NODES if n not in primaries)
    for i in range(3):
        assert (await c.ask(fallback, "PUT", "/kv/b/k", b"%d" % i)).status == 204
    assert (await c.ask(fallback, "PUT", "/kv/b/k", b"more")).status == 409


@scene(play, gossip_interval_ms=60_000, suspect_after_ms=200_000)
async def test_a_write_avoids_a_primary_replica_that_has_just_died(c: Scene) -> None:
    primaries = await c.primaries("k")
    outsider = next(n for n in NODES if n not in primaries)
    await c.world.sleep(SECOND)
    await c.world.inject(Kill((primaries[0],)))
    await c.world.sleep(SECOND // 2)
    assert c.nodes[outsider].gossip.up(primaries[0])
    assert (await c.ask(outsider, "PUT", "/kv/b/k", b"v")).status == 204


@scene(play, gossip_interval_ms=50)
async def test_a_write_avoids_a_primary_replica_that_receives_nothing(c: Scene) -> None:
    primaries = await c.primaries("k")
    outsider = next(n for n in NODES if n not in primaries)
    await c.world.sleep(SECOND)
    await c.world.inject(Partition("custom", ((outsider, primaries[0]),)))
    statuses = [(await c.ask(outsider, "PUT", "/kv/b/k", b"%d" % i)).status for i in range(3)]
    # The first write may or may not have taken effect.
    assert statuses == [503, 204, 204]


@scene(play, sloppy=False, gossip_interval_ms=60_000)
async def test_a_strict_quorum_tries_primary_replicas_that_seem_down(c: Scene) -> None:
    primaries = await c.primaries("k")
    outsider = next(n for n in NODES if n not in primaries)
    for primary in primaries:
        c.nodes[outsider].gossip.suspect(primary)
    assert (await c.ask(outsider, "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.inject(Kill(tuple(primaries)))
    began_ns = c.world.now_ns()
    assert (await c.ask(outsider, "PUT", "/kv/b/k", b"v")).status == 503
    assert c.world.now_ns() - began_ns < SECOND * 11 // 10
