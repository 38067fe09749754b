"""The requests that sunder can send to the disk of a node, and their answers. They are the same in every world."""

from dataclasses import dataclass, field
from typing import Literal

from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM, FileSystemName

Action = Literal[
    "probe",  # changes nothing
    "digests",  # computes the checksum of each file
    "set-file-system",  # chooses what a power loss may destroy
    "sync",  # makes everything durable
    "cut-power",  # makes all syncs wait until the next `release` or `lose-unsynced`
    "release",  # ends a power cut, and answers the waiting syncs
    "lose-unsynced",  # drops the unsynced writes
    "snapshot",  # copies all files
    "put-back",  # replaces all files with the copy
    "damage",  # damages chosen files
    "rot",  # damages files at random places
    "fail-fsync",  # makes the next fsync fail
    "slow-fsync",  # makes each fsync slower
    "fill",  # fills the disk
    "mend",  # ends `fail-fsync`, `slow-fsync` and `fill`
]


@dataclass(frozen=True)
class DiskRequest:
    """An action with its arguments."""

    do: Action
    seed: tuple[int | str, ...] = ()
    """Decides all random choices."""
    file_system: FileSystemName = DEFAULT_FILE_SYSTEM
    """The model that `set-file-system` chooses."""
    written_back: bool = False
    """If true, `lose-unsynced` drops only a random subset, as if the kernel had already written a part of its page cache."""
    wiped: bool = False
    """If true, `put-back` deletes all files, instead of restoring the copy."""
    files: str = ""
    how: str = ""
    """`damage` damages the files that match the pattern `files` in this way. See `Tree.damage`."""
    flips: int = 0
    unreadable: bool = False
    """`rot` flips `flips` bits. With `unreadable`, it makes their sectors unreadable instead."""
    factor: int = 1
    """After `slow-fsync`, each fsync takes this many times as long."""


@dataclass
class DiskAnswer:
    """The result of a request. Each action fills only its own fields."""

    unsynced: int = 0
    at_risk: int = 0
    """`probe` counts the unsynced writes. `at_risk` counts only those in files whose names are durable."""
    failed: int = 0
    late: int = 0
    refused: int = 0
    """`probe` counts the failed and the late syncs, and the refused appends."""
    files: dict[str, str] = field(default_factory=dict[str, str])
    """`digests` returns the size and the checksum of each file."""
    lost: dict[str, int] = field(default_factory=dict[str, int])
    """`lose-unsynced` counts the lost changes of each kind."""
    losses: list[str] = field(default_factory=list[str])
    """`lose-unsynced` says in words what has happened to some of the files."""
    beyond_ext4: list[str] = field(default_factory=list[str])
    """`lose-unsynced` lists the kinds of its losses that ext4 would have prevented."""
    early_syncs: int | None = None
    undone_syncs: int = 0
    """On a sabotaged disk (sabotage.py), `lose-unsynced` counts the syncs that have returned early so far.

    If the power loss has destroyed something, `undone_syncs` counts the files and folders whose last sync had returned,
    but had not taken effect yet.
    """
    copied: bool = False
    """Whether the copy of `snapshot` is complete."""
    damaged: list[str] = field(default_factory=list[str])
    """The paths that `damage` has hit."""
    rotten: list[str] = field(default_factory=list[str])
    """The places that `rot` has hit."""
    fired: int | None = None
    """`mend` returns how many operations the faults have affected, if they were counted."""
    full: bool = False
    """Whether the disk is still full after `mend`."""
