"""A small simulated cluster: quorums, hints, repair and responses to clients."""

import msgspec
import pytest
from cluster import SECOND, Cluster
from scenes import scene
from simulated import NODES, play

from sunder.nemeses import partition
from sunder.nemeses.fault import HealPartition, Kill, Partition, Pause, PowerLoss, Restart, Skew


@pytest.mark.parametrize("fault", [Pause, Kill])
@pytest.mark.parametrize("mode", ["siblings", "lww"])
def test_a_stored_key_is_never_reported_missing_while_its_primary_replicas_are_down(
    fault: type[Pause | Kill], mode: str
) -> None:
    async def scene(c: Cluster) -> None:
        primaries = await c.primaries("k")
        others = [node for node in NODES if node not in primaries]
        await c.ask(others[0], "PUT", "/kv/b/k", b"v")
        await c.world.inject(fault(tuple(primaries)))
        for node in others:
            assert (await c.ask(node, "GET", "/kv/b/k?timeout_ms=2000")).status == 503
        # The primary replicas are down, so only hints contain this value.
        await c.ask(others[0], "PUT", "/kv/b/k", b"w")
        for node in others:
            assert (await c.ask(node, "GET", "/kv/b/k")).body == b"w"

    play(scene, mode=mode)


@scene(play)
async def test_a_key_is_missing_only_if_r_primary_replicas_say_so(c: Cluster) -> None:
    primaries = await c.primaries("k")
    others = [node for node in NODES if node not in primaries]
    for down, status in zip(primaries, (404, 503, 503), strict=True):
        await c.world.inject(Pause((down,)))
        assert (await c.ask(others[0], "GET", "/kv/b/k?timeout_ms=2000")).status == status


@scene(play)
async def test_the_context_of_a_deleted_key_lets_the_next_write_replace_its_tombstone(c: Cluster) -> None:
    await c.ask("n1", "PUT", "/kv/b/k", b"v")
    assert (await c.ask("n1", "DELETE", "/kv/b/k")).status == 428
    read = await c.ask("n1", "GET", "/kv/b/k")
    assert (await c.ask("n1", "DELETE", "/kv/b/k", context=read.context)).status == 204
    gone = await c.ask("n2", "GET", "/kv/b/k")
    assert gone.status == 404
    await c.ask("n3", "PUT", "/kv/b/k", b"again", context=gone.context)
    assert (await c.ask("n4", "GET", "/kv/b/k")).values == [b"again"]


@scene(play)
async def test_a_write_for_a_dead_primary_replica_is_stored_as_a_hint_and_delivered(c: Cluster) -> None:
    dead, *alive = await c.primaries("k")
    await c.world.inject(Kill((dead,)))
    assert (await c.ask(alive[0], "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.sleep(2 * SECOND)
    fallbacks = [n for n in NODES if n not in (dead, *alive)]
    hints = [h for n in fallbacks for h in await c.hints(n)]
    assert [(h["target"], h["key"]) for h in hints] == [(dead, "b/k")]
    await c.world.inject(Restart((dead,)))
    await c.world.sleep(6 * SECOND)
    assert await c.held(dead, "k") == [b"v"]
    assert [h for n in NODES for h in await c.hints(n)] == []


@scene(play)
async def test_a_hint_survives_a_power_loss(c: Cluster) -> None:
    dead, *alive = await c.primaries("k")
    await c.world.inject(Kill((dead,)))
    await c.ask(alive[0], "PUT", "/kv/b/k", b"v")
    await c.world.sleep(2 * SECOND)
    fallbacks = tuple(n for n in NODES if n not in (dead, *alive))
    await c.world.inject(PowerLoss(fallbacks))
    await c.world.inject(Restart((*fallbacks, dead)))
    await c.world.sleep(8 * SECOND)
    assert await c.held(dead, "k") == [b"v"]


@scene(play)
async def test_without_fallback_nodes_the_coordinator_stores_a_hint_that_does_not_count(c: Cluster) -> None:
    first, second, third = await c.primaries("k")
    others = tuple(n for n in NODES if n not in (first, second, third))
    await c.world.inject(Kill((second, third, *others)))
    reply = await c.ask(first, "PUT", "/kv/b/k", b"v")
    assert reply.status == 503
    assert msgspec.json.decode(reply.body)["got"] == 1
    await c.world.sleep(2 * SECOND)
    assert sorted(h["target"] for h in await c.hints(first)) == sorted([second, third])


@scene(play)
async def test_a_fallback_node_uses_a_new_actor_id_for_every_write(c: Cluster) -> None:
    primaries = await c.primaries("k")
    fallbacks = [n for n in NODES if n not in primaries]
    await c.world.inject(Partition("custom", tuple(sorted(partition.both_ways(primaries, fallbacks)))))
    await c.world.sleep(4 * SECOND)
    for i in range(3):
        assert (await c.ask(fallbacks[0], "PUT", "/kv/b/k", b"%d" % i)).status == 204
    held = msgspec.json.decode((await c.ask(fallbacks[0], "GET", "/admin/replica/b/k")).body)
    # A fallback node forgets its counter for a key once it has delivered the hints. So each write has a new actor id, with counter 1.
    assert [counter for _, counter in held["clock"]] == [1, 1, 1]


@scene(play)
async def test_fallback_nodes_do_not_count_towards_pw(c: Cluster) -> None:
    primaries = await c.primaries("k")
    await c.world.inject(Pause((primaries[0], primaries[1])))
    assert (await c.ask(primaries[2], "PUT", "/kv/b/k?pw=2", b"v")).status == 503
    assert (await c.ask(primaries[2], "PUT", "/kv/b/k", b"w")).status == 204
    assert (await c.ask(primaries[2], "GET", "/kv/b/k?pr=2")).status == 503


@scene(play, mode="lww")
async def test_the_latest_timestamp_wins_in_an_lww_bucket_even_if_the_clock_is_wrong(c: Cluster) -> None:
    primaries = await c.primaries("k")
    await c.world.inject(Skew({primaries[0]: 60 * SECOND}))
    others = [n for n in NODES if n != primaries[0]]
    await c.world.inject(Partition("custom", tuple(sorted(partition.both_ways(primaries[:1], others)))))
    await c.ask(primaries[0], "PUT", "/kv/b/k?w=1", b"ahead")
    await c.ask(primaries[1], "PUT", "/kv/b/k?w=1", b"later")
    await c.world.inject(HealPartition())
    await c.world.sleep(8 * SECOND)
    assert (await c.ask(primaries[1], "GET", "/kv/b/k?r=3")).values == [b"ahead"]


@pytest.mark.parametrize(
    ("method", "path", "context", "status"),
    [
        ("PUT", "/kv/b/k", "garbage", 400),
        ("PUT", "/kv/b/k?w=9", "", 400),
        ("GET", "/kv/b/k?r=0", "", 400),
        ("GET", "/kv/b/k?r=%CC%B2", "", 400),
        ("GET", "/kv/b/k?timeout_ms=0", "", 400),
        ("GET", "/kv/b", "", 400),
        ("PATCH", "/kv/b/k", "", 405),
        ("PUT", "/ping", "", 405),
        ("GET", "/nowhere", "", 404),
        ("GET", "/admin/nothing", "", 404),
        ("GET", "/admin/replica", "", 400),
        ("GET", "/admin/replica/b/none", "", 404),
    ],
)
@scene(play)
async def test_a_bad_request_is_refused_with_a_reason_and_the_node_continues(
    c: Cluster, method: str, path: str, context: str, status: int
) -> None:
    reply = await c.ask("n1", method, path, context=context)
    assert reply.status == status
    assert msgspec.json.decode(reply.body)["error"]
    assert (await c.ask("n1", "GET", "/ping")).status == 200


@pytest.mark.parametrize(
    ("method", "path", "status", "message"),
    [
        ("PUT", "/kv/ca%2Frt/x", 400, "only keys may have slashes"),
        ("GET", f"/kv/b/{'k' * 1_025}", 400, "at most 1024 bytes"),
        ("POST", "/admin/join", 400, "the body is empty; send {"),
        ("GET", "/admin/join", 404, "GET /admin/join is not supported"),
    ],
)
@scene(play)
async def test_an_error_names_its_cause(
    c: Cluster, method: str, path: str, status: int, message: str
) -> None:
    reply = await c.ask("n1", method, path)
    assert reply.status == status
    assert message in msgspec.json.decode(reply.body)["error"]


@pytest.mark.parametrize(
    ("method", "query", "message"),
    [
        ("PUT", "r=2", "a PUT has no parameter 'r'; it has pw, returnbody"),
        ("GET", "r=1&ttl_seconds=1", "a GET has no parameter 'ttl_seconds'; "),
        ("PUT", "returnbody=yes", "returnbody must be true or false"),
    ],
)
@scene(play)
async def test_an_unknown_parameter_is_refused_and_nothing_is_written(
    c: Cluster, method: str, query: str, message: str
) -> None:
    reply = await c.ask("n1", method, f"/kv/b/k?{query}", b"x")
    assert reply.status == 400
    assert message in msgspec.json.decode(reply.body)["error"]
    assert (await c.ask("n1", "GET", "/kv/b/k?r=2&timeout_ms=500")).status == 404


@scene(play, mode="lww")
async def test_contexts_are_ignored_in_an_lww_bucket(c: Cluster) -> None:
    assert (await c.ask("n1", "PUT", "/kv/b/k", b"x", context="garbage")).status == 204
    assert (await c.ask("n2", "GET", "/kv/b/k")).body == b"x"


@scene(play, value_bytes_max=100, siblings_max=4, siblings_warn=3)
async def test_too_large_values_and_too_many_siblings_are_refused(c: Cluster) -> None:
    assert (await c.ask("n1", "PUT", "/kv/b/k", bytes(101))).status == 413
    primary = (await c.primaries("k"))[0]
    for i in range(4):
        assert (await c.ask(primary, "PUT", "/kv/b/k", b"%d" % i)).status == 204
    assert (await c.ask(primary, "PUT", "/kv/b/k", b"more")).status == 409
    read = await c.ask(primary, "GET", "/kv/b/k")
    assert len(read.values) == 4
    assert (await c.ask(primary, "PUT", "/kv/b/k", b"one", context=read.context)).status == 204
    assert (await c.ask(primary, "GET", "/kv/b/k")).values == [b"one"]


@scene(play, clock_entries_max=2)
async def test_clients_see_if_a_clock_has_lost_entries(c: Cluster) -> None:
    primary = (await c.primaries("k"))[0]
    context = ""
    for i in range(3):
        reply = await c.ask(primary, "PUT", "/kv/b/k?returnbody=true", b"%d" % i, context=context)
        context = reply.context
        await c.world.inject(Kill((primary,)))
        await c.world.inject(Restart((primary,)))
    reply = await c.ask(primary, "GET", "/kv/b/k")
    assert reply.headers.get("x-clock-truncated") == "true"
    assert reply.values == [b"2"]
