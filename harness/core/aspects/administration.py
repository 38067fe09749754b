"""How an administrator changes the members of a cluster, and restores a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sunder.harness.core.client import Node
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster


class Administration:
    """The methods that the faults `membership` and `backup` need. Most of them may be `async`."""

    joins: int = 0
    """0 if `command` describes a node of the original cluster. Otherwise, a number that is different for each join."""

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
