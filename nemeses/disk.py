"""Disk faults.

Most disk faults destroy data that a node has acknowledged. `plan.budget` limits which nodes they may affect, so that at
least one copy of every write survives.
"""

from collections.abc import Mapping
from typing import Any, Literal

from sunder.nemeses.base import OfNodes, family
from sunder.nemeses.draw import Draw, between, shuffle_items
from sunder.nemeses.harm import Harm
from sunder.nemeses.process import PowerLoss, Restart, some

SLOWER_MIN, SLOWER_MAX = 5, 60
HANGS = 1_000_000
"""With this factor, an fsync hangs. Except in the simulator, the heal ends it."""
FLIPS_MAX = 100_000
RANDOM_FLIPS_MAX = 4
CREEP_FLIPS = 2_000
"""So many flips damage most of the data on a disk."""


class MendDisk(OfNodes, frozen=True, tag="mend-disk"):
    """Ends all disk faults and starts the nodes that are not running. Lost and damaged data is not restored."""

    family = "disk-full"


class Snapshot(OfNodes, frozen=True, tag="snapshot"):
    """Copies the nodes' disks for a later Rollback. Has no effect on the nodes."""

    family = "rollback"


class Wipe(OfNodes, frozen=True, tag="wipe"):
    """Kills the process and empties its disk."""

    family, heal, effect = "wipe", Restart, "disk wiped"
    harm = Harm.DOWN | Harm.WIPED
    destructive = True


class Rollback(OfNodes, frozen=True, tag="rollback"):
    """Kills the process and restores its disk from the last Snapshot. Does nothing if there is no Snapshot."""

    family, heal, effect = "rollback", Restart, "disk rolled back"
    harm = Harm.DOWN | Harm.ROLLED_BACK
    destructive = True


class Rot(OfNodes, frozen=True, tag="rot"):
    """Flips bits in the synced data on each node's disk, or makes disk sectors unreadable.

    If `stopped`, the process is killed first. Otherwise it continues and does not notice the damage.
    """

    family, heal, effect = "rot", MendDisk, "disk corrupted"
    harm = Harm.DAMAGED
    destructive = True

    flips: int
    unreadable: bool = False
    stopped: bool = False

    @classmethod
    def find_harm(cls, fields: Mapping[str, Any]) -> Harm:
        return cls.harm | Harm.DOWN if fields.get("stopped") else cls.harm

    def problem(self) -> str:
        return "" if 1 <= self.flips <= FLIPS_MAX else f"flips must be between 1 and {FLIPS_MAX}"


class Damage(OfNodes, frozen=True, tag="damage"):
    """Kills the process, and damages chosen files: flips bits, truncates the file, restores it from the last Snapshot,
    or deletes it.

    Real nodes only. `files` is a pattern for paths in the data directory, such as `*.snap`.
    """

    family, heal, effect = "rot", MendDisk, "files damaged"
    harm = Harm.DOWN | Harm.DAMAGED
    destructive = True

    files: str
    how: Literal["flip", "cut", "stale", "delete"] = "flip"


class FailFsync(OfNodes, frozen=True, tag="fail-fsync"):
    """Makes the next fsync of a file fail, and discards the data that it should have written.

    As on Linux, the following fsync succeeds, although the data is lost.
    """

    family, heal, effect = "fsync", MendDisk, "fsync fails"
    harm = Harm.DISK_ERROR
    destructive = True


class SlowFsync(OfNodes, frozen=True, tag="slow-fsync"):
    """Makes every fsync take `factor` times as long."""

    family, heal, effect = "slow-disk", MendDisk, "disk slow"
    harm = Harm.SLOW

    factor: int

    @property
    def hangs(self) -> bool:
        return self.factor >= HANGS

    def problem(self) -> str:
        return "" if self.factor > 1 else "`factor` must be at least 2"


class FillDisk(OfNodes, frozen=True, tag="fill-disk"):
    """Fills the disk, so that appends fail after writing a part of their data."""

    family, heal, effect = "disk-full", MendDisk, "disk full"
    harm = Harm.DISK_FULL


DiskFault = (
    PowerLoss | Wipe | Snapshot | Rollback | Rot | Damage | FailFsync | SlowFsync | FillDisk | MendDisk
)


def _one(nodes: tuple[str, ...], draw: Draw, what: str, number: int) -> tuple[str, ...]:
    return shuffle_items(nodes, draw, what, number)[:1]


@family("processes", color="disk")
def wipe(nodes: tuple[str, ...], draw: Draw, number: int) -> Wipe:
    """Restarts a node with an empty disk."""
    return Wipe(_one(nodes, draw, "wipe", number))


@family("processes", color="disk")
def rollback(nodes: tuple[str, ...], draw: Draw, number: int) -> Rollback:
    """Restarts a node with an older copy of its disk."""
    return Rollback(_one(nodes, draw, "rollback", number))


@family("processes", color="disk")
def rot(nodes: tuple[str, ...], draw: Draw, number: int) -> Rot:
    """Flips bits in stored files, or makes disk sectors unreadable.

    In half of the cases, the node is killed first.
    """
    return Rot(
        _one(nodes, draw, "rot", number),
        flips=between(1, RANDOM_FLIPS_MAX, draw, "rot-flips", number),
        unreadable=draw("rot-unreadable", number) % 4 == 0,
        stopped=draw("rot-stopped", number) % 2 == 0,
    )


@family("processes", color="disk")
def fsync(nodes: tuple[str, ...], draw: Draw, number: int) -> FailFsync:
    """Makes one fsync fail and lose its data."""
    return FailFsync(_one(nodes, draw, "fsync", number))


@family("processes", color="disk")
def slow_disk(nodes: tuple[str, ...], draw: Draw, number: int) -> SlowFsync:
    """Makes every fsync slow."""
    factor = between(SLOWER_MIN, SLOWER_MAX, draw, "fsync-factor", number)
    return SlowFsync(some(nodes, draw, "slow-disk", number), factor)


@family("processes", color="disk")
def disk_full(nodes: tuple[str, ...], draw: Draw, number: int) -> FillDisk:
    """Fills the disk for a while, so that appends write only a part of their data."""
    return FillDisk(some(nodes, draw, "fill", number))
