"""The models of a file system. They differ in what survives a power loss although the program has not synced it.

A name is a directory entry. Creating, renaming or deleting a file changes names. docs/decisions/power-loss.md has the
source of each rule.
"""

from typing import Literal, NamedTuple

FileSystemName = Literal["ext4", "linux", "posix"]

DEFAULT_FILE_SYSTEM: FileSystemName = "linux"
"""The model `linux` can lose anything that at least one of ext4, XFS and btrfs can lose."""

RENAMED_CONTENT, OLDER_NAMES = "renamed content", "older names"
"""The kinds of losses that ext4 prevents."""

BEYOND_EXT4 = "beyond ext4"
"""The key in the evidence of a power loss that lists which of these kinds occurred."""


class Rules(NamedTuple):
    """The guarantees that a file system gives beyond POSIX."""

    syncs_on_replace: bool = False
    """If a file replaces another one, its new content becomes durable with the rename, or a moment later."""
    syncs_earlier_names: bool = False
    """A sync that commits the journal makes all earlier names durable, in any folder."""
    syncs_own_name: bool = False
    """A sync of a file or folder makes its own name durable, and those of the new folders above it."""
    commits_in_order: bool = False
    """Name changes that are never synced become durable in the order in which they were made."""
    has_log: bool = False
    """A sync may also make some unrelated name changes durable, out of order, as the log of btrfs does."""
    commit_intervals: int = 5
    """A name becomes durable without a sync after this many whole intervals of 5 seconds."""


RULES: dict[FileSystemName, Rules] = {
    "ext4": Rules(
        syncs_on_replace=True,
        syncs_earlier_names=True,
        syncs_own_name=True,
        commits_in_order=True,
        commit_intervals=0,
    ),
    "linux": Rules(syncs_own_name=True, commits_in_order=True, has_log=True),
    "posix": Rules(),
}
