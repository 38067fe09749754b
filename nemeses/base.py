"""The properties that all faults have. Each kind of fault has its own file, such as disk.py.

Each class describes one fault: its fields, its family, the action that ends it, and a short description for reports.

At the end of each file are the families for `--nemesis`. Each family is a function that chooses a random fault.
"""

from collections.abc import Callable, Mapping
from typing import Any, Literal

import msgspec

from sunder.nemeses.draw import Draw
from sunder.nemeses.harm import Harm

Link = tuple[str, str]
"""A link carries the packets from one node to another: (source, destination)."""


class Base(msgspec.Struct, frozen=True, tag_field="fault", forbid_unknown_fields=True):
    """A fault, or a heal that ends faults.

    Each class also has a `family`. Faults that are not heals have two more attributes. `heal` is the class of the fault
    that ends them. `effect` says in a few words what happens to a node, such as `clock jumps`.
    """

    harm = Harm(0)
    """What the fault can do to its nodes or clients. This decides which errors, exits and outages the checkers excuse."""
    ends_like = ""
    """The name of another family whose faults end a process in the same way.

    Exits expected under it are expected here too.
    """
    destructive = False
    """Whether the fault may destroy data that a node has acknowledged. Such faults are limited to some of the nodes, so
    that a copy of the data survives.
    """

    @classmethod
    def find_harm(cls, fields: Mapping[str, Any]) -> Harm:
        """Returns the harm of the fault that a history has recorded with these fields."""
        return cls.harm

    def problem(self) -> str:
        """Returns why the fault is impossible or has no effect. Returns "" if the fault is valid."""
        return ""


class OfNodes(Base, frozen=True):
    """A fault that affects whole nodes."""

    nodes: tuple[str, ...]


Chooser = Callable[[tuple[str, ...], Draw, int], Any]
"""A function that returns a random fault for the given nodes. Its last argument is different for each fault."""


Affects = Literal["links", "clocks", "processes", "members", "clients", "database"]


class Family(msgspec.Struct, frozen=True):
    """A group of similar faults, which `--nemesis` selects by its name."""

    name: str
    description: str
    affects: Affects
    """The part of a node that the faults affect. Only one family at a time affects processes and their disks. If two did,
    it would be unclear which fault stopped a process.
    """
    choose: Chooser | None = None
    """Chooses a random fault. None if the faults need more information than the nodes."""
    color: str = ""
    """The name of another family whose colour is also used for this family in charts. Empty if this family has its own
    colour."""
    instant: bool = False
    """Whether the faults last only a moment, so that no heal is needed at the end of a run."""


def family(affects: Affects, color: str = "") -> Callable[[Chooser], Family]:
    """Turns a function that chooses a random fault into a family. The function's name and the first line of its
    docstring describe the family.
    """

    def make_family(choose: Chooser) -> Family:
        description = (choose.__doc__ or "").partition("\n")[0]
        return Family(choose.__name__.replace("_", "-"), description, affects, choose, color)

    return make_family


def itself(links: tuple[Link, ...]) -> str:
    """Returns an error message if a link leads from a node to itself."""
    loops = any(source == destination for source, destination in links)
    return "a node has no link to itself: leave out links such as n1>n1" if loops else ""
