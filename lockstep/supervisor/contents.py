"""Reads, writes and syncs regular files. In a run with disk faults, these calls pass the journal of the disk."""

import errno
import os
import stat
from contextlib import suppress

from sunder.history.capture import Event
from sunder.lockstep.supervisor.clock import US
from sunder.lockstep.supervisor.descriptors import Descriptor, OpenFile, Transfer
from sunder.lockstep.supervisor.disk import Disk
from sunder.lockstep.supervisor.metadata import Metadata
from sunder.lockstep.supervisor.output import Outputs, name_open
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Node,
    Outcome,
    Process,
    Scheduler,
    Thread,
    spread,
)
from sunder.lockstep.supervisor.splits import Key
from sunder.machine.disk.journal import JOURNAL_BYTES_MAX, PAGE_BYTES, File, Inode, list_pages


class RegularFiles(OpenFile):
    def __init__(self, scheduler: Scheduler, metadata: Metadata, outputs: Outputs) -> None:
        self._scheduler, self._metadata, self.outputs = scheduler, metadata, outputs
        self.disks: dict[int, Disk] = {}
        """The journaled data directories, by their real devices."""
        self._unreported: set[tuple[Process, Key, int]] = set()
        """The descriptors whose next sync fails, because a sync through another one has."""

    def find_journal(self, key: Key) -> tuple[Disk, Inode] | tuple[None, None]:
        disk = self.disks.get(key[0])
        inode = disk and disk.tree.find_inode(key[1])
        return (disk, inode) if disk and inode else (None, None)

    def read(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int | None:
        _, file = self.find_journal(descriptor.key)
        if isinstance(file, File) and file.unreadable:  # this raises EIO for a damaged sector
            file.read(
                transfer.size,
                os.lseek(descriptor.fd, 0, os.SEEK_CUR) if transfer.offset < 0 else transfer.offset,
            )
        return None

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        flags, node = descriptor.flags | transfer.file_flags, thread.node
        if not flags & os.O_ACCMODE or descriptor.kind != stat.S_IFREG:
            return None
        if transfer.size:
            self._metadata.touch(node, descriptor.key)
        if node.is_controller:
            return None
        content = transfer.gather(thread)
        self._scheduler.trace.add_bytes(self._scheduler.now_ns, node.name, "writes", content)
        disk, file = self.find_journal(descriptor.key)
        at = os.lseek(descriptor.fd, 0, os.SEEK_CUR) if transfer.offset < 0 else transfer.offset
        if disk is None or not isinstance(file, File) or not content:
            at = os.fstat(descriptor.fd).st_size if flags & os.O_APPEND else at
            self.outputs.notice_write(thread, descriptor, content, at)
            if not flags & os.O_DSYNC:
                return None
            fd = descriptor.fd
            done = os.write(fd, content) if transfer.offset < 0 else os.pwrite(fd, content, transfer.offset)
            return self._write_synced(thread, descriptor, flags, done, at)
        at = file.size if flags & os.O_APPEND else at
        if not (fitting := self._fit(thread, descriptor, disk, content, at, file.count_allocated(at))):
            return -errno.ENOSPC
        with disk.changing(file):
            done = file.write(at, fitting)
            if file.journal_bytes > JOURNAL_BYTES_MAX:
                file.write_back()
        if transfer.offset < 0:
            os.lseek(descriptor.fd, at + done, os.SEEK_SET)
        return self._write_synced(thread, descriptor, flags, done, at) if flags & os.O_DSYNC else done

    def _fit(
        self, thread: Thread, descriptor: Descriptor, disk: Disk, content: bytes, at: int, old_bytes: int
    ) -> bytes:
        """Returns the part of a write that the disk takes, and records it. A log is recorded whole, because it may name the error."""
        fitting = b""
        with suppress(OSError):
            fitting = disk.faults.fit(content, old_bytes)
        if self.outputs.may_be_log(thread.node, descriptor):
            self.outputs.notice_write(thread, descriptor, content, at)
        elif fitting:
            self.outputs.notice_write(thread, descriptor, fitting, at)
        if len(fitting) < len(content):
            text = (
                f"the full disk takes {len(fitting)} of {len(content)} bytes for {name_open(descriptor.fd)}"
            )
            self._scheduler.capture.note(self._scheduler.now_ns, thread.node.name, text)
        return fitting

    def sync(
        self,
        thread: Thread,
        key: Key,
        through: Descriptor | str,
        pages: range | None = None,
        *,
        is_data_only: bool,
    ) -> Blocking:
        """Syncs one file or folder through a descriptor, or through the mapping of a path. Takes 0.2 to 3.2 ms, as on a fast disk.

        `pages` and `is_data_only` are as in `Tree.begin_sync`.
        """
        descriptor, path = (None, through) if isinstance(through, str) else (through, name_open(through.fd))
        event = Event(self._scheduler.now_ns, "sync", thread.node.name, path)
        if pages:
            event.offset, event.size = pages.start * PAGE_BYTES, len(pages) * PAGE_BYTES
        self._scheduler.capture.add(event)
        disk, inode = self.find_journal(key)
        if disk is None or inode is None:
            yield from self._scheduler.stall(self.draw_sync_ns(thread.node))
        elif isinstance(inode, File) and disk.fails_sync(inode, path):
            self._unreported |= {
                (each, key, n) for each in thread.node.processes for n in _list_numbers(each, key)
            }
            self._take_failure(thread, key, descriptor)
            return -errno.EIO
        else:
            yield from disk.sync([inode], self.draw_sync_ns(thread.node), pages, is_data_only=is_data_only)
            if self._take_failure(thread, key, descriptor):
                return -errno.EIO
        event.done_ns = self._scheduler.now_ns
        return 0

    def sync_all(self, thread: Thread, disk: Disk | None) -> Blocking:
        """No fault makes this call fail, because it could not report that."""
        event = self._scheduler.capture.add(Event(self._scheduler.now_ns, "sync", thread.node.name))
        if disk:
            yield from disk.sync([*disk.tree.ids.values()], self.draw_sync_ns(thread.node))
        event.done_ns = self._scheduler.now_ns
        return 0

    def _take_failure(self, thread: Thread, key: Key, descriptor: Descriptor | None) -> bool:
        """Whether a failed sync is still unreported. Linux reports it once to each descriptor that was open at the time."""
        known = thread.process.descriptors
        own = {
            (process, file, number)
            for process, file, number in self._unreported
            if (process, file) == (thread.process, key) and descriptor in (None, known.get(number))
        }
        self._unreported -= own
        return bool(own)

    def draw_sync_ns(self, node: Node) -> int:
        random = self._scheduler.get_stream("disk", node.name)
        late_ns = random.choice(node.jitter_ns) // 2 if node.jitter_ns else 0  # syncs often come in a row
        return spread(random, 200 * US, 4) + late_ns

    def _write_synced(
        self, thread: Thread, descriptor: Descriptor, flags: int, done: int, at: int
    ) -> Blocking:
        pages, is_data_only = list_pages(at, done), flags & os.O_SYNC != os.O_SYNC
        failed = yield from self.sync(thread, descriptor.key, descriptor, pages, is_data_only=is_data_only)
        return failed or done


def _list_numbers(process: Process, key: Key) -> list[int]:
    """Returns the descriptors through which a process has a file open."""
    found = {int(each.name): each.stat() for each in os.scandir(f"/proc/{process.pid}/fd")}
    return [number for number, status in found.items() if (status.st_dev, status.st_ino) == key]
