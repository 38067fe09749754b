"""The guarantees that a system can declare in the header of a history (docs/reference/history-format.md).

If a guarantee is malformed, its checker reports the mistake and does not judge the history.
"""

from typing import Annotated, Any, Literal, get_args

import msgspec

from sunder.history.history import History, Operation, get_guarantee_options

Replicas = Annotated[int, msgspec.Meta(ge=0)]

Losses = Literal[
    "causal", "lww", "lww-skewed", "register", "register-skewed", "register-causal", "register-unordered"
]
"""The rules for which writes may replace an earlier write (docs/reference/checkers.md).

The last four are for plain registers (checkers/registers/overwrites.py).
"""

SessionKind = Literal["read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads"]

SESSION_KINDS: tuple[SessionKind, ...] = get_args(SessionKind)

Consistency = Literal["eventual", "serializable", "sequential", "ordered-sequential", "linearizable"]
"""The consistency levels of sets, counters, banks and ids, weaker ones first (checkers/consistency.py)."""

CONSISTENCY_LEVELS: tuple[str, ...] = get_args(Consistency)


class ConvergenceGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    after: Literal["full-read", "handoff", "anti-entropy", "delivery", "replication"] = "full-read"
    bound_seconds: float | None = None
    delivery: bool = True
    reaps: bool = False
    one_ring: bool = False
    comes_to_rest: bool = False
    digests_seconds: float | None = None
    same_hashes: bool = True
    """Whether equal data has equal digests on all nodes. If not, the convergence time cannot be measured."""
    seconds_max: Annotated[float, msgspec.Meta(gt=0)] | None = None
    """The maximum time from each heal until all replicas agree."""


class SiblingGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    siblings_max: Annotated[int, msgspec.Meta(ge=1)] | None = None
    """The most values that one answer may have."""
    clock_entries: Annotated[int, msgspec.Meta(ge=1)] | None = None
    """How many entries a vector clock keeps when it is truncated."""


class DurabilityGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    w: Replicas = 1
    pw: Replicas = 0


REPLICATION = "replication"
"""The entry of the guarantees that the checkers of single replicas share. By itself, it adds no obligation."""


class ReplicationGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    durable: bool = False
    """Whether a value survives a crash of its node, once the node has shown it for a second."""
    copies: Replicas = 0
    """How many nodes store a write when it is acknowledged. 0 if that is unknown."""
    strict: bool = False
    """Whether these nodes are replicas of the key, and show the write at once. If they are `durable`, they have synced it."""
    grace_seconds: Annotated[float, msgspec.Meta(gt=0)] | None = None
    """The age at which tombstones may be removed."""


class BankGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    total: int | None = None
    negative: bool = False
    consistency: Consistency = "eventual"
    """How stale the balances that a client reads may be (checkers/consistency.py)."""


class QueueGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    order: Literal["any", "fifo"] = "any"
    delivery: Literal["exactly-once", "at-least-once"] = "exactly-once"
    """With `at-least-once`, a message may be delivered twice."""
    initial: tuple[str | int | float | bool, ...] = ()
    """The messages that were in the queue before the test."""


class UniqueIdsGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    consistency: Consistency = "eventual"
    """With `linearizable`, an id is greater than all ids that were returned before its request began."""


class LoadGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of `guarantees["availability"]`."""

    operations: tuple[str, ...] = ()
    """The operations that clients must send before the heal. They are set if the client has its own `load`."""
    failover_seconds_max: Annotated[float, msgspec.Meta(ge=0, le=1e9)] | None = None
    """The maximum time until the others accept writes while one node is away. 0 if the run cannot test that."""
    failover_if: tuple[str, ...] = ()
    """The states in which a running node counts as unavailable: `deaf` (it sends but does not receive) and `hung-disk`."""


class LockGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    lease: bool = False


class RegisterGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of `guarantees["linearizability"]` (docs/reference/history-format.md)."""

    initial: str | int | float | bool | dict[str, str | int | float | bool] | None = None
    """The initial value of every register. None means empty. A dict maps keys to initial values. Registers
    that it does not contain begin empty."""
    nil_reads: Literal["nothing", "anything"] = "nothing"
    """The meaning of a get that returned no value. With `nothing`, the register was empty. With `anything`, it may have
    held any value."""
    failed_cas: Literal["nothing", "observes"] = "nothing"
    """With `observes`, a failed compare-and-set proves that the register did not hold the expected value."""
    model: str = ""
    """The name of the user's model (checkers/models.py). By default, each key is a register."""
    consistency: Literal["linearizable", "regular"] = "linearizable"
    """Whether registers must be linearizable, or only regular (`RegularRegister`)."""
    unread: Literal["unknown", "valid"] = "unknown"
    """The verdict if no read succeeded."""
    versions: Literal["", "rising", "exact"] = ""
    """What the numbers in `meta["version"]` of the answers must satisfy (checkers/registers/versions.py)."""

    def first(self, key: Any) -> str | int | float | bool | None:
        """Returns the initial value of a register."""
        return self.initial.get(str(key)) if isinstance(self.initial, dict) else self.initial


class SessionGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the guarantee.

    `n` is the number of primary replicas of each key. Operations that do not set their own quorums use `r`, `w`, `pr` and
    `pw`.
    """

    n: Replicas = 0
    r: Replicas = 1
    w: Replicas = 1
    pr: Replicas = 1
    pw: Replicas = 1
    strict: bool = False
    """Whether only primary replicas answer, so that R and W mean the same as PR and PW."""
    blocking: bool = True
    """Whether a read copies its result to R primary replicas before it returns."""
    regular: bool = False
    """Whether a read must show everything that any client wrote or read before. If false, it must show at least what
    its own session wrote or read before."""
    kinds: tuple[SessionKind, ...] = SESSION_KINDS
    """The session guarantees that the system gives."""

    def reach(self, op: Operation) -> int:
        """Returns the number of primary replicas that certainly took part in an operation."""
        asked = op.invoke.meta
        if op.f == "get":
            any_, primaries, r, pr = asked.get("r"), asked.get("pr"), self.r, self.pr
            if asked.get("final"):
                return self.n or 1
        else:
            any_, primaries, r, pr = asked.get("w"), asked.get("pw"), self.w, self.pw
        certain = pr if primaries is None else primaries
        return max(certain, r if any_ is None else any_) if self.strict else certain


class CounterGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    reads: Literal["all", "final"] = "all"
    initial: int | dict[str, int] = 0
    """The initial value of every counter. A dict maps keys to initial values. Counters that it does not contain begin
    with 0."""
    consistency: Consistency = "eventual"

    def first(self, key: Any) -> int:
        """Returns the initial value of a counter."""
        return self.initial.get(str(key), 0) if isinstance(self.initial, dict) else self.initial


class SetGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of `guarantees["set_full"]`."""

    reads: Literal["all", "last"] = "all"
    """With `last`, reads may show an element twice, or show an element whose add failed. Jepsen's checker `set`, which
    judges only the last read, allows this too."""
    unread: Literal["unknown", "valid"] = "unknown"
    """The verdict if an element became known too late to appear in any read."""
    preloaded: bool = False
    """Whether a set may contain elements from before the test. All reads must show these elements. To recognise
    them with certainty, the checker needs at least two reads, one of them before the first add."""
    everywhere: bool = False
    """Whether the last final read of each client must show every element, because each client reads its own replica."""
    consistency: Consistency = "eventual"


class PropertiesGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The user's own properties. Each dict maps the name of a property to a sentence that describes it."""

    always: dict[str, str] = {}
    grows: dict[str, str] = {}
    """Numbers that never become smaller on a node."""
    sometimes: dict[str, str] = {}
    """Things that should happen at least once, although not in every run."""


class ExpectedExit(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An exit that is no bug, such as `ExpectedExit("disk-full", "No space left")`.

    It is expected on the nodes that a fault of the family `fault` hits, during this fault and the node's next start.
    The node's log must contain the text `log` at that time, in upper or lower case.
    """

    fault: str
    log: Annotated[str, msgspec.Meta(pattern=r"\S.{2,}\S")]
    after_seconds: Annotated[float, msgspec.Meta(ge=0, le=120)] = 0
    """How long after the end of the fault the node may exit. For example, a node notices a pause only afterwards."""
    any_node: bool = False
    """Whether a fault on another node may cause the exit too."""


class CrashGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    expected: tuple[ExpectedExit, ...] = ()
    stopping_faults: tuple[str, ...] = ()
    """The user's own faults that affect processes. Their commands may shut a node down."""


class DigestsGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    seconds_max: Annotated[float, msgspec.Meta(gt=0)] = 30.0
    """How long the digest of a member may stay unchanged while it differs from that of another member."""


class OutageGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    seconds_max: Annotated[float, msgspec.Meta(gt=0)]
    """The maximum time without service after a fault."""


class ResourceGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The most that each node may use."""

    memory_bytes_max: Annotated[int, msgspec.Meta(gt=0, le=2**62)] | None = None
    disk_bytes_max: Annotated[int, msgspec.Meta(gt=0, le=2**62)] | None = None
    files_max: Annotated[int, msgspec.Meta(gt=0, le=2**62)] | None = None
    latency_seconds_max: Annotated[float, msgspec.Meta(gt=0, le=1e9)] | None = None
    """The limit for the 99th percentile of the node's successful operations."""

    def by_resource(self) -> dict[str, int]:
        """Returns the limits that are set. The one for latency is in nanoseconds."""
        limits = {
            "memory": self.memory_bytes_max,
            "disk": self.disk_bytes_max,
            "files": self.files_max,
            "latency": round((self.latency_seconds_max or 0) * 1e9),
        }
        return {name: limit for name, limit in limits.items() if limit}


def guarantee_of[T](history: History, checker: str, kind: type[T]) -> T:
    """Returns the guarantee that a checker judges. Options that the header does not declare have their default values."""
    return msgspec.convert(get_guarantee_options(history, checker), kind)
