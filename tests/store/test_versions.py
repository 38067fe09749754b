"""Properties of merges, and the problems that dotted version vectors solve."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sunder.store import versions
from sunder.store.versions import (
    EMPTY,
    EXPIRED,
    BadContext,
    Entry,
    Record,
    due,
    expire,
    expire_lww,
    put,
    put_lww,
    sync,
    sync_lww,
)

ACTORS = 3
SECOND_NS = 1_000_000_000


@st.composite
def replicas(draw: st.DrawFn) -> list[Record]:
    """Returns three replicas of a key after random operations: writes with old contexts, expiries and exchanges."""
    held: list[Record] = [EMPTY] * ACTORS
    contexts: list[tuple[Entry, ...]] = [()]
    for number in range(draw(st.integers(0, 12))):
        at = draw(st.integers(0, ACTORS - 1))
        if draw(st.booleans()):
            context = draw(st.sampled_from(contexts))
            kind: dict[str, Any] = draw(
                st.sampled_from([{}, {"deleted": True}, {"ttl_ns": draw(st.integers(1, 4))}])
            )
            held[at] = put(held[at], context, at + 1, number, b"%d" % number, **kind)
        elif due(held[at], number) == EXPIRED:
            held[at] = expire(held[at], at + 1, number)
        else:
            held[at] = sync(held[at], held[draw(st.integers(0, ACTORS - 1))])
        contexts.append(held[at].clock)
    return held


@given(replicas())
def test_sync_is_commutative_associative_and_idempotent(held: list[Record]) -> None:
    a, b, c = held
    assert sync(a, b) == sync(b, a)
    assert sync(a, sync(b, c)) == sync(sync(a, b), c)
    assert sync(a, a) == a
    assert sync(a, EMPTY) == a


@given(replicas())
def test_equal_records_have_equal_bytes(held: list[Record]) -> None:
    a, b, _ = held
    assert versions.encode(sync(a, b)) == versions.encode(sync(b, a))
    assert versions.decode(versions.encode(a)) == a


@given(replicas())
def test_merging_lww_records_keeps_the_same_version_in_any_order(held: list[Record]) -> None:
    a, b, c = held
    assert sync_lww(a, sync_lww(b, c)) == sync_lww(sync_lww(c, a), b)
    assert len(sync_lww(a, b).versions) <= 1


@given(replicas(), st.integers(0, 16))
def test_an_expiry_removes_exactly_the_expired_values_for_good(held: list[Record], wall_ns: int) -> None:
    record, other, _ = held
    if due(record, wall_ns) != EXPIRED:
        return
    after = expire(record, 9, wall_ns)
    stays = {(v.actor, v.counter) for v in record.versions if v.end is True or not v.is_gone(wall_ns)}
    goes = {(v.actor, v.counter) for v in record.versions} - stays
    dots = {(v.actor, v.counter) for v in after.versions}
    assert stays <= dots
    assert dots - stays <= {(9, 1)}
    assert sync(record, after) == after
    assert not goes & {(v.actor, v.counter) for v in sync(after, other).versions}


def test_an_expired_lww_value_loses_to_its_tombstone_and_to_later_writes() -> None:
    value = put_lww(EMPTY, 1, 1, 100, b"v", ttl_ns=10)
    buried = expire_lww(value)
    assert sync_lww(value, buried) == sync_lww(buried, value) == buried
    # This write comes from a node that knows the first value, but has a slow clock.
    behind = put_lww(value, 2, 1, 50, b"w")
    assert sync_lww(behind, buried) == sync_lww(buried, behind) == behind


def test_a_write_replaces_exactly_the_values_that_its_client_read() -> None:
    first = put(EMPTY, (), 1, 0, b"a")
    second = put(first, (), 1, 1, b"b")
    third = put(second, first.clock, 1, 2, b"c")
    assert [v.body for v in third.versions] == [b"b", b"c"]


def test_truncation_tells_apart_the_entries_of_one_second() -> None:
    record = EMPTY
    for at, actor in enumerate((4, 3, 2, 1)):
        record = put(record, record.clock, actor, SECOND_NS + at, b"x", entries_max=3)
    assert [actor for actor, _, _ in record.clock] == [1, 2, 3]


def test_truncation_drops_the_oldest_entries_but_keeps_current_values() -> None:
    record = EMPTY
    for actor in range(1, 13):
        record = put(record, record.clock, actor, (100 - actor) * SECOND_NS, b"x")
    assert len(record.clock) == 10
    assert record.truncated
    # Actor 12 has the oldest entry. But it wrote the only current value, so its entry is kept.
    assert {12} == {v.actor for v in record.versions} <= {actor for actor, _, _ in record.clock}
    blind = EMPTY
    for actor in range(1, 13):
        blind = put(blind, (), actor, actor, b"x")
    assert len(blind.clock) == 12
    assert not blind.truncated


def test_an_lww_write_is_newer_than_the_stored_value_even_if_the_clock_is_behind() -> None:
    ahead = versions.put_lww(EMPTY, 1, 1, 1_000, b"ahead")
    behind = versions.put_lww(ahead, 2, 1, 5, b"behind")
    assert sync_lww(ahead, behind).versions[0].body == b"behind"


def test_a_context_is_valid_only_for_its_own_key() -> None:
    clock = put(EMPTY, (), 1, 0, b"a").clock
    token = versions.encode_context(clock, b"b/k").decode()
    assert versions.decode_context(token, b"b/k") == clock
    with pytest.raises(BadContext):
        versions.decode_context(token, b"b/other")


@given(st.text(max_size=80))
def test_garbage_is_never_a_context(token: str) -> None:
    with pytest.raises(BadContext):
        versions.decode_context(token, b"b/k")
