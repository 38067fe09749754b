"""`sunder.Database`: how to start a database, how to administer it, and what it guarantees."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from sunder.checkers.guarantees import ExpectedExit
from sunder.harness.common.options import option
from sunder.harness.core import guarantees
from sunder.harness.core.client import Client, Node
from sunder.harness.core.declaration import Declaration
from sunder.harness.core.inspector import Inspector
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster


class Database(Declaration):
    """A database under test. All attributes and methods are optional, and most methods may be `async`.

    The constructor takes the options of the database and of its client, as in `Etcd(reads="local")`. During a run,
    `self.test` is the `sunder.Test`.
    """

    name: ClassVar[str] = ""
    """The name for `--system`. By default, the name of the class in lower case."""
    client: ClassVar[type[Client] | None] = None
    """The class of its clients. By default, the class in the same file that derives from `sunder.Client`."""
    inspector: ClassVar[type[Inspector]] = Inspector
    """The class that looks inside the nodes, if they can report their state."""

    # The nodes. Set one of the first four, unless the world has running nodes.

    image: ClassVar[str] = ""
    """The Docker image of a node. The image needs no shell and no tools."""
    compose: ClassVar[str] = ""
    """The path of a compose file, relative to the Python file with this class."""
    packages: ClassVar[tuple[str, ...]] = ()
    """Debian packages or Maven artifacts that contain the database. `command` then starts the nodes."""
    start: ClassVar[str] = ""
    """The command that starts the database on a host where it is installed, such as `systemctl start postgresql`."""
    stop: ClassVar[str] = ""
    """The command that stops the database on such a host."""
    tools: ClassVar[tuple[str, ...]] = ()
    """Debian packages with programs for the shell of the emulated machine. The nodes work without them."""
    port: ClassVar[int] = 0
    """The port for clients."""
    health_path: ClassVar[str] = ""
    """An HTTP path on this port that has the status 200 when a node is ready. By default, a client must connect."""
    metrics_path: ClassVar[str] = ""
    """An HTTP path on this port with metrics in Prometheus' text format. The run folder keeps samples of them."""
    data: ClassVar[str] = ""
    """The directory with the database's files. Disk faults need it. Without an image, sunder provides one."""
    data_mb: ClassVar[int] = 1024
    """The size of the directory `data`, which is kept in memory."""
    logs: ClassVar[tuple[str, ...]] = ()
    """Log files that sunder does not find itself, such as `("/srv/db/trace-*",)`. If `start` starts the database, the
    first one is read instead of its standard error or the journal, and must have no `*`."""
    nodes_min: ClassVar[int] = 1
    """The smallest number of nodes that form a cluster."""
    start_order: ClassVar[str] = "together"
    """How the nodes start: `together`, `first-alone` (the others start when the first node accepts clients), or
    `one-by-one`. For a compose file, use `depends_on`."""
    isolated: bool = True
    """Whether the nodes can reach only each other. Otherwise they may find old data, so each run uses new keys."""
    software: Mapping[str, str] = {}
    """The versions of the tested software by name. By default, sunder asks the nodes."""
    release: str = option("folder with another release of the database; the nodes run its programs", "")
    upgrade_to: str = option("folder with the release to which the fault `rolling-upgrade` upgrades", "")
    arguments: str = option("more arguments for the database's program", "")
    joins: int = 0
    """0 if `command` describes a node of the original cluster. Otherwise, a number that is different for each join."""

    def command(self, node: Node, nodes: Sequence[Node]) -> str | Sequence[str] | Mapping[str, str]:
        """Returns the command that starts a node's program. By default, this is the command of the image.

        The program must stay in the foreground. Without an image, return a bash command. It runs in the folder that
        contains the node's `files`. If a node runs several programs, return a dict with the name and the command of
        each. sunder then restarts each program that exits, and judges the exit. A program that exits with the status 0
        before the run begins has done its job, and runs only once at each start of the node.
        """
        return ""

    def environment(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, str]:
        """Returns the environment variables of a node."""
        return {}

    def files(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, str | bytes | Path]:
        """Returns the files that a node needs: a dict from paths to contents. A `Path` is a local file or folder to copy.

        Without an image, a file name without a folder is enough.
        """
        return {}

    # Time limits

    start_seconds: ClassVar[float] = 300.0
    """The maximum time from the start of the nodes until all of them serve clients."""
    formation_seconds: ClassVar[float] = 20.0
    """The maximum time until a write through one node is seen through all nodes that serve reads, before the first fault."""
    restart_seconds: ClassVar[float] = 60.0
    """The maximum time until a restarted node serves clients again."""
    last_read_seconds: ClassVar[float] = 30.0
    """The maximum time from the recovery until all keys are readable."""
    nemesis_interval_seconds: ClassVar[float] = 5.0
    """The default time between bursts of faults. Slow databases need a longer time to recover."""

    # What it guarantees

    guarantees: ClassVar[Mapping[str, Any]] = {}
    """The consistency or isolation level for each workload, such as `{"append": "serializable"}`. Registers are
    linearizable by default, but may have weaker levels, such as `{"register": "no lost writes, converges within 10 s"}`.
    """
    replicas_agree: ClassVar[bool] = False
    """Whether every node that answers a read returns the latest data, once clients have stopped writing. Differences
    count as bugs only if this is True, or if a register guarantees to converge."""
    standbys_serve: ClassVar[bool] = True
    """Whether nodes that do not lead accept connections. If this is False, a node without an open port counts as ready
    while another node leads. The client then needs a method `leader`."""
    read_every_node: ClassVar[bool] = True
    """Whether clients read through every node, to prove that the cluster has formed and that the replicas agree.
    Otherwise convergence is not judged, and the obligation `formation` stays open, unless an `inspector` replaces these reads."""
    survives: ClassVar[tuple[str, ...]] = ()
    """The faults among `wipe`, `rollback`, `rot` and `fsync` after which the guarantees still hold."""
    excluded_faults: ClassVar[Mapping[str, str]] = {}
    """The families of faults after which the guarantees do not hold, each with the reason. sunder refuses them."""
    protected: ClassVar[tuple[str, ...]] = ()
    """The nodes that random faults must not stop or damage. Partitions and slow links still affect them."""
    replicas: int | None = None
    """The number of nodes that store each key. None if every node has every key."""
    copies_min: int = 2
    """The minimum number of nodes that store an acknowledged write. Destructive faults hit fewer nodes than this."""
    converges: bool = False
    """Whether the replicas become equal without reads, so that the `inspector` can wait for this between faults."""
    expected_exits: ClassVar[tuple[ExpectedExit, ...]] = ()
    """The exits that are no bugs, such as `(sunder.ExpectedExit("disk-full", "No space left"),)`."""
    logs_only_bugs: ClassVar[bool] = False
    """Whether every traceback and every disk error in a log is an alarm. Most databases also log harmless ones."""
    waived: ClassVar[Mapping[str, str]] = {}
    """Obligations that shall not count, each with the reason. The console and the report list them."""

    def guarantees_by_checker(self, workload: Workload) -> dict[str, Any]:
        """Returns what each checker must judge (`sunder docs checkers`). By default, this follows from `guarantees`.

        Nodes, logs and availability are always judged.
        """
        return guarantees.derive(self, workload)

    def problems(self) -> Iterator[str]:
        """Yields the reasons why the database cannot run `self.test`. Each of them should say what to do."""
        yield from ()

    # Administration

    def formed(self, cluster: Cluster) -> Any:
        """Returns whether the cluster can serve clients. Called until it returns True. An exception counts as False.

        By default, waits for a leader if the client has a method `leader`. After the last fault, the cluster must form
        again within `--recovery-time`.
        """
        if cluster.leader_name == "":
            raise LookupError(cluster.missing_leader)
        return True

    def set_up(self, cluster: Cluster) -> Any:
        """Creates tables, topics and the like. Called when the cluster has formed, and again if the call fails.

        If there is no leader after a few seconds, it is called anyway, because it may have to form the cluster.
        """

    def find_leader(self, cluster: Cluster) -> str:
        """Returns the name of the leader at once, or "" if none is known. By default, the clients' `leader` says it."""
        return cluster.leader.name if cluster.leader else ""

    def leave(self, cluster: Cluster, node: Node) -> None:
        """Removes a node from the cluster. Write this and `join` to test the database with `--nemesis membership`."""
        raise NotImplementedError

    def join(self, cluster: Cluster, node: Node) -> None:
        """Tells the cluster that a node with an empty disk is about to join it. May be called again after an error.

        Afterwards, `command` is called with `self.joins` set, and the node starts.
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
        return await cluster.membership.inject(change)

    def back_up(self, cluster: Cluster) -> Any:
        """Takes a backup, and returns it or its location. Write this and `restore` to test with `--nemesis backup`."""
        raise NotImplementedError

    def restore(self, cluster: Cluster, backup: Any) -> Any:
        """Replaces all data with the backup. May be called again after an error."""
        raise NotImplementedError


System = Database
"""A second spelling, as in the option `--system`."""
