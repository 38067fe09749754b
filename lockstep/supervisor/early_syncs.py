"""Sabotages a disk: some syncs return before they are true, as if the program had answered first."""

from collections.abc import Callable

from sunder.lockstep.supervisor.scheduler import Scheduler
from sunder.machine.disk.journal import File, Inode
from sunder.machine.disk.names import select_synced
from sunder.machine.disk.sabotage import Sabotage
from sunder.machine.disk.tree import Tree


class EarlySyncs:
    """The syncs of one disk that have returned, and are not true yet."""

    def __init__(self, scheduler: Scheduler, tree: Tree, sabotage: Sabotage) -> None:
        self._scheduler, self._tree, self._early_ns = scheduler, tree, sabotage.early_ns
        self.count = 0
        """How many syncs have returned early so far."""
        self._covered = dict[Inode, int]()
        """For each file or folder, how many of its writes or of all name changes the program believes to be durable."""
        self._power_cuts = 0

    def wrap(self, inode: Inode, complete: Callable[[], None]) -> Callable[[], None]:
        """Takes the function that completes a sync which has just begun. Returns the one to call in its place."""
        if isinstance(inode, File) == (self._early_ns is None):
            return complete
        covered = inode.last if isinstance(inode, File) else self._tree.changes

        def pretend() -> None:
            self.count += 1
            self._covered[inode], power_cuts = max(covered, self._covered.get(inode, 0)), self._power_cuts

            def make_true() -> None:
                if power_cuts == self._power_cuts:
                    complete()
                    if self._covered.get(inode) == covered:
                        del self._covered[inode]

            if self._early_ns is not None:
                self._scheduler.call_at(self._scheduler.now_ns + self._early_ns, make_true)

        return pretend

    def cut_power(self) -> None:
        self._power_cuts += 1

    def take_untrue(self) -> int:
        """Returns how many files and folders have changes that only seem durable. Call it before a power loss."""
        covered, self._covered = self._covered, {}
        return sum(self._is_at_risk(*each) for each in covered.items())

    def _is_at_risk(self, inode: Inode, covered: int) -> bool:
        if isinstance(inode, File):
            return inode.synced < covered
        earlier = [each for each in self._tree.pending if each.number <= covered]
        return bool(select_synced(earlier, inode, self._tree.rules))

    def has_lost(self, lost: dict[str, int]) -> bool:
        """Whether a power loss has destroyed changes of the kind that the sabotaged syncs should have saved."""
        return bool(lost["names"] if self._early_ns is None else lost["writes"] + lost["torn"])
