"""`sunder.Cluster`: what the methods of a database or a fault can do with the running nodes."""

from abc import ABC, abstractmethod
from typing import Any

from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.running_world import NodeControl, RunningWorld
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault


def find_node(world: RunningWorld, name: str) -> Node:
    """Returns the node with its current address."""
    return Node(name, *world.endpoint(name))


class Cluster(ABC):
    """The running nodes of a database. The methods of a `Database` and of a `Fault` get this object.

    In an `async` method, await the results of `run`, `write`, `stop` and `start`.
    """

    database: Any
    """The object of your `Database` class that belongs to this run."""
    world: RunningWorld
    stash: dict[Any, Any]
    """What the parts of a plugin share during the run. A class of the plugin makes a good key."""

    @property
    def nodes(self) -> tuple[Node, ...]:
        """All nodes, with their current addresses."""
        return tuple(map(self.node, self.world.nodes))

    def node(self, name: str) -> Node:
        """Returns the node with its current address."""
        return find_node(self.world, name)

    def running(self, name: str) -> NodeControl:
        """Returns the object that controls the process and the machine of this node."""
        return self.world.node(name)

    @property
    @abstractmethod
    def members(self) -> tuple[Node, ...]:
        """The members of the cluster, except nodes that are leaving or joining. Nodes that do not answer come last."""

    @property
    @abstractmethod
    def leader(self) -> Node | None:
        """The node that leads. None if no node leads, if the leader is unknown, or if the client has no method `leader`."""

    @property
    @abstractmethod
    def leader_name(self) -> str | None:
        """The name of the leader, or "" if it is unknown. None if the database cannot say which node leads."""

    @property
    @abstractmethod
    def missing_leader(self) -> str:
        """The reason why no leader is known."""

    @abstractmethod
    def connect(self, node: Node | None = None) -> Any:
        """Returns an open client of this node. By default, the node is the leader, or another member if the leader is
        unknown or has not answered for a second.

        If `open` is an `async` method, await the result. sunder closes the client afterwards.
        """

    @abstractmethod
    def run(self, node: Node, *command: str) -> Any:
        """Runs a command in the node's container or on its host, and returns the output. Raises RuntimeError if it fails."""

    @abstractmethod
    def write(self, node: Node, path: str, content: bytes) -> Any:
        """Writes a file on the node."""

    @abstractmethod
    def stop(self, node: Node) -> Any:
        """Kills the node's processes. Its files stay."""

    @abstractmethod
    def start(self, node: Node) -> Any:
        """Starts the node again after `stop`, but does not wait until it serves clients."""

    @abstractmethod
    async def change_members(self, change: RingFault) -> Evidence:
        """Makes a membership change with the methods of the database's `sunder.Membership`."""
