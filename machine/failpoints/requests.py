"""The requests that sunder can send to the failpoint tracer of a node, and their answers. They are the same in every world."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

NAMES_SUFFIX = ".names"
"""On a real node, the demangled names are in the file that has the path of the tracer's folder and this suffix."""

Action = Literal[
    "attach",  # starts to trace the node's processes
    "learn",  # records all failpoints that they pass
    "arm",  # holds the first thread that reaches one of the given failpoints
    "poll",  # changes nothing
    "leave",  # removes all breakpoints, and lets all threads go on
]


@dataclass(frozen=True)
class FailpointRequest:
    """An action with its arguments."""

    do: Action
    roots: Sequence[int] = ()
    directory: str = ""
    """`attach` traces the processes `roots` and their descendants. `directory` is their data directory."""
    peers: Sequence[str] = ()
    """The nodes of the database, as opposed to the machines of clients."""
    failpoints: list[str] = field(default_factory=list[str])
    hold_ns: int = 0
    """`arm` holds a thread at one of the `failpoints` for this time."""
    freeze: bool = False
    """Whether all processes pause after the hold, so that sunder can kill them in this state."""
    fails_after: int | None = None
    """Makes the file operation at the failpoint fail instead of holding it, after skipping this many matches. Lockstep only."""
    changes_before: int | None = None
    """Restricts the failpoints to changes of the data directory by the program's first process, and skips this many of them.

    The disk is synced before the first change. Lockstep only.
    """


@dataclass
class FailpointAnswer:
    """The state of the failpoints after a request."""

    seen: dict[str, str] = field(default_factory=dict[str, str])
    """The failpoints that were passed since the last answer, each with its `Function.publisher`."""
    traced: bool = False
    """Whether any thread is still being traced."""
    reached: str = ""
    ago_ns: int = 0
    """The armed failpoint that a thread has reached, and the time since then."""
    held_ns: int = 0
    """The length of the hold, or 0 until it has ended."""
    mangled: list[str] = field(default_factory=list[str])
    """The new symbols that the tracer of a real node needs a name for. Their functions are no failpoints until then."""
