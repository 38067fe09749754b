"""Membership changes: nodes join the ring, leave it, or replace other nodes, while clients use the system."""

from sunder.nemeses.base import Disruption, Heal
from sunder.nemeses.draw import Draw, shuffle_items
from sunder.nemeses.harm import Harm


class SettleRing(Heal, frozen=True, tag="settle-ring"):
    """Waits until all nodes know the same ring and every membership change has ended. In the built-in store, starts dead
    nodes first."""

    family, turn, proof = "membership", 7, "all changes of the members were completed or judged"
    takes_time = True


class Join(Disruption, frozen=True, tag="join"):
    """Asks a spare node to join the ring."""

    family, heal, effect = "membership", SettleRing, "joins"
    harm = Harm.MEMBERS
    summary = "Lets nodes join, leave and replace other nodes under load."

    node: str


class Leave(Disruption, frozen=True, tag="leave"):
    """Asks a member to leave the ring. Its process continues."""

    family, heal, effect = "membership", SettleRing, "leaves"
    harm = Harm.MEMBERS

    node: str


class Replace(Disruption, frozen=True, tag="replace"):
    """Kills the member `dead`, and asks the system to replace it with `node`. Both may be the same node, which then
    starts with an empty disk."""

    family, heal, effect = "membership", SettleRing, "replaced"
    harm = Harm.MEMBERS

    dead: str
    node: str

    @property
    def destructive(self) -> bool:
        return True


RingChange = Join | Leave | Replace
RingFault = RingChange | SettleRing
"""Membership changes, which the system under test carries out."""

TOO_FEW = "the members that run are no majority"
"""Why a change was refused, in the evidence of the fault. If a SettleRing was refused, it is repeated later."""

MEMBERS_MIN = 4
"""The number of members that always stay in the ring. It is one more than the usual three replicas."""


def change(
    nodes: tuple[str, ...], spares: tuple[str, ...], draw: Draw, number: int, *, replaces: bool
) -> RingChange | None:
    """Chooses a random membership change.

    `number` counts the changes from 1. Returns None if no change is possible. Assumes that all previous changes took
    place. `replaces` also allows a node to be replaced, but only once per run, because its data is lost.
    """
    inside, outside = list(nodes), list(spares)
    made: RingChange | None = None
    for turn in range(1, number + 1):
        kinds = ["join", *(["replace"] if replaces else [])] if outside else []
        kinds += ["leave"] if len(inside) > MEMBERS_MIN else []
        if not kinds:
            return None
        kind = kinds[draw("ring-change", turn) % len(kinds)]
        leaving = shuffle_items(tuple(inside), draw, "ring-goes", turn)[0]
        joining = shuffle_items(tuple(outside), draw, "ring-comes", turn)[0] if outside else ""
        if kind == "join":
            made = Join(joining)
        elif kind == "leave":
            made = Leave(leaving)
        else:
            made = Replace(leaving, joining)
            replaces = False
        if kind != "leave":
            outside.remove(joining)
            inside.append(joining)
        if kind != "join":
            inside.remove(leaving)
            # A node that left may join again, but a node that was replaced is dead.
            outside += [leaving] if kind == "leave" else []
    return made
