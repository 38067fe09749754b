"""Merkle trees. Two replicas compare the hashes in their trees to find out which keys differ.

A leaf is the XOR of the hashes of its entries, and an inner node is the XOR of its children. So an update changes only
one leaf and the root. The order of updates does not matter, so a tree can be built while writes go on. A deep tree can be
folded to the depth of a shallower one, which makes the two comparable.

An entry's hash covers both key and record. The hash does not protect against deliberately constructed collisions.
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Annotated

from xxhash import xxh3_64_intdigest

from .knobs import Knob
from .ring import token

HASH_VERSION = 1
"""The version of `entry_hash`. Increase it whenever that function changes: nodes never compare trees of different
versions."""

DEPTH_MIN: Annotated[int, Knob(1, 8)] = 4
WHOLE = (1 << 64) - 1

BULK_MIN: Annotated[int, Knob(4, 4_096)] = 4_096
"""The minimum number of entries or leaves for which numpy is faster than plain Python."""

BULK_MAX: Annotated[int, Knob(4, 64 << 10)] = 1 << 16
"""The maximum number of entries that numpy processes at a time. This limits the memory use."""


def entry_hash(key_token: int, record: bytes, version: int = HASH_VERSION) -> int:
    """Returns the 64-bit hash of a key and its record. The hash also depends on `version`."""
    return xxh3_64_intdigest(record, key_token + version - HASH_VERSION & WHOLE)


def depth_for(entries: int) -> int:
    """Returns the tree depth that gives about one leaf per entry."""
    return max(DEPTH_MIN, (entries - 1).bit_length())


class Tree:
    """The tree of one token range, with 2**depth leaves. Only the leaves and the root are stored. `fold` computes
    the levels in between."""

    __slots__ = ("_shift", "_token_ranges", "_version", "depth", "leaves", "root")

    def __init__(self, token_ranges: int, depth: int, version: int = HASH_VERSION) -> None:
        self.depth = depth
        self.leaves = array("Q", bytes(8 << depth))
        self.root = 0
        self._shift = 64 - depth
        self._token_ranges = token_ranges
        self._version = version

    def change(self, key_token: int, difference: int) -> None:
        """Updates the tree after one entry has changed.

        `difference` is the XOR of the entry's old and new hash. A missing entry has the hash 0.
        """
        self.leaves[(key_token * self._token_ranges & WHOLE) >> self._shift] ^= difference
        self.root ^= difference

    def add(self, keys: Collection[bytes], records: Collection[bytes]) -> None:
        """Adds new entries."""
        if len(keys) >= BULK_MIN:
            key, record = iter(keys), iter(records)
            while batch := list(islice(key, BULK_MAX)):
                self._add_bulk(batch, islice(record, BULK_MAX))
            return
        for key, record in zip(keys, records, strict=True):
            key_token = token(key)
            self.change(key_token, entry_hash(key_token, record, self._version))

    def _add_bulk(self, keys: list[bytes], records: Iterable[bytes]) -> None:
        import numpy as np  # noqa: PLC0415  # slow to import, and only large stores need it

        salt = self._version - HASH_VERSION
        seeds = list(map(token, keys))
        tokens = np.array(seeds, np.uint64)
        if salt:
            seeds = [seed + salt & WHOLE for seed in seeds]
        hashes = np.fromiter(map(xxh3_64_intdigest, records, seeds), np.uint64, count=len(seeds))
        places = tokens * np.uint64(self._token_ranges) >> np.uint64(self._shift)  # the overflow is intended
        np.bitwise_xor.at(np.frombuffer(self.leaves, np.uint64), places.astype(np.intp), hashes)
        self.root ^= int(np.bitwise_xor.reduce(hashes))

    def fold(self, depth: int) -> array[int]:
        """Returns the hashes of all tree nodes at `depth`. The caller must not change the result."""
        assert 0 <= depth <= self.depth, depth
        level = self.leaves
        steps = self.depth - depth
        if steps and len(level) >= BULK_MIN:
            import numpy as np  # noqa: PLC0415  # as above

            folded = np.frombuffer(level, np.uint64)
            for _ in range(steps):
                folded = folded[0::2] ^ folded[1::2]
            return array("Q", folded.tobytes())
        for _ in range(steps):
            level = array("Q", [a ^ b for a, b in zip(level[0::2], level[1::2], strict=True)])
        return level


class TokenRange:
    """The records of one token range, and their Merkle tree. The tree is built when it is first needed."""

    __slots__ = ("_token_ranges", "_version", "growing", "records", "tree")

    def __init__(self, token_ranges: int, version: int = HASH_VERSION) -> None:
        self.records: dict[bytes, bytes] = {}
        self.tree: Tree | None = None
        self.growing: Tree | None = None
        """The tree that is being built, if any. Writes update it too."""
        self._token_ranges = token_ranges
        self._version = version

    def put(self, key: bytes, key_token: int, record: bytes) -> None:
        held = self.records.get(key)
        self.records[key] = record
        self._update_trees(key_token, held, record)

    def drop(self, key: bytes, key_token: int) -> None:
        self._update_trees(key_token, self.records.pop(key, None), None)

    def _update_trees(self, key_token: int, *records: bytes | None) -> None:
        """Updates the trees after a change. `records` contains the old and the new record. None means that there is no
        record.
        """
        difference = 0
        for record in records if self.tree is not None or self.growing is not None else ():
            if record is not None:
                difference ^= entry_hash(key_token, record, self._version)
        if self.tree is not None:
            self.tree.change(key_token, difference)
        if self.growing is not None:
            self.growing.change(key_token, difference)

    def hash_of(self, key_token: int, record: bytes) -> int:
        return entry_hash(key_token, record, self._version)

    def new_tree(self) -> Tree:
        """Returns an empty tree with a depth that suits the number of records."""
        return Tree(self._token_ranges, depth_for(len(self.records)), self._version)

    def ensure_tree(self) -> Tree:
        """Returns the tree. Builds it first if necessary."""
        tree = self.tree
        if tree is None:
            tree = self.tree = self.new_tree()
            tree.add(self.records.keys(), self.records.values())
        return tree

    @property
    def ready(self) -> bool:
        """Whether the tree is already built, or can be built quickly because the range has few records."""
        return self.tree is not None or len(self.records) <= BULK_MIN

    @property
    def crowded(self) -> bool:
        """Whether the tree is too shallow for the number of records."""
        return self.tree is not None and len(self.records) > 2 * len(self.tree.leaves)
