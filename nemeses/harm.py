"""What a fault can do to a node or a client. Checkers decide by a fault's harm, and never by its name."""

from collections.abc import Iterable
from enum import Flag, auto


class Harm(Flag):
    """The effects that a fault can have.

    Each fault declares its own, and checkers/health/excuses.py says which incidents they excuse.
    """

    DOWN = auto()
    """The node's process is ended."""
    FROZEN = auto()
    """The process does not run, but its connections stay open."""
    SLOW = auto()
    """The process, one of its threads, or its disk is held up."""
    CUT = auto()
    """Some of the node's links carry no packets."""
    LOSSY = auto()
    """Some of its links lose or delay packets."""
    CLOCK = auto()
    REFUSING = auto()
    """The node runs, but is made to refuse requests or to give up its role."""
    MEMBERS = auto()
    """The node joins or leaves the cluster."""

    UNSYNCED_LOST = auto()
    DAMAGED = auto()
    """The content of files changes without the node's knowledge."""
    ROLLED_BACK = auto()
    WIPED = auto()
    DISK_FULL = auto()
    DISK_ERROR = auto()
    """The disk reports an error, and drops the data."""
    FILE_ERROR = auto()
    """One file operation fails without any effect."""

    CLIENT_DOWN = auto()
    CLIENT_FROZEN = auto()
    CLIENT_CUT = auto()
    """Clients cannot reach the node."""

    # No fault declares the following harms. The timeline (timeline/episodes.py) adds them.
    EXITED = auto()
    """The process has ended by itself."""
    BUSY = auto()
    """A maintenance operation runs."""
    RESTORED = auto()
    """A backup replaces the data of the cluster."""
    SHUTDOWN = auto()
    """A user's command ends the process, so sunder does not see the cause of the exit."""
    UNDECLARED = auto()
    """A user's fault does not say what it does."""

    @property
    def words(self) -> list[str]:
        """The names that users write.

        >>> (Harm.DOWN | Harm.DISK_FULL).words
        ['down', 'disk-full']
        """
        return [str(each.name).lower().replace("_", "-") for each in self]


ANY_HARM = ~Harm(0)
TO_CLIENTS = Harm.CLIENT_DOWN | Harm.CLIENT_FROZEN | Harm.CLIENT_CUT
TO_NODES = ~TO_CLIENTS
DESTROYS_DATA = Harm.DAMAGED | Harm.ROLLED_BACK | Harm.WIPED | Harm.DISK_ERROR
"""The harms that may destroy data that a node has acknowledged."""
LOSES_DATA = DESTROYS_DATA | Harm.UNSYNCED_LOST | Harm.FILE_ERROR
TAKES_AWAY = Harm.DOWN | Harm.FROZEN | Harm.CUT
DISK_ERRORS = Harm.DISK_FULL | Harm.DISK_ERROR | Harm.FILE_ERROR
TO_FILES = LOSES_DATA | DISK_ERRORS
WHOLE_DISK = Harm.UNSYNCED_LOST | Harm.WIPED | Harm.ROLLED_BACK
"""The harms that must apply to all of a node's data, or else the fault proves nothing."""

_ADDED = Harm.EXITED | Harm.BUSY | Harm.RESTORED | Harm.SHUTDOWN | Harm.UNDECLARED
DECLARABLE = {each.words[0]: each for each in ~(_ADDED | Harm.CLIENT_DOWN | Harm.CLIENT_FROZEN)}
"""The harms that a user's fault can have, by name."""

HARM = "harm"
"""The field of `meta` in which the history records what a user's fault has declared."""


def read_harm(words: Iterable[str]) -> Harm:
    """Returns the harm with these names. Ignores unknown ones, because they must excuse nothing."""
    return Harm(sum(DECLARABLE[word].value for word in DECLARABLE.keys() & words))
