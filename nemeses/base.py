"""The traits that a fault declares. Every list of faults follows from them (docs/decisions/fault-traits.md).

One class holds all that belongs to a fault: its fields, its traits, and how to choose a random one. The first class that
names a family also speaks for this family. Plans ask the `Family` which roles it can take, such as a crash.
"""

from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Literal

import msgspec

from sunder.nemeses.draw import Draw, shuffle_items
from sunder.nemeses.harm import DESTROYS_DATA, TAKES_AWAY, Harm

Link = tuple[str, str]
"""A link carries the packets from one node to another: (source, destination)."""

Lane = Literal["processes", "links", "clocks", "clients"]
Affects = Literal[Lane, "members", "database"]


class Base(msgspec.Struct, frozen=True, tag_field="fault", forbid_unknown_fields=True):
    """A step of the nemesis: a fault, a heal, or a step that breaks nothing."""

    family: ClassVar[str]
    """The name for `--nemesis`."""
    harm = Harm(0)
    """What the fault can do to its nodes or clients. This decides its roles in plans, and what the checkers excuse."""
    instant = False
    """Whether the fault ends by itself, so that it needs no heal."""
    lanes: ClassVar[tuple[Lane, ...]] = ()
    """The only kinds of state that the step touches, the main one first. Without them, no other step runs beside it."""

    @property
    def destructive(self) -> bool:
        """Whether the fault may destroy acknowledged data. It then hits only some nodes, so that a copy survives."""
        return bool(self.harm & DESTROYS_DATA)

    @classmethod
    def find_harm(cls, fields: Mapping[str, Any]) -> Harm:
        """Returns the harm of the fault that a history has recorded with these fields."""
        return cls.harm

    def problem(self) -> str:
        """Returns why the fault is impossible or has no effect. Returns "" if the fault is valid."""
        return ""


class Heal(Base, frozen=True):
    """A step that ends faults."""

    turn: ClassVar[int]
    """Its place among the heals at the end of a run."""
    proof: ClassVar[str]
    """What a verified heal has shown, as a sentence of the verdict."""
    is_single = False
    """Whether only one of its faults lasts at a time. For example, a new partition ends the previous one."""
    starts = False
    """Whether it starts dead processes, and waits until they serve clients."""
    takes_time = False
    """Whether its faults end only when it has completed, and not as soon as it is injected."""


class Disruption(Base, frozen=True):
    """A fault that breaks something. It declares `family`, `harm`, `heal` and `effect`."""

    heal: ClassVar[type[Heal]]
    effect: ClassVar[str]
    """What happens to a node, in a few words, such as `clock jumps`."""
    ends_like = ""
    """A family whose faults end a process in the same way. Exits that are expected under it are expected here too."""
    milder: ClassVar[tuple[str, ...]] = ()
    """The faults whose effects this one includes, the mildest first. Shrinking tries them in its place."""

    # Only the first fault of a family declares the rest.
    summary: ClassVar[str]
    """Describes the family to users."""
    color = ""
    """The colour of the family in charts, if that is not its name."""
    is_orderly = False
    """Whether the process is asked to exit, and may take its time."""
    on_request = False
    """Whether campaigns inject the family only if the user names it."""

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        """Returns a random fault of the family on some of these nodes. `number` is different for each fault."""
        raise NotImplementedError(f"a fault of the family {cls.family} needs more than the nodes")


class OfNodes(Base, frozen=True):
    """A step that affects whole nodes."""

    nodes: tuple[str, ...]


class NodeFault(OfNodes, Disruption, frozen=True):
    """A fault on whole nodes. A random one hits a minority, or a single node if it destroys data."""

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        return cls((one if cls.harm & DESTROYS_DATA else some)(nodes, draw, cls.family, number))


class Family(msgspec.Struct, frozen=True):
    """A group of similar faults, which `--nemesis` selects by its name. It has the traits of its first fault."""

    name: str
    description: str
    affects: Affects
    """The part of a node that the faults affect. Only one family at a time affects processes and their disks. If two did,
    it would be unclear which fault stopped a process.
    """
    choose: Callable[[tuple[str, ...], Draw, int], Disruption]
    harm: Harm
    faults: tuple[type[Disruption], ...] = ()
    """The built-in faults of the family. Empty for the fault of a user."""
    color: str = "custom"
    instant: bool = False
    is_orderly: bool = False
    on_request: bool = False

    @property
    def heal(self) -> type[Heal] | None:
        return self.faults[0].heal if self.faults else None

    @property
    def destructive(self) -> bool:
        """Whether its faults may destroy data that a node has acknowledged. A power loss does not: synced data survives."""
        return bool(self.harm & DESTROYS_DATA)

    @property
    def keeps_away(self) -> bool:
        """Whether it makes nodes unavailable until its heal, and leaves them their data.

        Such a family gets long absences, and takes turns in rotations.
        """
        return bool(self.harm & TAKES_AWAY) and not (self.instant or self.destructive)

    @property
    def separates(self) -> bool:
        """Whether it lets a node fall behind, while the node keeps its memory and its clients."""
        return self.keeps_away and Harm.DOWN not in self.harm

    @property
    def crashes(self) -> bool:
        """Whether it ends processes that sunder starts again. It can then hit all nodes, which may return one by one."""
        return self.keeps_away and self.heal is not None and self.heal.starts

    @property
    def crashes_hard(self) -> bool:
        """Whether it crashes nodes without warning, so that they must recover from their own data."""
        return self.crashes and not self.is_orderly

    @property
    def is_prompt(self) -> bool:
        """Whether it waits for nothing. An orderly stop waits for the process, and a power loss for a write."""
        return not (self.is_orderly or Harm.UNSYNCED_LOST in self.harm)

    def hit(self, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        """Returns a fault on exactly these nodes or targets. The family's faults must have the field `nodes`."""
        return msgspec.structs.replace(self.choose(nodes, draw, number), nodes=nodes)


def one(nodes: tuple[str, ...], draw: Draw, what: str, number: int) -> tuple[str, ...]:
    return shuffle_items(nodes, draw, what, number)[:1]


def some(
    nodes: tuple[str, ...], draw: Draw, what: str, number: int, *, all_too: bool = False
) -> tuple[str, ...]:
    """In half of the cases, chooses one random node. Otherwise, chooses a random minority or, if `all_too` is true,
    sometimes all nodes."""
    choice = draw(what + "-count", number) % 8
    minority = max(1, (len(nodes) - 1) // 2)
    count = 1 if choice < 4 else minority if choice < 7 or not all_too else len(nodes)
    return tuple(sorted(shuffle_items(nodes, draw, what + "-nodes", number)[:count]))


def itself(links: tuple[Link, ...]) -> str:
    """Returns an error message if a link leads from a node to itself."""
    loops = any(source == destination for source, destination in links)
    return "a node has no link to itself: leave out links such as n1>n1" if loops else ""
