"""The optional parts of a `sunder.Database`, such as its timing or its backups. Most databases need few of them."""

import inspect
from collections.abc import Mapping
from typing import Any, Self, cast

from sunder.checkers.guarantees import ExpectedExit
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import Option, collect_options, option
from sunder.harness.core.spec.client import Node, check_type
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.inspector import Inspector
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault

PARTS = "_sunder_parts"
"""The attribute in which each database keeps its own copies of its parts, by their topics."""


class Part:
    """One topic of a database. Assign it to an attribute of the database's class, whose name is up to you:

        timing = sunder.Timing(restart_seconds=120)

    For methods and computed values, derive a class from the topic, and assign an object of this class. The names of its
    own helpers must begin with `_`. If a database derives from another, its part overrides only the values and methods
    that it names, and inherits the rest.
    """

    database: Any
    """The database that this part belongs to."""

    def __init__(self, **values: Any) -> None:
        """Raises UsageError for an unknown name, or a value of the wrong type."""
        _check(type(self), values)
        vars(self).update(values)

    def __init_subclass__(cls) -> None:
        if Part not in cls.__bases__:
            mixins = (each for each in cls.__mro__ if each not in _find_topic(cls).__mro__)
            _check(cls, {name: v for each in mixins for name, v in vars(each).items() if name[0] != "_"})

    def __get__(self, database: object, _owner: type) -> Self:
        return self if database is None else cast("Self", _find_topic(type(self)).of(database))

    @classmethod
    def of(cls, database: object) -> Self:
        """Returns this part of a database, or of its class. It has the default values if the database does not declare it."""
        if not isinstance(database, type):
            parts: dict[type, Self] = vars(database).setdefault(PARTS, {})
            if cls not in parts:
                parts[cls] = cls.of(type(database))
                parts[cls].database = database
            return parts[cls]
        found = cls()
        for each in (each for owner in reversed(database.__mro__) for each in vars(owner).values()):
            if isinstance(each, cls):
                found = _overlay(found, each)
        return found


def _overlay[P: Part](older: P, newer: P) -> P:
    """Returns a part with the values and methods that `newer` names. It has the others from `older`."""
    old, new = type(older), type(newer)
    kind = (
        old if issubclass(old, new) else new if issubclass(new, old) else type(new.__name__, (new, old), {})
    )
    # An instance attribute cannot override a property of its class, so put such values into a new subclass.
    if hidden := {n: v for n, v in vars(newer).items() if isinstance(getattr(kind, n, None), property)}:
        kind = type(kind.__name__, (kind,), hidden)
    named = {name for each in new.__mro__ if each not in old.__mro__ for name in vars(each)}
    found = cast("P", object.__new__(kind))
    vars(found).update(
        {name: value for name, value in vars(older).items() if name not in named} | vars(newer)
    )
    return found


def list_names(topic: type[Part]) -> list[str]:
    """Returns the attributes and methods that users can set in a topic."""
    return [name for name in vars(topic) if name[0] != "_"]


def _find_topic(kind: type[Part]) -> type[Part]:
    return next(each for each in kind.__mro__ if Part in each.__bases__)


def _check(kind: type[Part], values: Mapping[str, Any]) -> None:
    topic = _find_topic(kind)
    for name, value in values.items():
        if name not in list_names(topic):
            unknown = refuse_unknown("name", name, list_names(topic))
            raise UsageError(f"{kind.__name__} has an {unknown} (begin your own names with `_`)")
        check_type(kind, name, value, inspect.getattr_static(topic, name))


class Deployment(Part):
    """How many nodes run, and what they need."""

    nodes_min: int = 1
    """The smallest number of nodes that form a cluster."""
    nodes_max: int | None = None
    """The largest number of nodes that form a cluster. It is 1 for a server without replication."""
    sizes: tuple[int, ...] = ()
    """The numbers of nodes that campaigns choose from. By default, they are 1, 3 and 5."""
    start_order: str = "together"
    """How the nodes start: `together`, `first-alone` (the others start when the first node accepts clients), or
    `one-by-one`. For a compose file, use `depends_on`."""
    health_path: str = ""
    """An HTTP path on the database's port that has the status 200 when a node is ready. By default, a client must connect."""
    roles: Mapping[str, str] = {}
    """The roles of the compose file's services, such as `{"db*": "node", "zookeeper": "support", "web": "other"}`.
    Nodes get clients and faults, supporting nodes only faults. sunder chooses the roles that are not named."""
    variables: Mapping[str, str] = {}
    """The values of variables in the compose file. As a property, this passes options to the services."""
    data_mb: int = 1024
    """The size of the directory `data`, which is kept in memory."""
    isolated: bool = True
    """Whether the nodes can reach only each other. Otherwise they may find old data, so each run uses new keys."""


class Timing(Part):
    """How long the database may take. The defaults suit a database that starts and fails over within seconds."""

    start_seconds: float = 300.0
    """The maximum time from the start of the nodes until all of them serve clients."""
    formation_seconds: float = 20.0
    """The maximum time until a write through one node is seen through all nodes that serve reads, before the first fault."""
    restart_seconds: float = 60.0
    """The maximum time until a restarted node serves clients again."""
    stop_seconds: float | None = None
    """The limit for each orderly stop, like `stop_grace_period` in a compose file. A node that outlasts it is killed, and
    the run is invalid. If neither is set, sunder kills after 16 s, and does not hold the damage against the database."""
    last_read_seconds: float = 30.0
    """The maximum time from the recovery until all keys are readable."""
    nemesis_interval_seconds: float = 5.0
    """The default time between bursts of faults. Slow databases need a longer time to recover."""
    election_seconds: float | None = None
    """The time after which nodes give up on a silent leader. In dense rounds, all times are multiples of it. By default,
    it is a fifth of the time between bursts."""
    repair_seconds: float | None = None
    """Without a leader: the time between two repairs in the background, such as rounds of anti-entropy. Dense rounds keep
    nodes away, and leave keys idle, for about as long as this period and the next two."""
    hint_window_seconds: float | None = None
    """Without a leader: how long the other nodes keep hints for a node that is away."""
    grace_seconds: float | None = None
    """Without a leader: the age at which tombstones may be removed."""


class Replication(Part):
    """How the database spreads its data. By default, every node has every key, and serves clients."""

    replicas_agree: bool = False
    """Whether every node that answers a read returns the latest data, once clients have stopped writing. Differences
    count as bugs only if this is True, or if a register guarantees to converge."""
    standbys_serve: bool = True
    """Whether nodes that do not lead accept connections. If this is False, a node without an open port counts as ready
    while another node leads. The client then needs a method `leader`."""
    read_every_node: bool = True
    """Whether clients read through every node, to prove that the cluster has formed and that the replicas agree.
    Otherwise convergence is not judged, and the obligation `formation` stays open, unless an inspector replaces these reads."""
    replicas: int | None = None
    """The number of nodes that store each key. None if every node has every key."""
    copies_min: int = 2
    """The minimum number of nodes that store an acknowledged write. Destructive faults hit fewer nodes than this."""
    strict_quorums: bool = False
    """Whether `read_replica` shows a write on `copies_min` of the key's own replicas as soon as it is acknowledged, so that
    no hint counts. With `durable_replicas`, they have also synced it. sunder then counts the copies."""
    durable_replicas: bool = False
    """Whether a value survives every crash of a node, once `read_replica` has shown it there for a second."""
    converges: bool = False
    """Whether the replicas become equal without reads, so that the inspector can wait for this between faults."""

    def find_leader(self, cluster: Cluster) -> str:
        """Returns the name of the leader at once, or "" if none is known. By default, the clients' `leader` says it."""
        return cluster.leader.name if cluster.leader else ""


class Tolerance(Part):
    """Which faults and values the database tolerates, and how it may react to them."""

    survives: tuple[str, ...] = ()
    """The faults among `wipe`, `rollback`, `rot` and `fsync` after which the guarantees still hold."""
    excluded_faults: Mapping[str, str] = {}
    """The families of faults after which the guarantees do not hold, each with the reason. sunder refuses them."""
    expected_exits: tuple[ExpectedExit, ...] = ()
    """The exits that are not bugs, such as `(sunder.ExpectedExit("disk-full", "No space left"),)`."""
    needs_restart: tuple[str, ...] = ()
    """The harms among `disk-full`, `disk-error` and `file-error` after which a node works again only if it is restarted.
    Their heal then kills the node, and starts it."""
    protected: tuple[str, ...] = ()
    """The nodes that random faults must not stop or damage. Partitions and slow links still affect them."""
    fails_over: bool = False
    """Whether the others must accept writes while any one of three or more nodes is away. Dense rounds test this."""
    no_failover_if: tuple[str, ...] = ()
    """The exceptions to `fails_over`: a node that sends but does not receive (`deaf`), or whose fsync hangs (`hung-disk`)."""
    value_bytes_max: int | None = None
    """The size of the largest text that some jobs of a campaign write, or 0 for short values only. By default, a trial finds
    out what the database and its client accept."""


class Diagnostics(Part):
    """What the nodes report about themselves, and which of their files the run folder keeps."""

    logs: tuple[str, ...] = ()
    """Log files that sunder does not find itself, such as `("/srv/db/trace-*",)`. If `start` starts the database, the
    first one is read instead of its standard error or the journal, and must have no `*`."""
    alarm_lines: tuple[str, ...] = ()
    """Regular expressions for log lines that fail the test, such as `("checksum mismatch",)`."""
    known_lines: tuple[str, ...] = ()
    """Regular expressions for single alarms that are known, and do not count. They excuse no exit and no other line."""
    logs_only_bugs: bool = False
    """Whether every traceback and every disk error in a log is an alarm. Most databases also log harmless ones."""
    collect: tuple[str, ...] = ()
    """Files and folders to copy from each node into the run folder, such as `("/cover", "/data/core.*")`. sunder first
    stops the nodes with SIGTERM, unless they must continue. A relative path is one beside the node's `files`."""
    metrics_path: str = ""
    """An HTTP path on the database's port with metrics in Prometheus' text format. The run folder keeps samples of them."""
    inspector: type[Inspector] = Inspector
    """The class that looks inside the nodes, if they can report their state."""

    def decode(self, content: bytes) -> str | None:
        """Returns one line for a message or a write to a file, which an explanation shows. With None, sunder guesses."""
        return None


class Releases(Part):
    """Which release of the database runs. Without an image, users can choose the first three values with `--option`."""

    release: str = option("folder with another release of the database; the nodes run its programs", "")
    upgrade_to: str = option("folder with the release to which the fault `rolling-upgrade` upgrades", "")
    arguments: str = option("more arguments for the database's program", "")
    software: Mapping[str, str] = {}
    """The versions of the tested software by name. By default, sunder asks the nodes."""

    @property
    def release_folders(self) -> list[str]:
        """The local folders with unpacked releases, which sunder copies to the nodes."""
        return [each for each in (self.release, self.upgrade_to) if each]


RELEASE_OPTIONS = collect_options(Releases)


class Membership(Part):
    """How nodes leave the cluster and join it again, for `--nemesis membership`. The methods may be `async`."""

    joins: int = 0
    """0 if `command` describes a node of the original cluster. Otherwise, a number that is different for each join."""

    def leave(self, cluster: Cluster, node: Node) -> Any:
        """Removes a node from the cluster."""
        raise NotImplementedError

    def join(self, cluster: Cluster, node: Node) -> Any:
        """Tells the cluster that a node with an empty disk is about to join it. May be called again after an error.

        Afterwards, the database's `command` is called with `joins` set, and the node starts.
        """
        raise NotImplementedError

    def joined(self, cluster: Cluster, node: Node) -> Any:
        """Called when a new member serves clients. Write it if the database does not move data to new members itself."""

    def members(self, cluster: Cluster) -> Any:
        """Returns the names or addresses of all members, as the database reports them. They prove that a node left or joined."""

    async def change_members(self, cluster: Cluster, change: RingFault) -> Evidence:
        """Makes a whole membership change, by default with the four methods above. Write it to let spare nodes join.

        sunder trusts the evidence that it returns.
        """
        return await cluster.change_members(change)


class Backups(Part):
    """How to take a backup and restore it, for `--nemesis backup`. The methods may be `async`."""

    def back_up(self, cluster: Cluster) -> Any:
        """Takes a backup, and returns it or its location."""
        raise NotImplementedError

    def restore(self, cluster: Cluster, backup: Any) -> Any:
        """Replaces all data with the backup. May be called again after an error."""
        raise NotImplementedError


class Choices(Part):
    """The options of a database. sunder fills this part from the attributes that `sunder.option` declares."""

    declared: Mapping[str, Option] = {}
    """The options that are attributes of the database. Its client may declare more."""
    complete: Mapping[str, Option] | None = None
    """All options, if the database takes them from a struct instead."""
    chosen: Mapping[str, Any] = {}
    """The options that differ from their defaults, by name."""

    def draw(self) -> Mapping[str, Any]:
        """Returns the options whose values the seed of the test has chosen. The history records them."""
        return {}
