"""Merkle trees: independent of the order of updates, equal after a rebuild, comparable at every depth."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from sunder.store import merkle
from sunder.store.merkle import BULK_MIN, TokenRange, Tree, entry_hash
from sunder.store.ring import token

RANGES = 8

entries = st.dictionaries(st.binary(min_size=1, max_size=6), st.binary(max_size=12), max_size=30)


def tree_of(records: dict[bytes, bytes], depth: int) -> Tree:
    tree = Tree(RANGES, depth)
    tree.add(records.keys(), records.values())
    return tree


@given(st.lists(st.tuples(st.binary(min_size=1, max_size=2), st.none() | st.binary(max_size=8)), max_size=60))
def test_an_updated_tree_equals_a_new_one(writes: list[tuple[bytes, bytes | None]]) -> None:
    held = TokenRange(RANGES)
    held.ensure_tree()
    for key, record in writes:
        if record is None:
            held.drop(key, token(key))
        else:
            held.put(key, token(key), record)
    updated = held.ensure_tree()
    anew = tree_of(held.records, updated.depth)
    assert (updated.root, list(updated.leaves)) == (anew.root, list(anew.leaves))


@given(entries, st.integers(4, 9), st.integers(0, 4))
def test_a_deep_tree_can_be_folded_to_a_shallow_one(
    records: dict[bytes, bytes], deep: int, shallow: int
) -> None:
    tree = tree_of(records, deep)
    assert list(tree.fold(shallow)) == list(tree_of(records, shallow).leaves)
    assert list(tree.fold(0)) == [tree.root]


def test_single_and_bulk_updates_give_the_same_tree() -> None:
    records = {b"k%d" % i: b"v%d" % i for i in range(3 * BULK_MIN)}
    for version in (merkle.HASH_VERSION, merkle.HASH_VERSION + 1):
        single, bulk = Tree(RANGES, 13, version), Tree(RANGES, 13, version)
        bulk.add(records.keys(), records.values())
        for key, record in records.items():
            single.change(token(key), entry_hash(token(key), record, version))
        assert (single.root, single.leaves) == (bulk.root, bulk.leaves)
        assert list(bulk.fold(6)) == list(folded_by_hand(bulk, 6))


def folded_by_hand(tree: Tree, depth: int) -> list[int]:
    level = list(tree.leaves)
    while len(level) > 1 << depth:
        level = [a ^ b for a, b in zip(level[::2], level[1::2], strict=True)]
    return level


def test_two_swapped_records_do_not_cancel_out() -> None:
    assert tree_of({b"a": b"1", b"b": b"2"}, 4).root != tree_of({b"a": b"2", b"b": b"1"}, 4).root


def test_the_same_record_under_two_keys_does_not_cancel_out() -> None:
    assert tree_of({b"a": b"1", b"b": b"1"}, 4).root != 0


def test_a_tree_built_during_writes_contains_all_of_them() -> None:
    held = TokenRange(RANGES)
    for i in range(100):
        held.put(b"k%d" % i, token(b"k%d" % i), b"old")
    growing = held.growing = held.new_tree()
    keys, records = list(held.records), list(held.records.values())
    for a, b in pairwise(range(0, 101, 20)):
        growing.add(keys[a:b], records[a:b])
        held.put(b"k%d" % a, token(b"k%d" % a), b"new")
        held.put(b"k%d" % (99 - a), token(b"k%d" % (99 - a)), b"new")
        held.drop(b"k%d" % (a + 1), token(b"k%d" % (a + 1)))
        held.put(b"more%d" % a, token(b"more%d" % a), b"new")
    anew = tree_of(held.records, growing.depth)
    assert (growing.root, growing.leaves) == (anew.root, anew.leaves)
