"""`sunder.Database`: how a database starts, and what it guarantees."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from sunder.checkers.guarantees import ExpectedExit
from sunder.harness.core import guarantees
from sunder.harness.core.aspects.administration import Administration
from sunder.harness.core.aspects.behavior import Behavior
from sunder.harness.core.aspects.deployment import Deployment
from sunder.harness.core.client import Client, Node
from sunder.harness.core.declaration import Declaration
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster


class Database(Deployment, Behavior, Administration, Declaration):
    """A database under test. All attributes and methods are optional, and most methods may be `async`.

    `Deployment` says where its nodes come from, such as an `image`. Few databases need `Behavior` and `Administration`.
    The constructor takes the options of the database and of its client, as in `Etcd(reads="local")`. During a run,
    `self.test` is the `sunder.Test`.
    """

    name: ClassVar[str] = ""
    """The name for `--system`. By default, the name of the class in lower case."""
    client: ClassVar[type[Client] | None] = None
    """The class of its clients. By default, the class in the same file that derives from `sunder.Client`."""
    port: ClassVar[int] = 0
    """The port for clients."""
    guarantees: ClassVar[Mapping[str, Any]] = {}
    """The consistency or isolation level for each workload, such as `{"append": "serializable"}`. Registers are
    linearizable by default, but may have weaker levels, such as `{"register": "no lost writes, converges within 10 s"}`.
    """
    survives: ClassVar[tuple[str, ...]] = ()
    """The faults among `wipe`, `rollback`, `rot` and `fsync` after which the guarantees still hold."""
    excluded_faults: ClassVar[Mapping[str, str]] = {}
    """The families of faults after which the guarantees do not hold, each with the reason. sunder refuses them."""
    expected_exits: ClassVar[tuple[ExpectedExit, ...]] = ()
    """The exits that are no bugs, such as `(sunder.ExpectedExit("disk-full", "No space left"),)`."""
    waived: ClassVar[Mapping[str, str]] = {}
    """Obligations that shall not count, each with the reason. The console and the report list them."""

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

    def guarantees_by_checker(self, workload: Workload) -> dict[str, Any]:
        """Returns what each checker must judge (`sunder docs checkers`). By default, this follows from `guarantees`.

        Nodes, logs and availability are always judged.
        """
        return guarantees.derive(self, workload)
