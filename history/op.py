"""The records of a history: a header that describes the run, and one event for each invocation and completion."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from sunder.history import versions
from sunder.history.errors import ClassifiedError, ErrorClass, classify_text

Int64 = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
"""A 64-bit integer. Larger numbers do not fit into the columns of a history."""

Process = Int64 | str
"""Who performs an operation. Clients have numbers. After an operation with the outcome `info`, the client gets a new
number. The nemesis, the probe and a few special clients have names. For example, `reader` performs the final
reads."""

NEMESIS = "nemesis"
"""The process that injects and heals faults."""

PROBE = "probe"
"""The process that inspects the nodes directly, without going through the store's client API."""

READER = "reader"
"""The process that makes the final reads. If the final reads go through every node, `reader-n1` reads through n1. On
real nodes, several reads run at the same time, so there are further readers with names such as `reader-n1/2`."""

AUDITOR = "auditor-"
"""The first word in the names of the processes that read keys before the run ends, such as those of a round."""

AUDITED = "audited"
"""The observation that follows the reads of retired keys. Its value is their generation, which can now be judged."""

SETTLE = "settle"
"""The nemesis's operation that ends a round. It lasts until the cluster has recovered and was examined."""

ENDED_EARLY = "ended-early"
"""The name of an event that says why a run had fewer rounds than planned."""

SHORT_VALUES = "short-values"
"""The kind of observation that says why a run with `large_values` has none."""

SAME_KEYS = "same-keys"
"""The name of an observation that says why no key has retired, although the run needed that."""

BACKUP = "backup"
"""The family of the fault that takes a backup. Healing this fault restores the backup (checkers/health/restore.py)."""


MAINTENANCE = "maintenance"
"""The family of the nemesis's operations that begin an administrative operation, such as a compaction. Observations
with this name say how they ended."""

FIRST_START = "first-start"
"""The family of the crashes that come before the run, in a node's very first start. `excluded_faults` accepts this name."""

LEFT_OUT = "left-out"
"""The name of an event for a planned fault that was not injected, because the run ended too early."""

FAILURE = "harness-error"
"""The name of an event for an error of sunder. Its value says whether the error ended the run early."""

SHARED_PROCESS = "shared-process"
"""The name of an observation that says why the clients had no processes of their own, although the rate was high."""

HOLD = "hold_ns"
"""The field of `meta` that says how long a client holds a lock, or keeps a transaction open."""

Type = Literal["invoke", "ok", "fail", "info"]
"""`ok`: the operation took effect. `fail`: it did not take effect, and never will. `info`: the outcome is unknown,
and the operation may still take effect at any time."""


def is_auditor(process: Process) -> bool:
    return isinstance(process, str) and process.startswith(AUDITOR)


class Op(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """An event of a history: the invocation or the completion of an operation."""

    # `gc=False` exempts events from garbage collection, which halves the time to load a history. This is safe because JSON
    # values cannot form reference cycles.

    process: Process
    """The number of the client, or the name of another process, such as `nemesis`."""
    type: Type
    """`invoke`, or the outcome: `ok` if the operation took effect, `fail` if it never will, `info` if this is unknown."""
    f: str
    """The operation's name, such as `get` or `put`."""
    key: Any = None
    """The key of the object that the operation reads or writes, if it has one."""
    value: Any = None
    """The operation's argument. In the completion of a read, its result."""
    error: str | None = None
    """The reason for `fail` or `info`."""
    node: str | None = None
    """The node that the client was connected to."""
    meta: dict[str, Any] = {}
    """More data for checkers. Which fields it has depends on the operation."""
    time: Int64 = 0
    """Nanoseconds since the run began. Checkers must not order events by this time, because clocks may run backwards."""
    index: int = -1
    """Position in the history, from 0. This is the order of events."""
    error_class: ErrorClass | None = None
    """What kind of error a client has met. Checkers read `Operation.error_class`, which has a default."""

    def complete_as(
        self,
        type: Literal["ok", "fail", "info"],
        value: Any = None,
        *,
        error: str | ClassifiedError | None = None,
        error_class: ErrorClass | None = None,
        **meta: Any,
    ) -> Op:
        """Returns the completion of this invocation. The recorder sets its time and index.

        `error` is a text, or a `Definite` or `Indefinite`, which brings its class. A client's error without a class gets
        the default one.
        """
        if isinstance(error, ClassifiedError):
            error, error_class = str(error), error_class or error.error_class
        if error and not error_class and self.process not in (NEMESIS, PROBE):
            error_class = classify_text(error)
        return Op(self.process, type, self.f, self.key, value, error, self.node, meta, 0, -1, error_class)

    def through(self, node: str) -> Op:
        """Fills in the node. A client that waits for a leader does not know it when the operation begins."""
        return msgspec.structs.replace(self, node=node) if self.node == "" else self


FORMAT = "sunder-history"

OWN_SYSTEMS = ("dynamo", "txdb")
"""The databases whose code is a part of sunder."""

BUILT_IN = "dynamo"
"""The name of the built-in Dynamo store."""


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """What checkers learn about a run in addition to its events.

    The header contains no dates or paths, so equal runs have equal headers.
    """

    format: str = FORMAT
    version: int = versions.HISTORY.version
    name: str = "run"
    world: str = "sim"
    simulated: bool | None = None
    """Whether the run was in the simulator (false in lockstep). Then all times are exact, and clocks differ only by faults."""
    restarts_nodes: bool = False
    """Whether the world starts killed nodes again by itself, as Kubernetes does."""
    system: str = BUILT_IN
    has_quorums: bool | None = None
    """Whether each key has its own replicas, and each final read has asked all of them."""
    workload: str = ""
    seed: int = 0
    nodes: tuple[str, ...] = ()
    supporting: tuple[str, ...] = ()
    """Those of the nodes that get faults but no clients, such as coordinators and proxies."""
    others: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The services that run beside the nodes, and get neither clients nor faults."""
    guarantees: dict[str, Any] = {}
    """Maps a checker's name to the guarantee that it judges (docs/reference/checkers.md). A checker without a guarantee only
    collects statistics, and reports no anomalies."""
    families: tuple[str, ...] = ()
    """The requested families of faults."""
    mechanisms: dict[str, str] = {}
    """Describes how the faults of each family were injected in this run."""
    config: dict[str, Any] = {}
    obligations: tuple[str, ...] = ()
    """The names of all that the run must prove (checkers/obligations.py). They are fixed before the run starts."""
    waived: dict[str, str] = {}
    """The obligations that the user has waived, with the reasons."""
    checkers: tuple[str, ...] = ()
    """The checkers that the user has named. If there are any, no other checker measures anything."""
    windows: bool | msgspec.UnsetType = msgspec.UNSET
    """True if each generation of keys is judged alone (workloads/keys.py)."""
    keeps_books: bool | msgspec.UnsetType = msgspec.UNSET
    """True if every failed operation must be accounted for. Every run sets it."""
    known_errors: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The user has said that errors with these words need no fault."""

    @property
    def watched(self) -> tuple[str, ...]:
        """The nodes and the other services. The exits and the logs of all of them are judged."""
        return (*self.nodes, *(self.others or ()))

    @property
    def serving(self) -> tuple[str, ...]:
        """The nodes that clients use."""
        return tuple(node for node in self.nodes if node not in self.supporting)

    def __post_init__(self) -> None:
        # A header that was written by hand may name only the world and the database.
        if self.simulated is None:
            msgspec.structs.force_setattr(self, "simulated", self.world == "sim")
        if self.has_quorums is None:
            msgspec.structs.force_setattr(self, "has_quorums", self.system == BUILT_IN)
