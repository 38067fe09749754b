"""What sunder can ask the failpoints of a node, in every world."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

Action = Literal[
    "attach",  # begins to follow the node's processes
    "learn",  # notes all failpoints that they pass
    "arm",  # holds the first thread that reaches one of some failpoints
    "poll",  # changes nothing
    "leave",  # removes all breakpoints, and lets all threads go on
]


@dataclass(frozen=True)
class FailpointRequest:
    """An action with its arguments."""

    do: Action
    roots: Sequence[int] = ()
    directory: str = ""
    """`attach` follows the processes `roots` and their descendants, whose data is in this directory."""
    peers: Sequence[str] = ()
    """The nodes of the database, as opposed to the machines of clients."""
    failpoints: list[str] = field(default_factory=list[str])
    hold_ns: int = 0
    """`arm` holds a thread at one of the `failpoints` for this time."""
    freeze: bool = False
    """Whether all processes pause after the hold, so that sunder can kill them in this state."""
    fails_after: int | None = None
    """In place of a hold, the file operation at the failpoint fails, once so many have passed it. Lockstep only."""
    changes_before: int | None = None
    """Only changes of the data directory by the program's first process count, and so many pass first. The disk is synced
    before the first one. Lockstep only."""


@dataclass
class FailpointAnswer:
    """The state of the failpoints after a request."""

    seen: dict[str, str] = field(default_factory=dict[str, str])
    """The failpoints that were passed since the last answer, each with its `Function.publisher`."""
    traced: bool = False
    """Whether any thread is still followed."""
    reached: str = ""
    ago_ns: int = 0
    """The armed failpoint that a thread has reached, and the time since then."""
    held_ns: int = 0
    """The length of the hold, or 0 until it has ended."""
