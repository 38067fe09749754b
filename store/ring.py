"""The ring: which nodes store a key, and how that changes when nodes join, leave or are replaced.

Theory of operation. A key's hash selects one of Q equal token ranges, and every range has an owner (DeCandia
et al. 2007, section 6.2, strategy 3). Walking the ring from the key's range yields the key's preference
list, with each node once. The first N nodes are its *primary replicas*; the others are *fallback nodes*, used
when a primary replica is down.

The *assignment* names the owner of each range. Together with the members, it forms a `State`. The state changes in
several phases, and each phase has a new epoch (store/membership.py, docs/decisions/membership.md).
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Literal

import msgspec
from xxhash import xxh3_64_intdigest

Phase = Literal["settled", "joint", "moved", "settling"]
"""The phases of a membership change. `settled` means that no change is in progress. In `joint`, writes go to the old
and the new primary replicas, and reads go to the old ones. In `moved`, writes still go to both, but reads go to the new
ones. In `settling`, reads and writes go only to the new ones, and former primary replicas hand over their data."""


class Change(msgspec.Struct, frozen=True, array_like=True):
    """A membership change in progress, with the assignment that follows it."""

    kind: Literal["join", "leave", "replace"]
    node: str
    """The node that joins or leaves. For `replace`, this is the new node."""
    dead: str
    """The lost node that `node` replaces. Used only if `kind` is `replace`."""
    assignment: tuple[str, ...]


class State(msgspec.Struct, frozen=True, array_like=True):
    """The members of the ring, the assignment of the token ranges, and the membership change in progress, if any."""

    epoch: int
    assignment: tuple[str, ...]
    """The owner of each token range, before the change in progress."""
    members: dict[str, str]
    """Maps each member to its address. A leaving node is included, a replaced one is not."""
    phase: Phase = "settled"
    change: Change | None = None
    replaced: tuple[str, ...] = ()
    """All nodes that were ever replaced. They can't return, because their disks may still hold keys that the
    ring has deleted."""

    @property
    def next_assignment(self) -> tuple[str, ...]:
        return self.change.assignment if self.change else self.assignment

    @property
    def leaver(self) -> str:
        return self.change.node if self.change and self.change.kind == "leave" else ""

    @property
    def dead(self) -> str:
        return self.change.dead if self.change else ""

    def lasting(self) -> tuple[str, ...]:
        """Returns the members that remain after the change."""
        return tuple(m for m in self.members if m != self.leaver)


encode = msgspec.msgpack.Encoder(order="deterministic").encode
decode = msgspec.msgpack.Decoder(State).decode
"""Decodes a state. Raises msgspec.DecodeError if the bytes are not a State."""


def version_of(state: State) -> int:
    """Returns the version of a state. Newer states have larger versions. The first ring has version 0.

    A version consists of the epoch and a checksum. The checksum decides between changes that began at the same time.
    """
    return state.epoch << 32 | zlib.crc32(encode(state)) if state.epoch else 0


EPOCH_MAX = 1 << 28
"""The upper limit for epochs. With a larger epoch, the version of the ring would not fit into a message."""


def is_sound(state: State) -> bool:
    """Checks whether a state is consistent, so that corrupt states are not adopted."""
    lasting, members = set(state.lasting()), set(state.members)
    return (
        0 <= state.epoch < EPOCH_MAX
        and (state.change is None) == (state.phase == "settled")
        and set(state.assignment) <= (members | {state.dead} if state.dead else members)
        and set(state.next_assignment) <= lasting
        and len(state.next_assignment) == len(state.assignment)
    )


def advance_state(state: State) -> State:
    """Returns the state after the next step of the change. It is the same on every node."""
    match state.phase:
        case "joint":
            return msgspec.structs.replace(state, epoch=state.epoch + 1, phase="moved")
        case "moved":
            return msgspec.structs.replace(state, epoch=state.epoch + 1, phase="settling")
        case "settling":
            members = {m: state.members[m] for m in sorted(state.lasting())}
            return State(state.epoch + 1, state.next_assignment, members, replaced=state.replaced)
        case "settled":
            raise AssertionError("nothing is in progress")


def assign_ranges(nodes: Iterable[str], token_ranges: int) -> tuple[str, ...]:
    """Returns the initial owner of each token range. The result depends only on the names of the nodes."""
    names = sorted(nodes)
    assignment: list[str] = []
    while len(assignment) < token_ranges:
        block = str(len(assignment)).encode()
        # Append all nodes, each time in a different order. So a node has many different neighbours, which share its
        # load if it fails.
        assignment += sorted(names, key=lambda n: blake2b(n.encode(), key=block, digest_size=8).digest())
    return tuple(assignment[:token_ranges])


def reassign_for_join(assignment: tuple[str, ...], node: str) -> tuple[str, ...]:
    """Returns the assignment after `node` has joined. It takes ranges from the nodes that own the most."""
    ranges = list(assignment)
    share = len(ranges) // (len(set(ranges)) + 1)
    for _ in range(share):
        loads = Counter(owner for owner in ranges if owner != node)
        most = max(loads.values())
        rich = [i for i, owner in enumerate(ranges) if owner != node and loads[owner] == most]
        # Choose ranges that are far apart, so that neighbouring ranges have different owners.
        ranges[max(rich, key=lambda i: (_distance(ranges, i, node), -i))] = node
    return tuple(ranges)


def reassign_for_leave(assignment: tuple[str, ...], node: str) -> tuple[str, ...]:
    """Returns the assignment after `node` has left. Its ranges go to the nodes that own the fewest."""
    ranges = list(assignment)
    for i, owner in enumerate(assignment):
        if owner == node:
            loads = Counter(other for other in ranges if other != node)
            least = min(loads.values())
            poor = sorted(other for other in loads if loads[other] == least)
            ranges[i] = max(poor, key=lambda other: _distance(ranges, i, other))
    return tuple(ranges)


def reassign_for_replace(assignment: tuple[str, ...], dead: str, node: str) -> tuple[str, ...]:
    return tuple(node if owner == dead else owner for owner in assignment)


def _distance(ranges: list[str], i: int, node: str) -> int:
    """Returns the distance on the ring from range `i` to the nearest other range of `node`."""
    q = len(ranges)
    return min((min((i - j) % q, (j - i) % q) for j in range(q) if j != i and ranges[j] == node), default=q)


token = xxh3_64_intdigest
"""The 64-bit hash of a key. The highest bits of the hash select the token range. The next bits select the leaf of
the Merkle tree.
"""


class Ring:
    """The ring as this node currently knows it.

    >>> ring = Ring(["n1", "n2", "n3", "n4", "n5"], token_ranges=32)
    >>> len(set(ring.order(31))), sorted(ring.order(31))[0]
    (5, 'n1')
    """

    def __init__(
        self, nodes: Iterable[str], token_ranges: int, addresses: Mapping[str, str] | None = None
    ) -> None:
        self.token_ranges = token_ranges
        members = {name: (addresses or {}).get(name, "") for name in sorted(nodes)}
        self.version = 0
        self.previous = 0
        """Version of the previous state. Other nodes may still use it."""
        self._show(State(0, assign_ranges(members, token_ranges), members))

    def adopt(self, state: State) -> bool:
        """Adopts a state if it is newer than the current one. Returns whether it was newer."""
        version = version_of(state)
        if version <= self.version:
            return False
        self.previous, self.version = self.version, version
        self._show(state)
        return True

    def _show(self, state: State) -> None:
        self.state = state
        self.nodes = tuple(sorted(state.members))
        """The current members."""
        stay = state.lasting()
        old = _walks(state.assignment, stay)
        new = _walks(state.next_assignment, stay) if state.change else old
        self._orders = old if state.phase == "joint" else new
        self._both = (old, new) if state.phase in ("joint", "moved") else None

    def range_of(self, key: bytes) -> int:
        return token(key) * self.token_ranges >> 64

    def order(self, token_range: int) -> tuple[str, ...]:
        """Returns all nodes in order of preference. The first N are primary replicas, and all others are fallback
        nodes."""
        return self._orders[token_range]

    def preference(self, key: bytes) -> tuple[str, ...]:
        return self._orders[self.range_of(key)]

    def joint(self, token_range: int, n: int) -> tuple[tuple[str, ...], ...]:
        """Returns the old and the new primary replicas while the range is moving, otherwise an empty tuple.

        A write needs a quorum in each group.
        """
        if self._both is None:
            return ()
        old, new = (walks[token_range][:n] for walks in self._both)
        return (old, new) if set(old) != set(new) else ()

    def holders(self, token_range: int, n: int) -> tuple[str, ...]:
        """Returns the nodes that must store the range. While the range moves, these are the old and the new primary replicas."""
        groups = self.joint(token_range, n) or (self._orders[token_range][:n],)
        return tuple(dict.fromkeys(node for group in groups for node in group))

    def partners(self, node: str, n: int) -> Mapping[str, Sequence[int]]:
        """Maps each other node to the token ranges that it shares with `node`."""
        ranges: dict[str, list[int]] = {}
        for r in range(self.token_ranges):
            holders = self.holders(r, n)
            for other in holders if node in holders else ():
                if other != node:
                    ranges.setdefault(other, []).append(r)
        return ranges


def _walks(assignment: tuple[str, ...], others: Iterable[str]) -> tuple[tuple[str, ...], ...]:
    """Returns the preference list of every range: its owner, then the owners of the next ranges.

    Nodes that own no range come last.
    """
    q = len(assignment)
    ends = tuple(others)
    twice = assignment + assignment
    return tuple(tuple(dict.fromkeys([*twice[i : i + q], *ends])) for i in range(q))
