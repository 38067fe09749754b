"""Changes of names (directory entries), and which of them become durable together. Extended attributes count as names."""

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from sunder.machine.disk.file_systems import Rules
from sunder.machine.disk.journal import Draws, File, Inode
from sunder.machine.disk.transactions import Transaction

USER = "user."
"""The only namespace of extended attributes that programs may use. The others would expose details of the host."""


class Folder(Inode):
    """A directory. `live` contains its current names, and `durable` those that would survive a power loss."""

    def __init__(self, fd: int) -> None:
        super().__init__(fd)
        self.live: dict[str, Inode] = {}
        self.durable: dict[str, Inode] = {}


Name = tuple[Folder, str, Inode | None]
"""A name in a folder, and what it refers to. None if it was removed."""


@dataclass(eq=False)
class Change:
    """A file or directory was created, renamed or removed, or got other attributes. The change is not durable yet."""

    number: int
    inode: Inode
    names: tuple[Name, ...]
    old_inodes: list[Inode]
    """What the names referred to before."""
    old_attributes: dict[str, bytes] | None
    transaction: Transaction
    protected_writes: int = 0
    """If the change replaces one file with another, the number of the new file's writes that ext4 saves along with it."""
    is_synced: bool = False
    """Whether a sync has covered the change. It is durable once ext4 would have committed it too."""

    def __post_init__(self) -> None:
        self.folders = {folder for folder, _, _ in self.names}
        self.subjects = {self.inode, *self.old_inodes, *((folder, name) for folder, name, _ in self.names)}
        """The inodes and names that the change touches. Changes that share one of them become durable in order."""
        self.changed_inodes = {self.inode, *(new for _, _, new in self.names if new)}
        """The inodes that were created, moved or removed. An inode that a rename has only replaced is not included."""
        self.unlinked = {*self.old_inodes} - {new for _, _, new in self.names}
        """The inodes that have lost a name without getting another one."""

    def describe(self) -> str:
        gone, new = (
            [name for _, name, inode in self.names if (inode is None) == is_gone] for is_gone in (True, False)
        )
        if gone and new:
            return f"the rename of {gone[0]} to {new[0]}"
        if gone or new:
            return f"the {'removal' if gone else 'creation'} of {' and '.join(gone or new)}"
        return "a change of attributes"

    @property
    def creates_folder(self) -> bool:
        return isinstance(self.inode, Folder) and bool(self.names) and not self.old_inodes

    @property
    def detaches_folder(self) -> bool:
        """Whether a folder was removed, replaced, or moved into another folder."""
        staying = [new for _, _, new in self.names] if len(self.folders) == 1 else []
        return any(isinstance(old, Folder) and old not in staying for old in self.old_inodes)


def select_synced(changes: Sequence[Change], inode: Inode, rules: Rules) -> Collection[Change]:
    """Returns the changes that a sync of this file or folder covers."""
    if rules.syncs_earlier_names:
        return changes
    own = {
        each for each in changes if inode in each.changed_inodes and (rules.syncs_own_name or not each.names)
    }
    folders = {inode}  # btrfs also logs the new folders inside a logged one
    for change in changes:
        if change.folders & folders:
            own.add(change)
            if rules.syncs_own_name and change.creates_folder:
                folders.add(change.inode)
    return add_required(changes, own, rules) if own else ()


def add_required(changes: Sequence[Change], chosen: Collection[Change], rules: Rules) -> set[Change]:
    """Returns the chosen changes, and the earlier changes on which they depend for a consistent tree."""
    new_folders = {each.inode for each in changes if each.creates_folder}
    found, subjects = set[Change](), set[object]()
    for at, change in reversed([*enumerate(changes)]):
        if change in chosen or change.subjects & subjects:
            found.add(change)
            if change.detaches_folder:
                return found.union(changes[:at])
            subjects |= change.subjects
            if rules.syncs_own_name or len(change.folders) > 1:
                subjects |= change.folders & new_folders
    return found


def draw_logged(changes: Sequence[Change], draws: Draws) -> set[Change]:
    """Randomly chooses the further changes that the log of btrfs has saved during syncs.

    The log has all changes of the files that are already in it, and all changes in a random subset of the folders.
    """
    folders = dict.fromkeys(folder for each in changes for folder, _, _ in each.names)
    logged = {folder for number, folder in enumerate(folders) if draws.below(2, "folder", number)}
    return {each for each in changes if each.inode.is_logged or each.folders & logged}


def list_left_behind(changes: Sequence[Change], synced: Inode | None) -> list[Change]:
    """Returns the removals of old names that the log of btrfs omits when it saves these changes.

    If a file has moved, and only its new folder is synced, the file has both names after a power loss.
    """
    last = {(folder, name): (each, new) for each in changes for folder, name, new in each.names}
    return [
        Change(change.number, old, ((folder, name, None),), [old], None, change.transaction)
        for (folder, name), (change, new) in last.items()
        if new is None and isinstance(old := folder.durable.get(name), File)
        if not old.is_logged and synced not in (folder, old)
    ]


def read_attributes(inode: Inode) -> dict[str, bytes]:
    """Returns the extended attributes, sorted by name."""
    with suppress(OSError):  # links have none, and neither has a tmpfs before Linux 6.6
        names = sorted(name for name in os.listxattr(inode.fd) if name.startswith(USER))
        return {name: os.getxattr(inode.fd, name) for name in names}
    return {}


def write_attributes(inode: Inode, attributes: dict[str, bytes]) -> None:
    """Replaces all extended attributes."""
    for name in read_attributes(inode):
        os.removexattr(inode.fd, name)
    for name, value in attributes.items():
        os.setxattr(inode.fd, name, value)
