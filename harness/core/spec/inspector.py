"""`sunder.Inspector`: looks inside the nodes of a database that can report its own state."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from sunder.checkers.health.agreement import Source, Unit
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.running_world import Unsupported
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


@dataclass
class Lag:
    """A replica of a key that lacked an acknowledged write after a heal. The times are those of the run."""

    node: str
    key: str
    """Empty if the key is unknown."""
    lacked_ns: int
    """The latest time at which it certainly still lacked such a write."""
    arrived_ns: int | None = None
    """The time by which it had all these writes, or newer ones that replace them. None while it still lacks one."""
    cause: str = ""
    """The mechanism that delivered the last of these writes, such as "a hint"."""


class Backlog:
    """The acknowledged writes that replicas lacked after one heal."""

    source: Source = "change log"
    unit: Unit = "keys"

    def __init__(self) -> None:
        self.lags: list[Lag] = []
        self.nodes: tuple[str, ...] = ()
        """The nodes that are followed."""
        self.silent: tuple[str, ...] = ()
        """The nodes whose first answer is still missing."""
        self.known_ns: int | None = None
        """The time since which the lags are known: the heal, or later. None until all nodes have answered."""
        self.written_ns: int | None = None
        """When clients last wrote, if their writes cannot be told from those before the heal. The time then counts from there."""

    @property
    def is_empty(self) -> bool:
        return self.known_ns is not None and all(lag.arrived_ns is not None for lag in self.lags)

    async def update(self) -> None:
        """Asks the nodes, and updates the fields. It must repair no replica, and record nothing."""

    def close(self) -> None:
        """Called after the last update."""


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
        """Returns the nodes that store each key, for faults that aim at `primaries of KEY`. None if they are unknown."""
        return None

    async def await_repairs(self, limit_ns: int) -> Mapping[str, object]:
        """Waits until every replica has all earlier writes, for the step `quiesce`. Called only if the database `converges`.

        Returns what is still missing after `limit_ns`, by kind. All values are empty if nothing is missing.
        """
        raise Unsupported("this database cannot show whether its replicas agree")

    @property
    def sees_differences(self) -> bool:
        return type(self).find_differences is not Inspector.find_differences

    async def find_differences(self) -> Collection[str] | None:
        """Returns the parts of the data, such as token ranges, whose replicas differ now. None if that is unknown.

        This measures how long quiet replicas need to agree after each round. It is called often, so it should record nothing.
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

    async def read_stored(self, node: str, keys: Sequence[str]) -> Mapping[str, Sequence[int | str]] | None:
        """Returns the ids of the values that a node stores for those of the keys of which it is a replica. None if it does
        not answer. It must repair nothing, and record nothing.
        """
        return None

    @property
    def forbids_reads(self) -> bool:
        """Whether sunder's own reads should wait, because they could repair replicas that it is timing."""
        return False

    @property
    def follows_writes(self) -> bool:
        return type(self).follow_writes is not Inspector.follow_writes

    def follow_writes(self, healed_ns: int, find_acknowledged: Callable[[], Acknowledged]) -> Backlog:
        """Returns the backlog of a heal. This measures the convergence time while clients go on.

        `find_acknowledged` knows only the writes that have begun so far. So call it again after the nodes have
        answered.
        """
        raise Unsupported("this database cannot show which writes its replicas have")

    async def is_settled(self) -> bool:
        """Whether the nodes have finished their repairs. The recovery lasts until this is True twice in a row."""
        return True

    def after_recovery(self) -> None:
        """Called when the recovery has ended, even if the nodes have not settled."""

    async def before_final_reads(self, keys: Sequence[str]) -> None:
        """Records what the nodes store. This comes first, because reads may repair replicas and hide differences."""

    async def after_final_reads(self) -> None:
        """Records what the reads have changed."""

    def pack_changes(self) -> bytes:
        """Returns what polls of the nodes have shown, for a red run's report. Only sunder's own inspectors have a format for this."""
        return b""
