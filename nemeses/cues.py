"""Cues tell the clients what to do between the steps of a play (plays.py). harness/core/kinds/plays/ follows them."""

from typing import Literal, NamedTuple

from sunder.nemeses.schedule import TimedFault


class Casting(NamedTuple):
    """Choose the keys of the play. They should have replicas on these nodes, and none on the outsiders.

    A ring has only some sets of replicas, so both lists begin with the node that matters most.
    """

    nodes: tuple[str, ...]
    keys: int
    outsiders: tuple[str, ...] = ()


class Turn(NamedTuple):
    """Each key makes one short move with a chance of `percent`, most often through one of these nodes.

    Without nodes, a move goes through the replica that differs from the others. The moves begin within `span_ns`.
    A `kind` applies to all keys. Without one, they get deletes, new values and siblings in turn.
    """

    nodes: tuple[str, ...]
    percent: int
    span_ns: int = 0
    kind: Literal["", "delete", "replace", "race"] = ""


class Recall(NamedTuple):
    """Read some keys again, through this node and through the one that has last written each.

    A client must not see them go back, although other replicas may answer now.
    """

    node: str


class Silence(NamedTuple):
    """Leave half of the keys alone for the rest of the play, so that only the repairs in the background can help them."""


class Backlog(NamedTuple):
    """Write so many values in a row."""

    writes: int


class Rest(NamedTuple):
    """Send nothing."""

    span_ns: int


class Stream(NamedTuple):
    """Keep writing through these nodes until the next step has been injected. It is due right after so many answers.

    With 0 answers, the step comes first. A power loss then finds the disks as the last turn has left them.
    """

    nodes: tuple[str, ...]
    answers: int


type Cue = Casting | Turn | Recall | Silence | Backlog | Rest | Stream


class CuedFault(TimedFault, frozen=True):
    """A step of a play."""

    cues: tuple[Cue, ...] = ()
    """What the clients do before it."""
