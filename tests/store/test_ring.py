"""The placement of keys on nodes."""

from collections import Counter
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sunder.store.ring import (
    Change,
    Ring,
    State,
    advance_state,
    assign_ranges,
    reassign_for_join,
    reassign_for_leave,
    reassign_for_replace,
)

FIVE = ["n1", "n2", "n3", "n4", "n5"]


@pytest.mark.parametrize("count", [1, 2, 3, 5, 7])
def test_a_preference_list_has_every_node_once(count: int) -> None:
    nodes = [f"n{i}" for i in range(count)]
    ring = Ring(nodes, 32)
    for token_range in range(32):
        assert sorted(ring.order(token_range)) == sorted(nodes)


def test_the_ring_does_not_depend_on_the_order_of_nodes() -> None:
    keys = [b"b/%d" % i for i in range(200)]
    one, other = Ring(FIVE, 32), Ring(reversed(FIVE), 32)
    assert [one.preference(k) for k in keys] == [other.preference(k) for k in keys]


def test_keys_spread_over_the_nodes() -> None:
    ring = Ring(FIVE, 64)
    primaries = Counter(n for i in range(5_000) for n in ring.preference(b"b/%d" % i)[:3])
    assert max(primaries.values()) < 1.5 * min(primaries.values())


CHANGES = st.lists(
    st.tuples(st.sampled_from(["join", "leave", "replace"]), st.integers(0, 1_000)), min_size=1, max_size=12
)


def members_of(assignment: tuple[str, ...]) -> list[str]:
    return sorted(set(assignment))


def changed(assignment: tuple[str, ...], kind: str, which: int, fresh: str) -> tuple[str, ...]:
    members = members_of(assignment)
    chosen = members[which % len(members)]
    if kind == "join" or (kind == "leave" and len(members) <= 3):
        return reassign_for_join(assignment, fresh)
    return (
        reassign_for_leave(assignment, chosen)
        if kind == "leave"
        else reassign_for_replace(assignment, chosen, fresh)
    )


def walk(
    assignment: tuple[str, ...], changes: list[tuple[str, int]]
) -> Iterator[tuple[str, tuple[str, ...]]]:
    for number, (kind, which) in enumerate(changes):
        assignment = changed(assignment, kind, which, f"m{number}")
        yield kind, assignment


@pytest.mark.slow
@given(CHANGES, st.sampled_from([32, 64, 100]))
def test_changes_move_few_ranges_and_keep_the_loads_equal(
    changes: list[tuple[str, int]], token_ranges: int
) -> None:
    assignment = assign_ranges(FIVE, token_ranges)
    for _, after in walk(assignment, changes):
        moved = [i for i in range(token_ranges) if assignment[i] != after[i]]
        came = set(after) - set(assignment)
        gone = set(assignment) - set(after)
        # Ranges move only to the node that joined, or away from the one that left.
        assert all(after[i] in came or assignment[i] in gone for i in moved)
        if came and not gone:
            assert len(moved) == token_ranges // len(set(after))
        loads = Counter(after).values()
        assert max(loads) - min(loads) <= 2
        assignment = after


@given(CHANGES, st.sampled_from([3, 32]))
def test_a_key_has_n_primary_replicas_in_every_phase(
    changes: list[tuple[str, int]], token_ranges: int
) -> None:
    ring = Ring(FIVE[:3] if token_ranges == 3 else FIVE, token_ranges)
    for kind, after in walk(ring.state.assignment, changes):
        before = ring.state
        came, gone = set(after) - set(before.assignment), set(before.assignment) - set(after)
        members = dict.fromkeys(sorted({*before.members, *came} - (gone if kind == "replace" else set())), "")
        dead = next(iter(gone)) if kind == "replace" else ""
        node = next(iter(came or gone), "")
        if not node or len(members) - (kind == "leave") < 3:
            continue
        change = Change("leave" if gone and not came else kind, node, dead, after)  # type: ignore[arg-type]
        state = State(before.epoch + 1, before.assignment, members, "joint", change)
        while True:
            assert ring.adopt(state)
            for r in range(token_ranges):
                assert len(set(ring.order(r)[:3])) == 3
                for group in ring.joint(r, 3):
                    assert len(set(group)) == 3
                assert set(ring.order(r)[:3]) <= set(ring.holders(r, 3))
            if state.change is None:
                break
            state = advance_state(state)
        assert set(ring.nodes) == set(members) - ({node} if change.kind == "leave" else set())
