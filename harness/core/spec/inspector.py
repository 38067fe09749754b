"""`sunder.Inspector`: looks inside the nodes of a database that can report its own state."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from sunder.checkers.health.agreement import After, Means, Unit
from sunder.harness.core.spec.cluster import Cluster
from sunder.history.recorder import Recorder

OBSERVE_EVERY_NS = 499_999_999
"""The time between two observations. It is not a round number, because scheduled faults often start at round times. If an
observation and a fault had the same time, a replay could change their order.
"""

POLLS_BYTES_MAX = 32 << 20
"""The memory for what `Inspector.pack_changes` returns. A longer run loses its oldest polls."""


@dataclass(frozen=True)
class Acknowledged:
    """The writes that were acknowledged before a heal."""

    keys: Sequence[str] | None
    """The keys for which a replica may lack such a write. None if that may be any key."""
    has_put: Callable[[str, int], bool]
    """Whether the put with this key and id is among these writes. Ask only about puts that have taken effect."""
    has_deletes: Callable[[str], bool]
    """Whether this key has deletes, and all of them are among these writes."""
    find_lacking: Callable[[str, Collection[int]], set[int]]
    """Returns the ids of those puts that a replica with these values lacks, judged by what their clients had read."""


class Copy(NamedTuple):
    """What one replica holds of one key."""

    ids: tuple[int | str, ...]
    is_truncated: bool = False
    """Whether the key's vector clock has lost entries."""
    replicas: tuple[str, ...] = ()
    """All nodes that should store the key. Only `read_stored` sets it."""


class Moment(NamedTuple):
    """The time from which a convergence time counts."""

    round: int
    at_ns: int
    after: After = "heal"
    is_quiet: bool = False
    """Whether the clients rest from then on."""


@dataclass
class Lag:
    """A replica of a key that was behind after a moment. The times are those of the run."""

    node: str
    key: str
    """Either may be empty if it is unknown."""
    lacked_ns: int
    """The latest time at which it certainly was still behind."""
    arrived_ns: int | None = None
    """The time by which it had caught up. None while it is behind."""
    cause: str = ""
    """The mechanism that delivered its last write, such as "a hint"."""


class Source:
    """One way to observe the replicas after a moment. It never waits: the watcher polls it, and sets all time limits."""

    means: Means = "change log"
    unit: Unit = "keys"
    looks_back = False
    """Whether a poll also shows what has happened since the previous one, with exact times."""
    pause_ns_min = 50_000_000
    note = ""
    """Why no better source serves the run."""

    def __init__(self) -> None:
        self.lags: list[Lag] = []
        self.missing: Collection[str] = ()
        """The keys of which all replicas lack an acknowledged write. It may still arrive, and is otherwise lost."""
        self.nodes: tuple[str, ...] = ()
        """The nodes that are compared."""
        self.silent: tuple[str, ...] = ()
        """The nodes whose answers are needed, but missing."""
        self.known_ns: int | None = None
        """The time since which the lags are known. None until all nodes have answered."""
        self.written_ns: int | None = None
        """When clients last wrote, if their writes cannot be told from those before the heal. The time then counts from there."""
        self.changed_ns: int | None = None
        """When the nodes last made visible progress. A source that sets it gets more time while that goes on."""
        self.is_hopeless = False
        """Whether further polls could not show an agreement."""
        self.is_confirming = False
        """Whether the replicas seem to agree, and further polls only have to confirm that."""
        self.ready_ns = 0
        """Since when its nodes should answer. The watcher does not give up before."""
        self.proof = ""
        """A difference that has broken a guarantee of this source's own."""
        self.is_closed = False

    @property
    def has_agreed(self) -> bool:
        return self.known_ns is not None and all(lag.arrived_ns is not None for lag in self.lags)

    @property
    def is_done(self) -> bool:
        """Whether nothing is left to wait for."""
        return self.has_agreed and not self.missing

    @property
    def awaits_nodes(self) -> bool:
        """Whether silent nodes must get the whole recovery time, because the run cannot go on without them."""
        return False

    async def poll(self, *, is_last: bool) -> None:
        """Asks the nodes once, and updates the fields. Unless it `is_last`, it may stop at the first difference."""

    def describe(self, lag: Lag, after: After) -> str:
        return f"{lag.node} still lacked a write of {lag.key}{' from before the heal' if after == 'heal' else ''}"

    def close(self) -> None:
        """Called after the last poll."""
        self.is_closed = True


class Inspector:
    """Asks the nodes for what clients cannot see, such as the data of each replica. A run calls the methods in this order.

    Record the answers with `self.recorder.observe(name, value, key, node)`, so that checkers can judge them. Methods that
    are `async` here must stay so. This class itself sees nothing.
    """

    settled_quorum: Mapping[str, int] = {}
    """The quorum with which a read shows all that equal replicas hold, if the usual one may not: `r`, `pr` or both."""

    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self.cluster = cluster
        self.recorder = recorder

    async def watch(self, node: str, goes_on: Callable[[], bool]) -> None:
        """Records the state of a node regularly, while `goes_on` returns True: until the recovery has ended."""

    async def find_replicas(self, keys: Sequence[str]) -> Mapping[str, Sequence[str]] | None:
        """Returns the nodes that should store each key, so that faults can aim at them. None if they are unknown."""
        return None

    @property
    def sees_differences(self) -> bool:
        return type(self).find_differences is not Inspector.find_differences

    async def find_differences(self) -> Collection[str] | None:
        """Returns the parts of the data, such as token ranges, whose replicas differ now. None if that is unknown.

        This measures how long quiet replicas need to agree after each round. If the database `converges`, the step `quiesce`
        waits for it too. It is called often, so it should record nothing.
        """
        return None

    async def find_pending_keys(self) -> Collection[str] | None:
        """Returns the keys with writes that wait outside the replicas, such as hints. None if that is unknown.

        If the replicas of any other key are equal, a write that they lack is lost. It should record nothing.
        """
        return None

    @property
    def reads_replicas(self) -> bool:
        return type(self).read_stored is not Inspector.read_stored

    async def read_stored(self, node: str, keys: Sequence[str]) -> Mapping[str, Copy] | None:
        """Returns what a node stores for those of the keys of which it is a replica. None if it does not answer.

        It must repair nothing, and record nothing.
        """
        return None

    @property
    def forbids_reads(self) -> bool:
        """Whether sunder's own reads should wait, because they could repair replicas that it is timing."""
        return False

    @property
    def follows_writes(self) -> bool:
        return type(self).follow_writes is not Inspector.follow_writes

    def follow_writes(
        self, moment: Moment, find_acknowledged: Callable[[], Acknowledged]
    ) -> Sequence[Source]:
        """Returns the sources that show when the replicas get the writes before a moment. None of them may repair a replica.

        `find_acknowledged` knows only the writes that have begun so far. So call it again after the nodes have
        answered.
        """
        return ()

    async def is_settled(self) -> bool:
        """Whether the nodes have finished their repairs. The recovery lasts until this is True twice in a row."""
        return True

    def after_recovery(self) -> None:
        """Called when the recovery has ended, even if the nodes have not settled."""

    async def before_final_reads(self, keys: Sequence[str]) -> None:
        """Records what the nodes store. This comes first, because reads may repair replicas and hide differences."""

    def follow_repairs(self) -> Sequence[Source]:
        """Returns the sources that show when the repairs are over which the final reads have begun."""
        return ()

    async def after_final_reads(self) -> None:
        """Records what the reads have changed."""

    def pack_changes(self) -> bytes:
        """Returns what polls of the nodes have shown, for a red run's report. Only sunder's own inspectors have a format for this."""
        return b""

    def end_run(self) -> None:
        """Called before the nodes stop, also after an error."""
