"""What sort of failure an anomaly is. Each checker declares this for its kinds, in `Checker.rank`."""

from enum import StrEnum

import msgspec


class Category(StrEnum):
    """The sorts of failures. sunder orders and groups failures by these, and never by a checker's name or message."""

    CRASH = "crash"
    """A process has exited by itself, or does not start or stop."""
    ALARM = "alarm"
    """The database itself has reported a bug, with a stack trace or a line in its log."""
    LOSS = "loss"
    """Acknowledged data is gone for good."""
    DIVERGENCE = "divergence"
    """Replicas differ, or lack what they should have. No client need have noticed."""
    WRONG_ANSWER = "wrong answer"
    """The database has broken any other guarantee."""
    OUTAGE = "outage"
    """The cluster or a node does not serve."""
    UNDECIDED = "undecided"
    """Not an anomaly, but the reason why a job of a campaign is neither valid nor invalid."""

    @property
    def breaks_node(self) -> bool:
        """Whether it shows a broken node. The other anomalies of the run are then often its consequences."""
        return self in (Category.CRASH, Category.ALARM)


class Kind(msgspec.Struct, frozen=True):
    """One way to break a checker's guarantee."""

    name: str
    """Its name in `Anomaly.kind` and in fingerprints, such as `stale-read`."""
    title: str = ""
    """Its name in a list of bugs. By default, that is `name` in words."""
    category: Category = Category.WRONG_ANSWER

    def __str__(self) -> str:
        return self.title or self.name.replace("-", " ").capitalize()
