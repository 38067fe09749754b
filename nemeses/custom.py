"""Faults that users define in their client file, such as a change of the leader (docs/reference/faults.md)."""

from typing import Literal

from sunder.nemeses.base import Family, Heal, NodeFault, OfNodes, one
from sunder.nemeses.draw import Draw
from sunder.nemeses.harm import Harm

Values = tuple[tuple[str, str | int | float | bool], ...]

DEAD = "dead"
"""What EndCustom records for a node whose process was dead. On this node, the fault ends when the process runs
again."""

UNHEALED = "unhealed"
"""The entry in the evidence of EndCustom that lists the nodes on which the fault may still be active."""


class EndCustom(OfNodes, Heal, frozen=True, tag="end-custom"):
    """Ends the faults of one family on these nodes."""

    proof, takes_time = "`observe` showed the end of the fault", True

    family: str  # pyright: ignore[reportIncompatibleVariableOverride]  a field, since it is the user's


class Custom(NodeFault, frozen=True, tag="custom"):
    """A fault that the user's code injects. Each of these faults is a family of its own."""

    heal, effect = EndCustom, "custom fault"
    harm = Harm.UNDECLARED

    family: str  # pyright: ignore[reportIncompatibleVariableOverride]  a field, since it is the user's
    values: Values = ()
    """The options of the fault, with their values."""
    instant: bool = False
    """Whether the fault lasts only a moment, such as a change of the leader, so that it needs no heal."""


def family(
    name: str,
    description: str,
    options: dict[str, tuple[str | int | float | bool, ...]],
    affects: Literal["links", "processes", "database"] = "database",
    harm: Harm = Harm.UNDECLARED,
    *,
    instant: bool,
) -> Family:
    """Returns the family of a user's fault. The fault hits one random node, with random values of its options.

    sunder cannot know how the user's code ends a process, so it assumes an orderly stop.
    """

    def choose(nodes: tuple[str, ...], draw: Draw, number: int) -> Custom:
        values = tuple(
            (option, choices[draw(name, option, number) % len(choices)])
            for option, choices in options.items()
        )
        return Custom(one(nodes, draw, name, number), name, values, instant)

    return Family(name, description, affects, choose, harm, instant=instant, is_orderly=Harm.DOWN in harm)
