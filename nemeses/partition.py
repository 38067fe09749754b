"""Partitions between nodes, in five shapes."""

from collections.abc import Iterable
from typing import Literal

from sunder.nemeses.base import Disruption, Heal, Link, itself
from sunder.nemeses.draw import Draw, shuffle_items
from sunder.nemeses.harm import Harm

Mode = Literal["drop", "reject", "hold"]


class HealPartition(Heal, frozen=True, tag="heal-partition"):
    """Removes the partition."""

    family, turn, proof = "partition", 1, "all links carried packets again"
    lanes, is_single = ("links",), True


class Partition(Disruption, frozen=True, tag="partition"):
    """Blocks these links between nodes, and unblocks all other links. Clients still reach every node.

    `shape` is only a description, such as `halves` or `one-way`. The mode `drop` discards packets silently, and
    `reject` answers them with a reset. `hold` delivers messages the moment the partition ends, but lets no new connection
    begin. Only lockstep can do that. Other worlds drop them, and TCP sends them again a little later.
    """

    family, heal, effect = "partition", HealPartition, "cut off"
    harm, lanes = Harm.CUT, HealPartition.lanes
    summary = "Blocks traffic between nodes: halves, one isolated node, overlapping majorities, a bridge, or one direction only."

    shape: str
    blocked: tuple[Link, ...]
    mode: Mode = "drop"

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        shapes = tuple(SHAPES) if len(nodes) > 3 else ("halves", "isolate", "one-way")
        shape = shapes[draw("shape", number) % len(shapes)]
        mixed = shuffle_items(nodes, draw, "sides", number)
        return cls(shape, block_links(shape, mixed), "reject" if draw("mode", number) % 4 == 0 else "drop")

    def problem(self) -> str:
        return itself(self.blocked) if self.blocked else "it cuts no link: name nodes on both sides"


PartitionFault = Partition | HealPartition


def both_ways(left: Iterable[str], right: Iterable[str]) -> set[Link]:
    """All links between two groups, in both directions."""
    right = tuple(right)
    return {link for a in left for b in right for link in ((a, b), (b, a))}


def halves(nodes: tuple[str, ...]) -> set[Link]:
    """Separates a minority from a majority.

    >>> len(halves(("a", "b", "c", "d", "e")))
    12
    """
    middle = len(nodes) // 2
    return both_ways(nodes[:middle], nodes[middle:])


def isolate(nodes: tuple[str, ...]) -> set[Link]:
    """Isolates the first node."""
    return both_ways(nodes[:1], nodes[1:])


def bridge(nodes: tuple[str, ...]) -> set[Link]:
    """Separates two halves, but both can still communicate with the node in the middle."""
    middle = len(nodes) // 2
    return both_ways(nodes[:middle], nodes[middle + 1 :])


def majorities_ring(nodes: tuple[str, ...]) -> set[Link]:
    """Arranges the nodes in a ring. Each node can only communicate with its neighbours. Every node can reach a
    majority, but no two nodes reach the same one."""
    count = len(nodes)
    reach = count // 4 + (count % 4 > 1) if count > 3 else 1
    near = {frozenset((nodes[i], nodes[(i + d) % count])) for i in range(count) for d in range(1, reach + 1)}
    return {(a, b) for a in nodes for b in nodes if a != b and frozenset((a, b)) not in near}


def one_way(nodes: tuple[str, ...]) -> set[Link]:
    """Drops all packets from a minority of the nodes to the majority. Packets in the other direction still arrive."""
    middle = max(1, len(nodes) // 2)
    return {(a, b) for a in nodes[:middle] for b in nodes[middle:]}


def deafen(nodes: tuple[str, ...], deaf: tuple[str, ...], mode: Mode = "drop") -> Partition:
    """Lets some of the nodes send, but not receive.

    >>> deafen(("a", "b", "c"), ("c",)).blocked
    (('a', 'c'), ('b', 'c'))
    """
    return Partition("one-way", tuple((b, a) for a, b in block_links("one-way", nodes, deaf)), mode)


def half_healed(cut: Partition, draw: Draw, number: int) -> Partition:
    """Heals only one direction of a partition: one of two separated nodes can send to the other again, but gets no
    answers. If only one direction was blocked, blocks the other one instead.

    This is a hard test for hinted handoff, because a node receives packets from another node and considers it alive,
    but everything that it sends to that node is lost.
    """
    rank = {node: draw("half-healed", number, node) for link in cut.blocked for node in link}
    blocked = ((b, a) for a, b in cut.blocked if (b, a) not in cut.blocked or (rank[b], b) < (rank[a], a))
    return Partition("half-healed", tuple(sorted(blocked)))


SHAPES = {
    "halves": halves,
    "isolate": isolate,
    "majorities-ring": majorities_ring,
    "bridge": bridge,
    "one-way": one_way,
}


def block_links(shape: str, nodes: tuple[str, ...], first: tuple[str, ...] = ()) -> tuple[Link, ...]:
    """Returns the links that a partition of this shape blocks. The order of `nodes` decides which nodes are
    separated, unless `first` names them.

    >>> block_links("one-way", ("a", "b", "c"), ("c",))
    (('c', 'a'), ('c', 'b'))
    """
    rest = tuple(node for node in nodes if node not in first)
    if first and shape in ("halves", "isolate"):
        links = both_ways(first, rest)
    elif first and shape == "one-way":
        links = {(a, b) for a in first for b in rest}
    else:
        links = SHAPES[shape]((*first, *rest))
    return tuple(sorted(links))
