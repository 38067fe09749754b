"""Crashes in a node's very first start, while its program creates its files. They come before the run, and only in lockstep.

sunder interrupts only the node's own process. It first syncs the files that scripts and set-up programs, such as
`initdb`, have written, because a database need not survive a broken installation.
"""

from collections.abc import Sequence

from sunder.history.op import FIRST_START
from sunder.nemeses.base import NodeFault
from sunder.nemeses.draw import Draw, between, choose
from sunder.nemeses.harm import Harm
from sunder.nemeses.process import Restart

SKIPS = ((0, 1), (2, 11), (12, 47))
"""The node crashes once in each of these ranges of file operations.

A first start performs a few to several dozen of them.
"""


class FirstStartFault(NodeFault, frozen=True):
    """Ends the process of a node that has never served a client, after it has changed its data directory. Starts it again at once."""

    family, heal, instant = "failpoint", Restart, True

    skip: int = 0
    """How many file operations to let pass. The node crashes right after the next one."""

    def problem(self) -> str:
        if len(self.nodes) != 1:
            return "a first start belongs to one process: name one node"
        return "" if self.skip >= 0 else "skip cannot be negative"


class KillInFirstStart(FirstStartFault, frozen=True, tag="kill-in-first-start"):
    """Kills the process with SIGKILL."""

    effect = "killed"
    harm = Harm.DOWN
    ends_like = "kill"


class PowerLossInFirstStart(FirstStartFault, frozen=True, tag="power-loss-in-first-start"):
    """Cuts the node's power. Some or all of its unsynced data may be lost."""

    effect = "power lost"
    harm = Harm.DOWN | Harm.UNSYNCED_LOST
    ends_like, milder = "power", ("kill-in-first-start",)


def choose_crashes(nodes: Sequence[str], draw: Draw, *, may_lose_power: bool) -> list[FirstStartFault]:
    """Returns several crashes of one node, each later in the start than the previous one.

    This works because most programs repeat an unfinished set-up when they start again.
    """
    kind = PowerLossInFirstStart if may_lose_power and draw(FIRST_START, "power") % 2 else KillInFirstStart
    node = choose(nodes, draw, FIRST_START, "node")
    return [kind((node,), between(low, high, draw, FIRST_START, low)) for low, high in SKIPS]
