"""Models the journal transactions of ext4. They decide which name changes become durable when a file is synced.

All changes of names, sizes and blocks join the running transaction. A sync of a file waits only for the transaction
that last changed the file. A write into existing blocks joins no transaction.
"""

from dataclasses import dataclass, field


@dataclass
class Transaction:
    last_change: int = 0
    """The number of the last name change that becomes durable when this transaction commits."""


@dataclass
class Transactions:
    """Holds the running transaction. A `Tree` shares this object with its files."""

    running: Transaction = field(default_factory=Transaction)

    def begin_next(self) -> None:
        """Ends the running transaction. Call this whenever the real file system may commit it."""
        self.running = Transaction(self.running.last_change)
