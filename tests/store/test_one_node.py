"""What the node n1 does with each message, in each state. The test plays its peers."""

from functools import partial
from itertools import product
from typing import Any

import pytest
from cluster import SECOND
from msgspec.structs import replace
from one_node import FIRST, MS, NEVER_MS, SIBLING, TOMBSTONE, VALUE, Peers, play
from scenes import scene

from sunder.store import expiry, ring, versions
from sunder.store import messages as m
from sunder.store.config import Bucket
from sunder.store.exchange import PAGE_BYTES, RateLimit
from sunder.store.hints import FULL_NS
from sunder.store.membership import NotNow
from sunder.store.merkle import HASH_VERSION
from sunder.store.node import Node
from sunder.store.timing import start_task
from sunder.store.transfer import Transfer

# Reads, writes and hints


@pytest.mark.parametrize(
    ("repair", "repairs", "waits"), [("blocking", 1, True), ("async", 1, False), ("off", 0, False)]
)
def test_only_a_blocking_read_waits_for_its_repair(repair: str, repairs: int, waits: bool) -> None:
    async def script(c: Peers) -> None:
        key, (second, third, *_) = c.find_key()
        await c.send(m.Write(1, key, VALUE, "", 0))
        client, asked = c.request("GET", key, "r=1&pr=2"), dict(await c.listen())
        assert [*asked] == [second, third]
        sent = await c.send(m.ReadDone(asked[second].id, b""), second)
        assert ([each.record for each in sent], client.done()) == ([VALUE] * repairs, not waits)
        assert await c.send(m.ReadDone(asked[third].id, b""), third) == sent, "a late answer is repaired too"
        for each, peer in product(sent, (second, third)):
            assert c.node.eras.outstanding(key)
            await c.send(m.WriteDone(each.id), peer)
        assert ((await client).values, len(c.node.calls)) == ([b"v"], 0)

    play(script, read_repair=repair, replica_timeout_ms=900)


@scene(play)
async def test_a_read_asks_the_fallback_nodes_after_the_replica_timeout(c: Peers) -> None:
    key, others = c.find_key()
    client = c.request("GET", key)
    assert [(*dict(await c.listen(ms)),) for ms in (240, 50, 700)] == [others[:2], others[2:], ()]
    assert not client.done() and not any(map(c.node.gossip.up, others))
    await c.listen()
    assert client.result().status == 503


@scene(play, request_timeout_ms=600)
async def test_a_write_tries_each_fallback_node_and_keeps_the_hint_at_its_deadline(c: Peers) -> None:
    key, (second, third, *fallbacks) = c.find_key()
    client, asked = c.request("PUT", key), dict(await c.listen())
    await c.send(m.WriteDone(asked[second].id), second)
    assert client.result().status == 204
    for fallback in fallbacks:
        assert [(dst, each.hint_for) for dst, each in await c.listen(230)] == [(fallback, third)]
        assert not c.node.hints.holds(key)
    await c.listen(100)
    assert (c.node.hints.depths(), len(c.node.calls)) == ({third: 1}, 0)
    assert [*filter(c.node.gossip.up, (second, third, *fallbacks))] == [second]


@scene(play)
async def test_a_repeated_confirmation_counts_once(c: Peers) -> None:
    key, (second, *_) = c.find_key()
    client, asked = c.request("PUT", key, "pw=3"), dict(await c.listen())
    for _ in range(2):
        await c.send(m.WriteDone(asked[second].id), second)
    assert (await client).status == 503


@pytest.mark.parametrize(("place", "target"), [(0, ""), (4, "n3")])
@scene(play)
async def test_no_answer_shows_a_record_before_it_is_durable(c: Peers, place: int, target: str) -> None:
    key, _ = c.find_key(place)
    for each in (
        m.Write(1, key, TOMBSTONE, target, 0),
        m.Write(2, key, TOMBSTONE, target, 0),
        m.Write(3, key, VALUE, target, 0),
        m.Read(4, key, 0),
        m.Roots(5, 0, (), b""),
    ):
        c.node.handle_frame("n2", m.encode(each))
    assert not c.valve("n1").kept
    answers = {each.id: each for dst, each in await c.listen() if dst == "n2"}
    assert (len(answers), answers[4].record) == (5, TOMBSTONE)


@pytest.mark.parametrize(("place", "target"), [(0, ""), (4, "n3")])
@scene(play)
async def test_a_read_waits_at_every_moment_of_the_sync(c: Peers, place: int, target: str) -> None:
    key, _ = c.find_key(place)
    await c.listen()
    c.node.handle_frame("n2", m.encode(m.Write(1, key, VALUE, target, 0)))
    moments = 0
    while c.node.log.settled:
        c.node.handle_frame("n2", m.encode(m.Read(2, key, 0)))
        assert not c.valve("n1").kept
        await c.world.sleep(MS // 20)
        moments += 1
    assert moments > 1


@scene(play)
async def test_a_hint_stays_until_its_target_confirms_it(c: Peers) -> None:
    key, _ = c.find_key(4)
    await c.send(m.Write(1, key, VALUE, "n3", 0))
    await c.restart()
    await c.send(m.Write(2, key, TOMBSTONE, "n3", 0))
    await c.listen(2_000)
    assert await c.listen(9_000) == [], "n3 seems down"
    sent = {each.record: each.id for each in await c.send(m.Ping(1), "n3") if isinstance(each, m.Write)}
    assert sent.keys() == {VALUE, TOMBSTONE}
    await c.send(m.WriteDone(sent[TOMBSTONE], full=True), "n3")
    await c.listen(FULL_NS // MS - 1_000)
    assert c.node.hints.holds(key) and c.node.hints.full(key)
    await c.listen(3_000)
    assert not c.node.hints.full(key)
    await c.restart()
    assert c.node.hints.pending() == [("n3", key, VALUE)]


@pytest.mark.parametrize("delivered", ["n2", "n3", "n4"])
@scene(play)
async def test_no_hint_replaces_another_after_a_restart(c: Peers, delivered: str) -> None:
    key, _ = c.find_key(4)
    for target in ("n2", "n3", "n4"):
        await c.send(m.Write(1, key, VALUE, target, 0), "n5")
    await c.listen(11_000)
    [sent] = (each for each in await c.send(m.Ping(1), delivered) if isinstance(each, m.Write))
    await c.send(m.WriteDone(sent.id), delivered)
    await c.listen(3_000)
    await c.restart()
    kept = c.node.hints.pending()
    for target, _, _ in kept:
        await c.send(m.Write(2, key, SIBLING, target, 0), "n5")
    assert sorted(c.node.hints.pending()) == sorted([*kept, *((each, key, SIBLING) for each, _, _ in kept)])
    assert len(kept) == 2


@pytest.mark.parametrize("is_moving", [False, True])
@pytest.mark.parametrize(("query", "status"), [("w=2", 204), ("pw=2", 503)])
@scene(play)
async def test_a_hint_counts_towards_w_but_never_towards_pw(
    c: Peers, is_moving: bool, query: str, status: int
) -> None:
    key, (_, third, *_) = c.find_key()
    if is_moving:
        c.node.membership.begin(c.node.membership.propose("leave", third))
        await c.listen()
    assert bool(c.node.coordinator.place(key).groups) == is_moving
    client = c.request("PUT", key, query)
    while not client.done():
        for dst, each in await c.listen():
            if isinstance(each, m.Write) and each.hint_for:
                c.node.handle_frame(dst, m.encode(m.WriteDone(each.id)))
    assert client.result().status == status


@scene(play, suspect_after_ms=1_000)
async def test_only_a_newer_heartbeat_keeps_a_silent_peer_up(c: Peers) -> None:
    for beat, is_up in [((1, 5), True), ((1, 5), False), ((0, 9), False), ((2, 0), True)]:
        assert await c.send(m.Gossip({"n3": beat}, answer=False)) == []
        await c.listen(940)
        assert c.node.gossip.up("n3") is is_up
        await c.listen(20)
        assert not c.node.gossip.up("n3")
    for remembered, own in [((1, 0), (1, 0)), ((7, 3), (8, 0)), ((2**53 - 1, 0), (8, 0))]:
        assert await c.send(m.Gossip({"n1": remembered, "n9": (1, 1)}, answer=True)) == [
            m.Gossip({"n1": own, "n3": (2, 0)}, answer=False)
        ]
    assert await c.send(m.Ping(1), "n9") == []


@scene(play, siblings_bytes_max=1, w=1)
async def test_a_request_may_reach_the_limit_of_each_parameter(c: Peers) -> None:
    key, _ = c.find_key()
    for query in (
        "w=0",
        "w=4",
        "pw=4",
        "w=-1",
        "r=1",
        "timeout_ms=0",
        "timeout_ms=600001",
        "ttl_seconds=100000001",
        "returnbody=1",
    ):
        assert (await c.request("PUT", key, query)).status == 400, query
    for path in (b"b/", b"/k", b"a%2fb/k", b"b/".ljust(1_025, b"k")):
        assert (await c.request("GET", path)).status == 400, path
    assert (await c.request("GET", b"b/".ljust(1_024, b"k"), "timeout_ms=1")).status == 503
    queries = "pw=0&&timeout_ms=600000&returnbody=false", "ttl_seconds=100000000&returnbody=true", ""
    assert [(await c.request("PUT", key, each)).status for each in queries] == [204, 300, 409]


@scene(play, r=1, w=1)
async def test_a_tombstone_beside_a_value_is_shown_as_a_sibling(c: Peers) -> None:
    key, _ = c.find_key()
    expired = versions.encode(versions.put(versions.EMPTY, (), 3, 0, b"old", ttl_ns=1))
    for record, status, body in [
        (expired, 404, b'"expired"'),
        (TOMBSTONE, 404, b"deleted"),
        (SIBLING, 300, b'[null,"dw=="]'),
    ]:
        await c.send(m.Write(1, key, record, "", 0))
        reply = await c.request("GET", key)
        assert reply.status == status and body in reply.body
    assert (await c.ask("n1", "GET", "/admin/replica/other")).body == b"{}"
    assert (
        await c.ask("n1", "DELETE", f"/kv/{key.decode()}?returnbody=true", context=reply.context)
    ).status == 204


@scene(play)
async def test_a_read_repairs_each_fallback_node_with_a_hint_for_another_missing_replica(c: Peers) -> None:
    key, others = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    c.request("GET", key, "r=3")
    asked = dict(await c.listen(300))
    for each in others[2:]:
        c.node.handle_frame(each, m.encode(m.ReadDone(asked[each].id, b"")))
    assert [(dst, each.hint_for) for dst, each in await c.listen()] == [
        *zip(others[2:], others[:2], strict=True)
    ]


# Eras, tombstones and expiry


@pytest.mark.parametrize("era", [1, 2, 3])
@scene(play)
async def test_a_node_in_era_two_follows_the_table_of_eras(c: Peers, era: int) -> None:
    key, _ = c.find_key()
    span, entries = c.node.ring.range_of(key), ((key, TOMBSTONE),)
    await c.send(m.Read(1, key, 2))
    await c.restart()
    assert await c.send(m.Write(1, key, VALUE, "", era)) == [
        m.Refused(1, key, VALUE, "", 2) if era < 2 else m.WriteDone(1)
    ]
    assert await c.send(m.Repair(1, entries, era)) == [m.RepairDone(1, 2 if era < 2 else 0)]
    assert c.node.replica.load(key) == (b"" if era < 2 else TOMBSTONE)
    await c.send(m.Repair(1, entries, 2))
    await c.send(m.Reap(span, era, entries))
    assert c.node.replica.load(key) == (TOMBSTONE if era > 2 else b"")
    assert await c.send(m.ReapAsk(1, span, era, entries, 0)) == [
        m.ReapAnswer(1, max(2, era), (0,) if era > 2 else ())
    ]
    assert await c.send(m.ReapAsk(1, 32, era, entries, 0)) == await c.send(m.Reap(32, era, entries)) == []


@pytest.mark.parametrize("reason", ["value", "hint", "request", "other ring", "change"])
@scene(play)
async def test_a_node_objects_to_a_removal_while_an_older_value_may_return(c: Peers, reason: str) -> None:
    key, _ = c.find_key()
    span, entries = c.node.ring.range_of(key), ((key, TOMBSTONE),)
    if reason in ("value", "hint"):
        await c.send(m.Write(1, key, VALUE, "n3" if reason == "hint" else "", 0))
        await c.send(m.Reap(span, 0, entries))
    elif reason == "request":
        c.request("GET", key)
    elif reason == "change":
        c.node.membership.begin(c.node.membership.propose("leave", "n5"))
    await c.listen()
    version = 7 if reason == "other ring" else c.node.ring.version
    assert await c.send(m.ReapAsk(1, span, 1, entries, version)) == [m.ReapAnswer(1, 0, ())]


@pytest.mark.parametrize("place", range(4))
@scene(play, reap_after_ms=1_000, reap_interval_ms=100)
async def test_the_primary_replicas_propose_a_removal_one_after_another(c: Peers, place: int) -> None:
    key, _ = c.find_key(place)
    record = versions.put(
        versions.decode(TOMBSTONE), (), 1, c.node.runtime.clock.wall_ns(), b"", deleted=True
    )
    await c.send(m.Write(1, key, versions.encode(record), "", 0))
    assert await c.listen(1_000 * place + 900) == []
    assert len(await c.listen(300)) == (4 if place < 3 else 0)


@pytest.mark.parametrize(("last", "era"), [((1, (0,)), 1), ((5, ()), 5), (None, 1)])
@scene(play, reap_after_ms=1, reap_interval_ms=4_000, request_timeout_ms=1_500)
async def test_a_removal_needs_the_consent_of_all_nodes(c: Peers, last: Any, era: int) -> None:
    key, others = c.find_key()
    await c.send(m.Write(1, key, TOMBSTONE, "", 0))
    asked, consent = dict(await c.listen(4_500)), (1, (0,))
    for peer, answer in zip(others, (consent, consent, consent, last), strict=True):
        if answer:
            await c.send(m.ReapAnswer(asked[peer].id, *answer), peer)
    await c.listen(1_500)
    assert bool(c.node.replica.load(key)) is bool(c.node.reaper.stalled_ns()) is (last != consent)
    assert max(c.node.eras.floors) == era


@pytest.mark.parametrize("mode", ["siblings", "lww"])
def test_the_first_primary_replica_that_is_up_buries_an_expired_value(mode: str) -> None:
    async def script(c: Peers) -> None:
        key, (first, *_) = c.find_key(1)
        await c.request("PUT", key, "w=1&ttl_seconds=2")
        for status in (200, 404):
            await c.listen(1_500)
            assert (await c.request("GET", key, "r=1")).status == status
        assert not expiry.is_responsible(c.node.coordinator, key)
        [value] = c.node.replica.record(key).versions
        c.node.gossip.suspect(first)
        await c.listen(200)
        [buried] = c.node.replica.record(key).versions
        assert (value.deleted, buried.deleted, buried.wall_ns == value.wall_ns) == (
            False,
            True,
            mode == "lww",
        )

    play(script, mode=mode, reap_interval_ms=100, replica_timeout_ms=NEVER_MS, request_timeout_ms=NEVER_MS)


# Anti-entropy


@scene(play)
async def test_an_exchange_refuses_what_it_cannot_compare(c: Peers) -> None:
    key, _ = c.find_key()
    await c.send(m.Write(1, key, VALUE, "", 0))
    span, version = c.node.ring.range_of(key), c.node.exchange.version
    tree = c.node.replica.ranges[span].ensure_tree()
    for question, answer in [
        (
            m.Roots(1, version, (99, span), bytes(8) + tree.root.to_bytes(8, "big")),
            m.RootsDone(1, version, busy=(99,)),
        ),
        (m.Roots(1, version, (span,), bytes(8)), m.RootsDone(1, version, ((span, tree.depth, 1),))),
        (m.Roots(1, version + 1, (span,), bytes(8)), m.RootsDone(1, version)),
        (m.Roots(1, version, (span,), bytes(9)), m.RootsDone(1, version)),
        (m.Compare(1, span, 0, 0, 0, (0,), bytes(3)), m.CompareDone(1, (0,))),
        (m.Compare(1, span, 0, 0, 8, (0,), tree.root.to_bytes(8, "little")[1:4]), m.CompareDone(1, ())),
        (m.Compare(1, span, tree.depth, 0, 0, (), b""), m.CompareDone(1, ())),
        (m.Compare(1, span, tree.depth, 1, 0, (), b""), m.CompareDone(1, None)),
        (m.Compare(1, span, 0, 0, 0, (1,), bytes(3)), m.CompareDone(1, None)),
        (m.Compare(1, 99, 0, 0, 0, (), b""), m.CompareDone(1, None)),
        (m.Entries(1, 99, 0, 0, (), (), b"", 0), m.EntriesDone(1, (), (), -1)),
        (m.Entries(1, span, 0, 0, (0,), (1,), bytes(4), 3), m.EntriesDone(1, (0,), ((key, VALUE),), 0, 3)),
        (m.More(2, 1), m.EntriesDone(2, (), (), -1)),
    ]:
        assert await c.send(question) == [answer], question


@scene(play)
async def test_large_records_come_in_pages_and_at_a_limited_rate(c: Peers) -> None:
    keys = [key for n in range(999) if c.node.ring.range_of(key := b"b/%d" % n) == 0][:4]
    for key, share in zip(keys, (0.4, 0.4, 0.4, 2), strict=True):
        await c.send(
            m.Write(
                1, key, versions.encode(versions.put(FIRST, (), 1, 0, bytes(int(share * PAGE_BYTES)))), "", 0
            )
        )
    answers = [
        await c.send(each) for each in (m.Entries(1, 0, 0, 0, (0,), (0,), b"", 0), m.More(2, 1), m.More(3, 1))
    ]
    assert [([*dict(each.items)], each.left) for [each] in answers] == [
        (keys[:2], 2),
        (keys[2:3], 1),
        (keys[3:], 0),
    ]
    limit = RateLimit(c.node.runtime, 100)
    await c.listen(9_000)
    await limit.take(300)
    assert limit.wait_ns() == 2 * SECOND, "an idle time saves up the bytes of one second"


NO_KEYS, ONE_KEY = (m.RootsDone(0, HASH_VERSION, ((0, 0, keys),)) for keys in (0, 1))
DIFFERS = m.CompareDone(0, (0,))


@pytest.mark.parametrize(
    ("answers", "is_complete"),
    [
        ([], False),
        ([m.RootsDone(0, HASH_VERSION)], True),
        ([m.RootsDone(0, HASH_VERSION + 1)], False),
        ([m.RootsDone(0, HASH_VERSION, busy=(0,))], False),
        ([NO_KEYS, m.RepairDone(0)], True),
        ([NO_KEYS, m.RepairDone(0, 5)], False),
        ([ONE_KEY, m.CompareDone(0, ())], True),
        ([ONE_KEY, m.CompareDone(0, None)], False),
        ([ONE_KEY, DIFFERS, m.EntriesDone(0, (), (), -1)], False),
        (
            [ONE_KEY, DIFFERS, m.EntriesDone(0, (0,), (), 1), m.EntriesDone(0, (), (), 0), m.RepairDone(0)],
            True,
        ),
        ([ONE_KEY, DIFFERS, m.EntriesDone(0, (0,), (), 0), m.RepairDone(0, 5)], False),
        ([ONE_KEY, DIFFERS, m.EntriesDone(0, (0,), ((b"b/k", TOMBSTONE),), 0, 2)], True),
        ([ONE_KEY, DIFFERS, m.EntriesDone(0, (0,), ((b"b/k", TOMBSTONE),), 0, 1)], False),
        ([ONE_KEY, DIFFERS, m.EntriesDone(0, (0,), ((b"b/k", SIBLING),), 0, 2), m.RepairDone(0)], True),
    ],
)
@scene(play, token_ranges=1)
async def test_an_exchange_counts_from_its_beginning_if_both_sides_have_stored_everything(
    c: Peers, answers: list[m.Message], is_complete: bool
) -> None:
    await c.send(m.Write(1, b"b/k", VALUE, "", 0))
    await c.send(m.Read(2, b"b/k", 2))
    began_ns = c.node.runtime.clock.mono_ns()
    done = start_task(c.node.runtime, c.node.anti_entropy.exchange, "n2", [0], name="exchange")
    for answer in answers:
        [(_, question)] = await c.listen(200)
        c.node.handle_frame("n2", m.encode(replace(answer, id=question.id)))
    assert len(await c.listen(4_000)) == (0 if answers else 1)
    assert done.result() is is_complete
    assert c.node.anti_entropy.exchanged_ns == ({(0, "n2"): began_ns} if is_complete else {})
    assert c.node.eras.floors == [5 if m.RepairDone(0, 5) in answers else 2]


# Membership and the log


@pytest.mark.parametrize(("w", "silent"), [*product((1, 2, 3), range(3))])
def test_a_range_is_fetched_from_a_holder_of_each_write_and_handed_over_to_all(w: int, silent: int) -> None:
    async def script(c: Peers) -> None:
        async def exchange(peer: str, ranges: Any) -> bool:
            return peer not in c.node.ring.order(ranges[0])[:silent]

        key, _ = c.find_key(4)
        await c.send(m.Write(1, key, VALUE, "", 0))
        c.node.anti_entropy.exchange = exchange
        transfer = Transfer(c.node)
        for is_ahead in (True, False):
            transfer.ahead = is_ahead
            assert (
                bool(await transfer.hand_over()) is bool(c.node.replica.load(key)) is (is_ahead or silent > 0)
            )
        c.node.membership.begin(c.node.membership.propose("leave", "n5"))
        assert bool(await transfer.fetch()) is (silent >= w)

    play(script, w=3, buckets={"own": Bucket(w=w), "usual": Bucket()})


@scene(play)
async def test_a_node_serves_the_previous_ring_and_newer_ones_but_no_replaced_node(c: Peers) -> None:
    key, _ = c.find_key()

    async def is_served(src: str, version: int) -> bool:
        answers = await c.send(m.Read(1, key, 0, version), src) + await c.send(
            m.Write(1, key, VALUE, "", 0, version), src
        )
        return {0: False, 2: True}[sum(isinstance(each, m.Answer) for each in answers)]

    await c.send(m.RingState(ring.encode(joint := c.node.membership.propose("replace", "n6", dead="n5"))))
    previous = c.node.ring.version
    assert [await is_served(each, 0) for each in ("n2", "n5")] == [True, False]
    await c.send(m.RingState(ring.encode(ring.advance_state(joint))))
    await c.restart()
    assert [await is_served("n2", each) for each in (0, previous, c.node.ring.version + 1)] == [
        False,
        True,
        True,
    ]
    assert [m.RepairDone(1) in await c.send(m.Repair(1, (), 0), each) for each in ("n2", "n5")] == [
        True,
        False,
    ]


@pytest.mark.parametrize("change", [("leave", "n1"), ("replace", "n6", "", "n1")])
@scene(play)
async def test_a_node_that_goes_takes_no_more_hints(c: Peers, change: tuple[str, ...]) -> None:
    key, _ = c.find_key()
    await c.send(m.Write(1, key, VALUE, "n3", 0))
    await c.send(m.RingState(ring.encode(c.nodes["n2"].membership.propose(*change))))
    assert m.WriteDone(2) not in await c.send(m.Write(2, key, VALUE, "n3", 0))
    is_member = change[0] == "leave"
    assert (m.WriteDone(3) in await c.send(m.Write(3, key, VALUE, "", 0))) is is_member
    await c.restart()
    assert any(isinstance(each, m.Write) for _, each in await c.listen()) is is_member


@scene(play)
async def test_after_a_change_a_misplaced_write_becomes_hints_and_a_stale_hint_finds_new_targets(
    c: Peers,
) -> None:
    (own, _), (other, _) = c.find_key(), c.find_key(4)
    await c.send(m.Write(1, own, VALUE, "n5", 0))
    await c.send(m.RingState(ring.encode(c.node.membership.propose("replace", "n6", dead="n5"))))
    assert m.WriteDone(2) in await c.send(m.Write(2, other, VALUE, "", 0, c.node.ring.version))
    await c.listen(5_000)
    assert [*c.node.replica.items()] == [(own, VALUE)]
    holders = {
        (node, key, VALUE)
        for key in (own, other)
        for node in c.node.coordinator.place(key).holders
        if node not in ("n1", "n5")
    }
    assert {*c.node.hints.pending()} == holders


@scene(play)
async def test_a_new_node_needs_an_address_of_its_own(c: Peers) -> None:
    config = replace(c.node.config, peers={"n1": "h:2", "n2": "h:3"}, members=("n1",))
    join = partial(Node(config, c.node.runtime).membership.propose, "join", "n2")
    assert [join(each).members["n2"] for each in ("", "h:1", "h:65535")] == ["h:3", "h:1", "h:65535"]
    for address in ("h:2", "h:0", "h:65536", ":1", "h:x", "h:²"):
        with pytest.raises(NotNow, match="address"):
            join(address)


@scene(play)
async def test_a_merged_log_keeps_all_that_a_node_must_remember(c: Peers) -> None:
    def remember(node: Node) -> object:
        return (
            [*node.replica.items()],
            node.hints.pending(),
            node.eras.floors,
            node.ring.state,
            node.ring.previous,
        )

    key, _ = c.find_key()
    joint = c.node.membership.propose("leave", "n5")
    rings = (m.RingState(ring.encode(each)) for each in (joint, ring.advance_state(joint)))
    for each in (m.Write(1, key, VALUE, "", 0), m.Write(2, key, VALUE, "n3", 0), m.Read(3, key, 4), *rings):
        await c.send(each)
    before = remember(c.node)
    c.node.runtime.spawn(c.node.compaction.merge(), name="merge")
    await c.listen(500)
    await c.restart()
    assert (remember(c.node), c.node.epochs.generation) == (before, 2)
