"""The messages between the pool and its workers."""

from collections.abc import Mapping
from typing import NamedTuple

from sunder.harness.core.spec.client import Node
from sunder.workloads.workload import Options


class Routes(NamedTuple):
    """Tells a worker where to send its requests. The pool sends new routes whenever they change."""

    number: int
    """The number of the worker."""
    nodes: tuple[Node, ...]
    choices: Mapping[Node | None, Node | None]
    """Maps the node to which the client is connected, or None, to the node for its next request."""


class Job(NamedTuple):
    """Starts a worker."""

    process: int
    """The process number of its first operation."""
    concurrency: int
    workload: str
    options: Options
    suffix: str
    value_bytes_max: int
    understood: set[str]
    """The client's methods that have returned a correct answer."""
    zero_ns: int
    """The value of `time.monotonic_ns` when the run began."""
    routes: Routes


class Abandon(NamedTuple):
    """Ends a worker, although its call has not returned."""

    number: int


STOP = b""
"""The ticket that ends a worker. A ticket is a datagram from the pool; every other one is an encoded `Ask`."""

# Workers write events as lines of JSON. They send notes to the pool in the same stream. A note has the form of an
# event: its process is the worker's number as a string, and its `f` is one of the names below.

CONNECTING = "connecting"
"""The value says whether the client is connecting. If so, it has not sent the open request."""

LEARNED = "learned"
"""The value has the client's methods that have returned a correct answer, followed by the arguments for `sockets.add`."""

PIECE = "piece"
"""The value is one piece of output that is too long for an atomic write. The key is true for the last piece."""

ENDED = "ended"
"""The worker will write no further event, and make no further call."""

MISTAKE, ERROR = "mistake", "error"
"""The worker ends because of a UsageError, or because of another exception. The value is the message."""
