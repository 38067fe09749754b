"""The transactions of ext4, which decide which names the sync of a file keeps.

All changes of names, sizes and blocks join the running transaction. A sync of a file waits only for the transaction
that last changed the file. A write into existing blocks joins none.
"""

from dataclasses import dataclass, field


@dataclass
class Transaction:
    last_change: int = 0
    """A commit keeps the name changes up to this number."""


@dataclass
class Transactions:
    """A tree shares this with its files."""

    running: Transaction = field(default_factory=Transaction)

    def begin_next(self) -> None:
        """Ends the running transaction. Call this whenever the real file system may commit it."""
        self.running = Transaction(self.running.last_change)
