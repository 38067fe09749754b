"""Disk faults.

Most disk faults destroy data that a node has acknowledged. `plan.budget` limits which nodes they may affect, so that at
least one copy of every write survives.
"""

from collections.abc import Mapping
from typing import Any, Literal

from sunder.nemeses.base import Disruption, Heal, NodeFault, OfNodes, one, some
from sunder.nemeses.draw import Draw, between
from sunder.nemeses.harm import Harm
from sunder.nemeses.process import PowerLoss, Restart

SLOWER_MIN, SLOWER_MAX = 5, 60
HANGS = 1_000_000
"""With this factor, an fsync hangs. Except in the simulator, the heal ends it."""
FLIPS_MAX = 100_000
RANDOM_FLIPS_MAX = 4
CREEP_FLIPS = 2_000
"""So many flips damage most of the data on a disk."""


class MendDisk(OfNodes, Heal, frozen=True, tag="mend-disk"):
    """Ends all disk faults and starts the nodes that are not running. Lost and damaged data is not restored."""

    family, turn, proof = "disk-full", 4, "the disks were mended, and the nodes were started again"
    starts = takes_time = True


class Snapshot(OfNodes, frozen=True, tag="snapshot"):
    """Copies the nodes' disks for a later Rollback. Has no effect on the nodes."""

    family = "rollback"


class Wipe(NodeFault, frozen=True, tag="wipe"):
    """Kills the process and empties its disk."""

    family, heal, effect = "wipe", Restart, "disk wiped"
    harm, milder, color = Harm.DOWN | Harm.WIPED, ("kill",), "disk"
    summary = "Restarts a node with an empty disk."


class Rollback(NodeFault, frozen=True, tag="rollback"):
    """Kills the process and restores its disk from the last Snapshot. Does nothing if there is no Snapshot."""

    family, heal, effect = "rollback", Restart, "disk rolled back"
    harm, milder, color = Harm.DOWN | Harm.ROLLED_BACK, ("kill",), "disk"
    summary = "Restarts a node with an older copy of its disk."


class Rot(NodeFault, frozen=True, tag="rot"):
    """Flips bits in the synced data on each node's disk, or makes disk sectors unreadable.

    If `stopped`, the process is killed first. Otherwise it continues and does not notice the damage.
    """

    family, heal, effect = "rot", MendDisk, "disk corrupted"
    harm, color = Harm.DAMAGED, "disk"
    summary = "Flips bits in stored files, or makes disk sectors unreadable."

    flips: int
    unreadable: bool = False
    stopped: bool = False

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        return cls(
            one(nodes, draw, "rot", number),
            flips=between(1, RANDOM_FLIPS_MAX, draw, "rot-flips", number),
            unreadable=draw("rot-unreadable", number) % 4 == 0,
            stopped=draw("rot-stopped", number) % 2 == 0,
        )

    @classmethod
    def find_harm(cls, fields: Mapping[str, Any]) -> Harm:
        return cls.harm | Harm.DOWN if fields.get("stopped") else cls.harm

    def problem(self) -> str:
        return "" if 1 <= self.flips <= FLIPS_MAX else f"flips must be between 1 and {FLIPS_MAX}"


class Damage(NodeFault, frozen=True, tag="damage"):
    """Kills the process, and damages chosen files: flips bits, truncates the file, restores it from the last Snapshot,
    or deletes it.

    Real nodes only. `files` is a pattern for paths in the data directory, such as `*.snap`.
    """

    family, heal, effect = "rot", MendDisk, "files damaged"
    harm = Harm.DOWN | Harm.DAMAGED

    files: str
    how: Literal["flip", "cut", "stale", "delete"] = "flip"


class FailFsync(NodeFault, frozen=True, tag="fail-fsync"):
    """Makes the next fsync of a file fail, and discards the data that it should have written.

    As on Linux, the following fsync succeeds, although the data is lost.
    """

    family, heal, effect = "fsync", MendDisk, "fsync fails"
    harm, color = Harm.DISK_ERROR, "disk"
    summary = "Makes one fsync fail and lose its data."


class SlowFsync(NodeFault, frozen=True, tag="slow-fsync"):
    """Makes every fsync take `factor` times as long."""

    family, heal, effect = "slow-disk", MendDisk, "disk slow"
    harm, color = Harm.SLOW, "disk"
    summary = f"Makes every fsync take {SLOWER_MIN} to {SLOWER_MAX} times as long."

    factor: int

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        factor = between(SLOWER_MIN, SLOWER_MAX, draw, "fsync-factor", number)
        return cls(some(nodes, draw, "slow-disk", number), factor)

    @property
    def hangs(self) -> bool:
        return self.factor >= HANGS

    def problem(self) -> str:
        return "" if self.factor > 1 else "`factor` must be at least 2"


class FillDisk(NodeFault, frozen=True, tag="fill-disk"):
    """Fills the disk, so that appends fail after writing a part of their data."""

    family, heal, effect = "disk-full", MendDisk, "disk full"
    harm, color = Harm.DISK_FULL, "disk"
    summary = "Fills the disk for a while, so that appends write only a part of their data."

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        return cls(some(nodes, draw, "fill", number))


DiskFault = (
    PowerLoss | Wipe | Snapshot | Rollback | Rot | Damage | FailFsync | SlowFsync | FillDisk | MendDisk
)
