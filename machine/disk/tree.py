"""A directory tree that knows which file names would survive a power loss.

The real files are in the current directory. They always have the latest names and contents, so the directory is
complete even when the file system is not mounted.
"""

import errno
import os
import shutil
import stat
from bisect import bisect, insort
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import contextmanager, suppress
from fnmatch import fnmatch
from itertools import accumulate
from pathlib import Path
from weakref import WeakKeyDictionary, WeakValueDictionary
from zlib import crc32

from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM, OLDER_NAMES, RENAMED_CONTENT, RULES
from sunder.machine.disk.journal import READ_BYTES, Draws, File, Inode, Lost, list_blocks
from sunder.machine.disk.names import (
    Change,
    Folder,
    Name,
    add_required,
    draw_logged,
    list_left_behind,
    read_attributes,
    select_synced,
    write_attributes,
)
from sunder.machine.disk.transactions import Transactions

NEW = ".sunder-new"
"""A temporary directory for rebuilding the tree after a power loss."""

NAMED_MAX = 5
CHANGES_MAX = 4096
"""The maximum number of unsynced name changes. If there are more, the oldest ones become durable."""

HELD_BYTES_MAX = 64 << 20
"""A deleted file takes space until its deletion is durable. This limit keeps such files from filling the disk."""

LOG_ODDS = 8
"""One in this many power losses replays a btrfs log. That keeps extra names, so doing it more often would hide missing syncs."""

ROOT = 1

NoticeCopy = Callable[[os.stat_result, os.stat_result], None]
"""Gets the status of an original, and that of its copy."""


class Tree:
    """Changes the real files, and remembers which names would survive a power loss.

    Methods raise OSError, like the system calls.
    """

    def __init__(self, notice_copy: NoticeCopy = lambda original, copy: None) -> None:
        """`notice_copy` is called when a fault has copied a file or directory."""
        self._notice_copy = notice_copy
        self.rules = RULES[DEFAULT_FILE_SYSTEM]
        self.pending: list[Change] = []
        self.changes = 0
        """The number of name changes so far."""
        self._kept_by_ext4 = 0
        """The number of name changes that would be durable on ext4."""
        self._before_last_sync = 0
        """The number of name changes when the last completed sync began."""
        self._aged = [0]
        """The number of name changes at each of the last calls of `expire_names`."""
        self._transactions = Transactions()
        self._in_flight = WeakKeyDictionary[File, int]()
        """Files whose rename is durable while their content is still being written, each with the number of writes that ext4 saves."""
        self._last_id = ROOT
        self._load()

    # Names

    def find(self, folder: Folder, name: str) -> Inode:
        if name not in folder.live:
            raise FileNotFoundError(2, name)
        return folder.live[name]

    def create(self, folder: Folder, name: str, mode: int) -> File:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        file = File(os.open(name, flags, mode, dir_fd=folder.fd))
        os.fchmod(file.fd, mode)
        self._identify(file)
        self._change(file, (folder, name, file))
        return file

    def make_folder(self, folder: Folder, name: str, mode: int) -> Folder:
        os.mkdir(name, mode, dir_fd=folder.fd)
        made = _open_folder(name, folder)
        self._identify(made)
        self._change(made, (folder, name, made))
        return made

    def make_symlink(self, folder: Folder, name: str, target: str) -> Inode:
        os.symlink(target, name, dir_fd=folder.fd)
        made = open_inode(name, folder)
        self._identify(made)
        self._change(made, (folder, name, made))
        return made

    def link(self, folder: Folder, name: str, file: Inode) -> None:
        """Gives the file an additional name."""
        _link(file, name, folder)
        self._change(file, (folder, name, file))

    def unlink(self, folder: Folder, name: str) -> None:
        inode = self.find(folder, name)
        (os.rmdir if isinstance(inode, Folder) else os.unlink)(name, dir_fd=folder.fd)
        self._change(inode, (folder, name, None))

    def rename(self, folder: Folder, name: str, target: Folder, new: str) -> None:
        inode, old = self.find(folder, name), target.live.get(new)
        os.rename(name, new, src_dir_fd=folder.fd, dst_dir_fd=target.fd)
        if old is inode:
            return  # both names already refer to the same file, so POSIX requires that nothing changes
        self._change(inode, (folder, name, None), (target, new, inode))

    @contextmanager
    def changing_attributes(self, inode: Inode) -> Generator[None]:
        """A context manager that records a change of the real file's extended attributes, which its block makes."""
        old = read_attributes(inode)
        yield
        if read_attributes(inode) != old:
            self._change(inode, old_attributes=old)

    def expire_writes(self) -> None:
        """Makes the writes durable that already existed when this method was last called. This simulates how the kernel
        regularly writes old data to disk.
        """
        for inode in [*self.ids.values()]:
            if isinstance(inode, File):
                inode.expire()

    def expire_names(self) -> None:
        """Makes old name changes durable, as file systems regularly do. Each call counts as one of `Rules.commit_intervals`."""
        self._aged = [*self._aged, self.changes][-1 - self.rules.commit_intervals :]
        self._settle(self._list_pending(self._aged[0]))
        self._commit(self.changes)
        self._finish_writeback()
        self._transactions.begin_next()

    def begin_sync(
        self, inode: Inode, pages: range | None = None, *, is_data_only: bool = False
    ) -> Callable[[], None]:
        """Returns a function that completes the sync of a file or directory. The sync covers only earlier changes.

        `pages` limits it to a part of the content. `is_data_only` is true for `fdatasync`, `O_DSYNC` and `msync`.
        """
        changes, writes = self.changes, inode.last if isinstance(inode, File) else 0
        committed = self._count_committed(inode, pages, is_data_only=is_data_only)
        self._transactions.begin_next()

        def complete() -> None:
            if committed > self._kept_by_ext4 or (isinstance(inode, File) and inode.unsynced):
                self._finish_writeback()  # this sync has waited for the disk
            if isinstance(inode, File):
                if pages is None:
                    inode.sync(writes)
                else:
                    inode.sync_pages(writes, pages)
            self._sync_names(inode, changes, committed)

        return complete

    def sync(self, inode: Inode) -> None:
        self.begin_sync(inode)()

    def sync_all(self) -> None:
        self._transactions.begin_next()
        self._settle(self.pending)
        for _, file in self._files(live=True):
            file.sync(file.last)
        for inode in self.ids.values():
            inode.is_logged = False

    def _sync_names(self, inode: Inode, upto: int, committed: int) -> None:
        self._before_last_sync = max(self._before_last_sync, upto)
        covered = select_synced(self._list_pending(upto), inode, self.rules)
        for change in covered:
            change.is_synced = True
        self._commit(committed, inode)
        for change in covered:
            change.inode.is_logged = True

    def _take_back(self, removals: list[Change]) -> None:
        """Makes these durable removals of names pending again."""
        for change in removals:
            ((folder, name, _),) = change.names
            folder.durable[name] = change.inode
            insort(self.pending, change, key=lambda each: each.number)

    def _count_committed(self, inode: Inode, pages: range | None, *, is_data_only: bool) -> int:
        """Returns the number of name changes that ext4 is sure to keep after this sync.

        Even `fsync` may commit nothing after an overwrite in place, because the file's mtime changes only once per
        clock tick.
        """
        if not isinstance(inode, File):
            return self.changes
        awaited = [inode.find_transaction(pages)]
        if not is_data_only:
            awaited += [each.transaction for each in self.pending if inode in each.subjects]
        return max(each.last_change for each in awaited)

    def _commit(self, upto: int, synced: Inode | None = None) -> None:
        """Notes that ext4 would now keep the first `upto` name changes, and makes those durable that a sync has covered.

        If the files that they delete are larger than HELD_BYTES_MAX in total, makes all of them durable, to free that
        space.
        """
        self._kept_by_ext4 = max(self._kept_by_ext4, upto)
        older = self._list_pending(self._kept_by_ext4)
        files = {old for change in older for old in change.unlinked if isinstance(old, File)}
        if sum(file.size for file in files) > HELD_BYTES_MAX:
            self._settle(older)
            return
        done = [each for each in older if each.is_synced]
        left = list_left_behind(done, synced) if synced and not self.rules.syncs_earlier_names else []
        self._settle(done)
        self._take_back(left)

    def _finish_writeback(self) -> None:
        for file, writes in self._in_flight.items():
            file.sync(writes)
        self._in_flight.clear()

    def _list_pending(self, upto: int) -> list[Change]:
        return self.pending[: bisect(self.pending, upto, key=lambda change: change.number)]

    def _change(self, inode: Inode, *names: Name, old_attributes: dict[str, bytes] | None = None) -> None:
        """Records a change that was already made in the real directory."""
        old = [folder.live[name] for folder, name, _ in names if name in folder.live]
        self.changes += 1
        change = Change(self.changes, inode, names, old, old_attributes, self._transactions.running)
        change.transaction.last_change = change.number
        if isinstance(inode, File) and any(each is not inode for each in old) and inode.awaits_blocks:
            change.protected_writes = inode.renamed = inode.last
        for folder, name, new in names:
            _set(folder.live, name, new)
        self.pending.append(change)
        self._settle(self.pending[:-CHANGES_MAX])

    def _settle(self, changes: Collection[Change]) -> None:
        """Makes these pending changes durable."""
        for change in sorted(changes, key=lambda change: change.number):
            self.pending.remove(change)
            self._kept_by_ext4 = max(self._kept_by_ext4, change.number)
            if self.rules.syncs_on_replace and change.protected_writes and isinstance(change.inode, File):
                self._in_flight[change.inode] = change.protected_writes
            for folder, name, new in change.names:
                _set(folder.durable, name, new)

    # Faults

    @property
    def unsynced(self) -> int:
        """The number of writes and name changes that are not durable."""
        files = {file for live in (True, False) for _, file in self._files(live=live)}
        return sum(file.unsynced for file in files) + len(self.pending)

    @property
    def at_risk(self) -> int:
        """The number of unsynced writes in files whose names are durable."""
        return sum(file.unsynced for _, file in self._files(live=False))

    @property
    def can_tear(self) -> bool:
        """Whether a power loss could keep a part of a write, in a file whose name is durable."""
        return any(
            len(each.sectors) > 1 for _, file in self._files(live=False) for each in file.unsynced_writes
        )

    def power_loss(self, draws: Draws, *, written_back: bool) -> Lost:
        """Simulates a power loss. A random part of the unsynced writes and name changes survives."""
        lost = Lost()
        self._in_flight.clear()
        self._settle(self._draw_survivors(draws))
        self._finish_writeback()
        if self.rules.has_log:
            self._replay_log(draws)
        lost.names = len(self.pending)
        if self.pending:
            more = f" and {lost.names - NAMED_MAX} more changes" if lost.names > NAMED_MAX else ""
            lost.files.append(
                f"undoes {', '.join(each.describe() for each in self.pending[-NAMED_MAX:])}{more}"
            )
        if self._list_pending(self._kept_by_ext4):
            lost.beyond_ext4.add(OLDER_NAMES)
        for change in reversed(self.pending):
            if change.old_attributes is not None:
                write_attributes(change.inode, change.old_attributes)
        for file, path in {file: path for path, file in self._files(live=False)}.items():
            for write in file.writes:
                self._prepare_damage(file, write.offset, max(len(write.old), len(write.new or b""), 1))
            file.lose(draws, path, written_back, lost)
        if (
            self.rules.syncs_on_replace
        ):  # even ext4 loses the content if a sync has only just saved the rename
            lost.beyond_ext4.discard(RENAMED_CONTENT)
        os.mkdir(NEW)
        _build(self.root, _open_folder(NEW, self.root), self._notice_copy)
        _clear(NEW)
        for entry in os.listdir(NEW):
            os.rename(f"{NEW}/{entry}", entry)
        os.rmdir(NEW)
        self._reload()
        return lost

    def _draw_survivors(self, draws: Draws) -> Collection[Change]:
        early = self.pending[: draws.below(len(self.pending) + 1, "names")]
        if self.rules.commits_in_order:
            return early
        return add_required(
            early, {each for each in early if draws.below(3, "name", each.number)}, self.rules
        )

    def _replay_log(self, draws: Draws) -> None:
        """Models the log replay of btrfs: may keep some changes from before the last sync, even if earlier ones are lost."""
        earlier = self._list_pending(self._before_last_sync)
        if earlier and draws.below(LOG_ODDS, "log") == 1:
            kept = add_required(earlier, draw_logged(earlier, draws), self.rules)
            moves = {each.number for each in kept if len(each.folders) > 1}
            left = list_left_behind([each for each in earlier if each in kept], None)
            self._settle(kept)
            self._take_back(
                [each for each in left if each.number in moves and draws.below(2, "left", each.number)]
            )

    def snapshot(self, copy: Path) -> None:
        """Copies all files to `copy`, including unsynced writes."""
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir(parents=True)
        _copy(self.root, _open_path(str(copy)), {}, self._notice_copy)

    def put_back(self, copy: Path | None) -> None:
        """Replaces all files with those in `copy`. Deletes all files if `copy` is None."""
        _clear()
        if copy is not None:
            _copy(_open_path(str(copy)), self.root, {}, self._notice_copy)
        self._reload()

    def rot(self, flips: int, draws: Draws, *, unreadable: bool = False, invert: bool = False) -> list[str]:
        """Damages files at `flips` random places, and returns descriptions of the places.

        Normally, one bit is flipped at each place. `unreadable` makes the sector unreadable instead. `invert` flips all
        bits of the sector.
        """
        found: list[str] = []
        files = sorted(((path, file) for path, file in self._files(live=True)), key=lambda each: each[0])
        ends = list(accumulate(file.size for _, file in files))
        for flip in range(flips if any(ends) else 0):
            at = draws.below(ends[-1], "rot", flip)
            chosen = bisect(ends, at)
            path, file = files[chosen]
            at -= ends[chosen] - file.size
            sector = at // READ_BYTES
            place = f"{path} sector {sector}"
            if unreadable:
                file.unreadable.add(sector)
            elif not invert:
                place = f"{path} byte {at}"
                self._flip(file, at, 1, 1 << draws.below(8, "bit", flip))
            elif place in found:
                continue  # do not choose a sector twice, because inverting it again would restore it
            else:
                self._flip(file, sector * READ_BYTES, READ_BYTES, 0xFF)
            found.append(place)
        return found

    def damage(self, pattern: str, how: str, copy: Path, draws: Draws) -> list[str]:
        """Damages all files whose paths match the pattern, and returns their paths.

        `how` is `flip` (inverts one sector), `cut` (removes a random part at the end), `stale` (restores the content in
        `copy`) or `delete`. The damage is durable at once.
        """
        found: list[str] = []
        for path, file in sorted(self._files(live=True), key=lambda each: each[0]):
            if not fnmatch(path, pattern) or (how in ("flip", "cut") and not file.size):
                continue
            if how == "delete":
                os.unlink(path, dir_fd=self.root.fd)
            elif how == "cut":
                file.truncate(draws.below(file.size, "cut", path))
            elif how == "flip":
                sector = draws.below(-(-file.size // READ_BYTES), "sector", path)
                self._flip(file, sector * READ_BYTES, READ_BYTES, 0xFF)
            elif (old := copy / path).is_file() and not old.is_symlink():
                self._prepare_damage(file, 0, file.size)
                file.truncate(0)
                file.write(0, old.read_bytes())
            else:
                continue
            file.sync(file.last)
            found.append(path)
        if how == "delete":
            self._reload()
        return found

    def _flip(self, file: File, start: int, size: int, bits: int) -> None:
        """Flips the given `bits` in every byte of a range."""
        self._prepare_damage(file, start, size)
        os.pwrite(file.fd, bytes(byte ^ bits for byte in os.pread(file.fd, size, start)), start)

    def _prepare_damage(self, file: File, offset: int, size: int) -> None:
        """A hook that runs before a fault changes these bytes in place. A subclass can save them here."""

    def _files(self, *, live: bool) -> Iterator[tuple[str, File]]:
        folders = [("", self.root)]
        while folders:
            prefix, folder = folders.pop()
            for name, inode in (folder.live if live else folder.durable).items():
                if isinstance(inode, File):
                    yield prefix + name, inode
                elif isinstance(inode, Folder):
                    folders.append((f"{prefix}{name}/", inode))

    def _reload(self) -> None:
        unreadable = {os.fstat(file.fd).st_ino: file.unreadable for _, file in self._files(live=False)}
        self._settle(self.pending)
        self._load()
        for _, file in self._files(live=True):
            file.unreadable = unreadable.get(os.fstat(file.fd).st_ino, set())

    def _load(self) -> None:
        """Reads the real directory. Everything in it is durable from now on.

        All files and directories get new ids, because the kernel may still use the old ids for deleted files.
        """
        self.root = _open_path(".")
        self.root.id = ROOT
        self.ids: WeakValueDictionary[int, Inode] = WeakValueDictionary({ROOT: self.root})
        folders, known = [self.root], dict[int, Inode]()
        while folders:
            folder = folders.pop()
            for name in sorted(os.listdir(folder.fd)):
                with _skipping_changed():
                    inode = open_inode(name, folder)
                    if isinstance(inode, Folder):
                        folders.append(inode)
                    else:  # all names of a file share one journal
                        inode = known.setdefault(os.fstat(inode.fd).st_ino, inode)
                    if not inode.id:
                        self._identify(inode)
                    folder.live[name] = folder.durable[name] = inode
        self._transactions.begin_next()

    def _identify(self, inode: Inode) -> None:
        self._last_id += 1
        inode.id = self._last_id
        self.ids[inode.id] = inode
        if isinstance(inode, File):
            inode.transactions, inode.created_in = self._transactions, self._transactions.running


def digests(folder: str) -> dict[str, str]:
    """Returns the size and the checksum of every file."""
    found: dict[str, str] = {}
    folders = [("", _open_path(folder))]
    while folders:
        place, opened = folders.pop()
        for entry in os.scandir(opened.fd):
            with _skipping_changed():
                if entry.is_dir(follow_symlinks=False):
                    folders.append((f"{place}{entry.name}/", _open_folder(entry.name, opened)))
                elif entry.is_file(follow_symlinks=False):
                    file = _open_file(entry.name, opened)
                    found[place + entry.name] = f"{file.size} bytes, {checksum(file.fd):08x}"
                    if attributes := read_attributes(file):
                        found[place + entry.name] += f", attributes {crc32(ascii(attributes).encode()):08x}"
                elif entry.is_symlink():
                    found[place + entry.name] = (
                        f"0 bytes, link to {os.readlink(entry.name, dir_fd=opened.fd)!a}"
                    )
    return dict(sorted(found.items()))


def checksum(fd: int) -> int:
    """Returns the checksum of an open file. Skips zeros, because many databases allocate large files in advance."""
    found = 0
    for at, block in list_blocks(fd):
        if block != bytes(len(block)):
            found = crc32(block, crc32(b"%d" % at, found))
    return found


def _open_path(path: str) -> Folder:
    return Folder(os.open(path, os.O_RDONLY | os.O_CLOEXEC))


# The node may replace a file or directory with a link at any moment, and the link could lead out of the node. So open
# each name relative to its open directory, and never follow a link.


def open_inode(name: str, parent: Folder) -> Inode:
    """Opens an entry of any kind. A regular file can then be written."""
    inode = _open_entry(name, parent)
    mode = os.fstat(inode.fd).st_mode
    if stat.S_ISDIR(mode):
        return _open_folder(name, parent)
    return _open_file(name, parent, os.O_RDWR) if stat.S_ISREG(mode) else inode


def _open_entry(name: str, parent: Folder) -> Inode:
    return Inode(os.open(name, os.O_PATH | os.O_CLOEXEC | os.O_NOFOLLOW, dir_fd=parent.fd))


def _open_folder(name: str, parent: Folder) -> Folder:
    flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_DIRECTORY
    return Folder(os.open(name, flags, dir_fd=parent.fd))


def _open_file(name: str, parent: Folder, mode: int = os.O_RDONLY) -> File:
    """Opens a regular file. Raises OSError if it is something else, such as a link."""
    flags = mode | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
    file = File(os.open(name, flags, dir_fd=parent.fd))
    if not stat.S_ISREG(os.fstat(file.fd).st_mode):
        raise OSError(errno.EINVAL, "not a regular file", name)
    return file


@contextmanager
def _skipping_changed() -> Generator[None]:
    """Ignores the error if the node has removed or replaced a file or directory in the meantime."""
    try:
        yield
    except OSError as problem:
        if problem.errno not in (errno.ENOENT, errno.ELOOP, errno.ENOTDIR, errno.EINVAL, errno.ENXIO):
            raise


def _set(names: dict[str, Inode], name: str, inode: Inode | None) -> None:
    if inode is None:
        del names[name]
    else:
        names[name] = inode


def _link(file: Inode, name: str, folder: Folder) -> None:
    # The source is a symbolic link in /proc. Python follows the link only if `dst_dir_fd` is given.
    os.link(file.path, name, dst_dir_fd=folder.fd)


def _build(folder: Folder, target: Folder, notice: NoticeCopy) -> None:
    """Fills an empty directory with the durable names and files of the folder."""
    for name, inode in folder.durable.items():
        if isinstance(inode, Folder):
            os.mkdir(name, dir_fd=target.fd)
            made = _open_folder(name, target)
            _build(inode, made, notice)
            _copy_attributes(inode, made)
        elif os.fstat(inode.fd).st_nlink:  # a file without a name cannot be linked
            _link(inode, name, target)
        elif isinstance(inode, File):
            _copy_file(inode, name, target)
        else:
            _copy_special(inode, name, target)
        notice(os.fstat(inode.fd), os.lstat(name, dir_fd=target.fd))


def _copy(source: Folder, target: Folder, links: dict[int, File], notice: NoticeCopy) -> None:
    """Copies everything in a directory, with its owners, permissions, times and attributes.

    `links` maps the inode number of each file with several names to its copy.
    """
    for entry in os.scandir(source.fd):
        with _skipping_changed():
            name, status = entry.name, entry.stat(follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                folder = _open_folder(name, source)
                os.mkdir(name, dir_fd=target.fd)
                made = _open_folder(name, target)
                _copy(folder, made, links, notice)
                _copy_attributes(folder, made)
            elif status.st_ino in links:
                _link(links[status.st_ino], name, target)
            elif stat.S_ISREG(status.st_mode):
                copy = _copy_file(_open_file(name, source), name, target)
                if status.st_nlink > 1:
                    links[status.st_ino] = copy
            else:
                _copy_special(_open_entry(name, source), name, target)
            notice(status, os.lstat(name, dir_fd=target.fd))


def _copy_file(file: File, name: str, target: Folder) -> File:
    copy = File(os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, dir_fd=target.fd))
    for at, block in list_blocks(file.fd):
        os.pwrite(copy.fd, block, at)
    os.ftruncate(copy.fd, os.fstat(file.fd).st_size)
    _copy_attributes(file, copy)
    return copy


def _copy_special(inode: Inode, name: str, target: Folder) -> None:
    """Copies a symbolic link, a pipe, a socket or a device."""
    status = os.fstat(inode.fd)
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink("", dir_fd=inode.fd), name, dir_fd=target.fd)
    else:
        os.mknod(name, status.st_mode, status.st_rdev, dir_fd=target.fd)
    os.chown(name, status.st_uid, status.st_gid, dir_fd=target.fd, follow_symlinks=False)


def _copy_attributes(source: Inode, target: Inode) -> None:
    status = os.fstat(source.fd)
    os.fchown(target.fd, status.st_uid, status.st_gid)
    os.fchmod(target.fd, stat.S_IMODE(status.st_mode))
    for name in os.listxattr(source.fd):
        with suppress(OSError):  # not every file system has all kinds of attributes
            os.setxattr(target.fd, name, os.getxattr(source.fd, name))
    os.utime(target.fd, ns=(status.st_atime_ns, status.st_mtime_ns))


def _clear(kept: str = "") -> None:
    """Deletes everything in the current directory except the entry `kept`."""
    for entry in os.scandir("."):
        if entry.name != kept:
            shutil.rmtree(entry) if entry.is_dir(follow_symlinks=False) else os.unlink(entry)
