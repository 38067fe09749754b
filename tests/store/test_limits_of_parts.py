"""The pure parts of the store, on all small inputs and on both sides of each limit."""

from collections.abc import Callable
from itertools import chain, pairwise, product
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from sunder.store import exchange, frames, messages, validation, versions
from sunder.store.__main__ import mistakes
from sunder.store.api import HEAD_BYTES_MAX, KEY_BYTES_MAX, BadRequest, RequestParser
from sunder.store.config import Bucket, Config
from sunder.store.coordinator import Policy, Quorum, policy_of
from sunder.store.membership import first_members
from sunder.store.pages import pages
from sunder.store.runtime import BadMessage
from sunder.store.terms import terms_of
from sunder.store.timing import vary_interval
from sunder.store.versions import EMPTY, BadContext, BadRecord, Record, Version

CONFIG = Config(node="a", peers={"a": "h:1", "b": "h:2", "c": "h:3"})
ONE = versions.put(EMPTY, (), 1, 0, b"one")


def accepts(function: Callable[..., object], *arguments: Any) -> bool:
    try:
        function(*arguments)
    except BadContext, BadMessage, BadRecord, BadRequest, ValueError:
        return False
    return True


def test_each_page_is_as_full_as_its_limits_allow() -> None:
    for sizes, count_max in product(product(range(5), repeat=4), (2, 9)):
        found = [*pages(sizes, int, 3, count_max)]
        assert (*chain(*found),) == sizes
        assert all(len(page) == 1 or (sum(page) <= 3 and 0 < len(page) <= count_max) for page in found)
        assert all(sum(page) + later[0] > 3 or len(page) == count_max for page, later in pairwise(found))
    assert not [*pages([], int, 3)]


def test_an_interval_varies_by_an_eighth() -> None:
    assert {vary_interval(80, random) for random in range(99)} == {*range(70, 91)}


def test_the_short_encodings_of_an_exchange_keep_their_numbers() -> None:
    for mask in range(1, 32):
        numbers = [n for n in range(5) if mask >> n & 1]
        assert exchange.numbers(exchange.gaps(numbers), numbers[-1] + 1) == numbers
        assert not accepts(exchange.numbers, exchange.gaps(numbers), numbers[-1])
        assert exchange.descendants(numbers, 2) == [n for n in range(20) if n // 4 in numbers]
    assert exchange.part(0x04030201, 8, 2) == b"\x02\x03"
    assert [size for size in range(9) if accepts(exchange.pieces, bytes(size), 2, 3)] == [6]


def test_a_value_is_gone_from_the_moment_at_which_it_expires() -> None:
    kinds: dict[str, Any] = {
        "lasting": {},
        "deleted": {"deleted": True},
        "expired": {"ttl_ns": 3},
        "alive": {"ttl_ns": 4},
    }
    for names in product(kinds, repeat=2):
        record = EMPTY
        for name in names:
            record = versions.put(record, (), 1, 7, name.encode(), **kinds[name])
            [last] = versions.put_lww(EMPTY, 1, 1, 7, b"", **kinds[name]).versions
            assert last.is_gone(10) is record.versions[-1].is_gone(10) is (name in ("deleted", "expired"))
        if "expired" not in names:
            assert versions.due(record, 10) == (
                versions.BURIED if {*names} == {"deleted"} else versions.NOTHING
            )
            continue
        assert versions.due(record, 10) == versions.EXPIRED
        after, left = versions.expire(record, 1, 10), [each.encode() for each in names if each != "expired"]
        assert [each.body for each in after.versions] == (
            left if {*names} & {"lasting", "alive"} else [*left, b""]
        )
        assert versions.sync(record, after) == after and versions.counters(after.clock) == {1: 3}


def test_the_last_write_wins_by_its_time_its_dot_and_then_as_a_tombstone() -> None:
    ordered = [
        Record((), (Version(actor, n, ns, b"", end),))
        for ns, actor, n, end in product((1, 2), (1, 2), (1, 2), (False, True))
    ]
    for a, b in product(ordered, repeat=2):
        assert versions.sync_lww(a, b) == max(a, b, key=ordered.index)
    assert [*map(versions.expire_lww, ordered[::2])] == ordered[1::2]
    assert [versions.put_lww(ordered[-1], 1, 1, ns, b"").versions[0].wall_ns for ns in (1, 2, 4)] == [3, 3, 4]


def test_a_record_never_forgets_that_a_clock_was_cut() -> None:
    records = ONE, versions.put(ONE, (), 1, 0, b"newer"), versions.put(EMPTY, (), 2, 0, b"concurrent")
    for a, b in product(
        [replace(each, truncated=cut) for each in records for cut in (False, True)], repeat=2
    ):
        assert versions.sync(a, b) == versions.sync(b, a)
        assert versions.sync(a, b).truncated is (a.truncated or b.truncated)
        assert versions.put(a, (), 1, 0, b"").truncated is versions.expire(a, 1, 0).truncated is a.truncated


def test_a_clock_loses_its_oldest_entries_without_a_value() -> None:
    clock = (1, 1, 0), (2, 1, 9), (3, 5, 4)
    assert [[*versions.counters(versions.truncate(clock, ONE.versions, most))] for most in range(5)] == [
        [1],
        [1],
        [1, 2],
        [1, 2, 3],
        [1, 2, 3],
    ]


def test_only_sorted_clocks_and_dots_are_valid() -> None:
    for a, b, counter in product((1, 2), (1, 2), (0, 1)):
        clock = (a, 1, 0), (b, counter, 0)
        assert accepts(versions.decode_context, versions.encode_context(clock, b"k").decode(), b"k") is (
            a < b and counter > 0
        )
        for record in (Record(clock), Record((), (Version(1, a, 0, b""), Version(1, b, 0, bytes(5_000))))):
            assert accepts(versions.check, versions.encode(record)) is (a < b)
    assert not accepts(versions.check, b"\x90"), "it leaves out the defaults"


def test_a_record_is_full_at_either_limit() -> None:
    size = len(two := versions.encode(versions.put(ONE, (), 1, 0, b"two")))
    limits = (3, size), (2, size), (3, size - 1)
    assert [
        versions.full(two, replace(CONFIG, siblings_max=n, siblings_bytes_max=most)) for n, most in limits
    ] == [False, True, True]


def test_every_message_with_records_is_checked() -> None:
    good, longest = versions.encode(ONE), b"b/".ljust(KEY_BYTES_MAX, b"\xff")

    def is_valid(message: messages.Message) -> bool:
        return accepts(validation.decode, messages.encode(message), ["a"])

    for key, record in product((longest, longest + b"k", b"b", b"b/", b"/k", b"\xff/k"), (good, b"bad")):
        items = (b"b/k", good), (key, record)
        for message in (
            messages.Write(1, key, record, "", 0),
            messages.Refused(1, key, record, "a", 0),
            messages.Repair(1, items, 0),
            messages.EntriesDone(1, (), items, 0),
            messages.ReapAsk(1, 0, 0, items, 0),
            messages.Reap(0, 0, items),
        ):
            assert is_valid(message) is ((key, record) == (longest, good)), message
    assert [is_valid(messages.ReadDone(1, each)) for each in (good, b"", b"bad")] == [True, True, False]
    assert not is_valid(messages.Write(1, b"b/k", good, "stranger", 0))
    requests = ("PUT", "/kv/b/k"), ("GET", "/kv/b/k"), ("POST", "/admin/leave")
    assert [is_valid(messages.Forward(1, messages.Request(*each, {}, {}, b""))) for each in requests] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize("excess", [0, 1])
def test_a_request_may_reach_each_limit_but_not_exceed_it(excess: int) -> None:
    size = 5 + excess
    for request in (
        b"PUT / HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % size,
        b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * size,
        b"GET %b HTTP/1.1\r\na: b\r\n\r\n" % (b"/" * (HEAD_BYTES_MAX - 6 + excess)),
        b"GET / HTTP/1.1\r\na: ".ljust(HEAD_BYTES_MAX + excess, b"b"),
    ):
        assert accepts(RequestParser(5).feed, request) is (not excess), request[:50]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"r": 3, "w": 3, "pr": 3, "pw": 3, "http_port": 0, "peer_port": 0}, ""),
        *(({name: 4}, f"`{name}` must be at most n") for name in ("r", "w", "pr", "pw")),
        ({"http_port": 8001}, "must differ"),
        ({"client_token": "c"}, "needs an `admin_token`"),
        (
            {
                "client_token": "c",
                "admin_token": "a",
                "tls_certificate": "c",
                "tls_key": "k",
                "tls_authority": "a",
            },
            "",
        ),
        ({"tls_certificate": "c", "tls_key": "k"}, "not set: `tls_authority`"),
        ({"members": ("a", "b", "d")}, "'d', which has no address"),
        ({"members": ("a", "b")}, "only 2 nodes"),
        ({"join": True, "peers": {"a": "h:1", "b": "h:2"}}, ""),
        ({"join": True, "peers": {"a": "h:1"}}, "at least one member"),
        ({"join": True, "members": ("a", "b")}, "must not contain this node"),
    ],
)
def test_each_mistake_in_a_configuration_is_named_once(changes: dict[str, Any], said: str) -> None:
    assert [said in each for each in mistakes(replace(CONFIG, **changes))] == ([True] if said else [])


def test_a_bucket_replaces_only_its_own_settings_even_with_zero() -> None:
    config = replace(CONFIG, r=1, pr=2, w=3, pw=3, ttl_seconds=5, request_timeout_ms=1)
    assert policy_of(config, Bucket(pw=0, mode="lww")) == Policy(
        True, Quorum(1, 2, 10**6), Quorum(3, 0, 10**6), "blocking", 5
    )


def test_nodes_must_agree_on_the_first_members_only_until_the_ring_changes() -> None:
    own, fewer = terms_of(CONFIG), replace(CONFIG, members=("b", "c"))
    for name, value in {"token_ranges": 8, "n": 2, "mode": "lww", "members": fewer.members}.items():
        assert f"`{name}`" in own.difference(terms_of(replace(CONFIG, **{name: value})))
    for other in (
        terms_of(fewer, 1),
        terms_of(replace(fewer, join=True)),
        terms_of(replace(CONFIG, members=("c", "b", "a"))),
    ):
        assert own.difference(other) == other.difference(own) == ""
    assert first_members(replace(CONFIG, join=True)) == ("b", "c")


def test_a_damaged_byte_costs_exactly_its_frame_however_the_file_is_sliced() -> None:
    content = frames.encode_frames([b"a", frames.MAGIC, b"c"], frames.seed_of("log"), 0)
    whole = [frames.Part(0, 11, b"a"), frames.Part(11, 23, frames.MAGIC), frames.Part(23, 34, b"c")]

    def read(stored: bytes, step: int) -> list[frames.Part]:
        disk: Any = SimpleNamespace(read=lambda _, offset, size: stored[offset : offset + size])
        reader = frames.Reader(disk, "log", len(content))
        found = [reader.slice(step) for _ in range(len(content) + 2)]
        assert found[-1] is None
        return [*chain(*filter(None, found))]

    for at, step in product(range(len(content)), (1, 2, 5, 12, 99)):
        flipped = content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]
        assert read(flipped, step) == [
            replace(p, payload=None) if p.offset <= at < p.end else p for p in whole
        ]
        assert read(content[:at], step) == [
            p if p.end <= at else frames.Part(p.offset, at, None) for p in whole if p.offset < at
        ]
