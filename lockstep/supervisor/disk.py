"""The data directory of a node, in a run with disk faults. It knows what a power loss may destroy.

The journal and the faults are those of machine/disk, which real nodes use too.
"""

import os
from collections.abc import Callable, Generator, Iterable
from contextlib import chdir, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

from sunder.history.capture import Event
from sunder.lockstep.protocol import Machine
from sunder.lockstep.supervisor import losses
from sunder.lockstep.supervisor.clock import SECOND
from sunder.lockstep.supervisor.early_syncs import EarlySyncs
from sunder.lockstep.supervisor.metadata import Metadata
from sunder.lockstep.supervisor.output import name_path
from sunder.lockstep.supervisor.scheduler import Blocking, Node, Scheduler, Wait
from sunder.machine.disk.control import NAMES_EXPIRE_S, WRITES_EXPIRE_S, Control
from sunder.machine.disk.faults import Faults
from sunder.machine.disk.journal import PAGE_BYTES, File, Inode, list_blocks
from sunder.machine.disk.names import Folder
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.disk.sabotage import SABOTAGES
from sunder.machine.disk.tree import Tree, open_inode

DESTRUCTIVE = ("lose-unsynced", "put-back", "damage", "rot")
"""The requests that change the content of files."""


class JournaledTree(Tree):
    """A tree whose names the kernel changes. It is told about each change afterwards."""

    _before: losses.Before | None = None

    @contextmanager
    def recording_losses(self) -> Generator[list[losses.Change]]:
        """Surrounds a fault. Afterwards, the list has what it has changed."""
        self._before = before = losses.Before(self._files(live=True))
        changes = list[losses.Change]()
        try:
            yield changes
        finally:
            self._before = None
        changes += before.compare(self._files(live=True))

    def _prepare_damage(self, file: File, offset: int, size: int) -> None:
        if self._before:
            self._before.save(file, offset, size)

    def find_inode(self, number: int) -> Inode | None:
        """Returns the file or folder with this number of the real file system, unless it has been deleted."""
        return self._numbers.get(number)

    def notice(self, places: Iterable[tuple[Folder, str]]) -> None:
        """Records one change of these names: what they refer to now."""
        names = [(folder, name, self._open(folder, name)) for folder, name in places]
        changed = [(folder, name, new) for folder, name, new in names if folder.live.get(name) is not new]
        if changed:
            folder, name, new = changed[-1]
            self._change(new or folder.live[name], *changed)

    def notice_nameless(self, fd: int) -> File:
        """Begins the journal of a file that may get its first name later. The caller must keep the result until then."""
        self._identify(file := File(os.open(f"/proc/self/fd/{fd}", os.O_RDWR)))
        return file

    def _open(self, folder: Folder, name: str) -> Inode | None:
        try:
            opened = open_inode(name, folder)
        except FileNotFoundError:
            return None
        if known := self.find_inode(os.fstat(opened.fd).st_ino):
            # A nameless file was opened through the node's mount, and `link` cannot cross mounts.
            known.fd, opened.fd = opened.fd, known.fd
            return known
        self._identify(opened)
        return opened

    def _load(self) -> None:
        self._numbers = WeakValueDictionary[int, Inode]()
        super()._load()
        self._numbers[os.fstat(self.root.fd).st_ino] = self.root

    def _identify(self, inode: Inode) -> None:
        super()._identify(inode)
        self._numbers[os.fstat(inode.fd).st_ino] = inode


class Disk:
    """`folder` is the data directory, as the supervisor sees it. Snapshots are kept beside it.

    Power losses and rollbacks replace files and folders by copies. These get the old numbers and times from `metadata`.
    """

    def __init__(
        self, scheduler: Scheduler, metadata: Metadata, node: Node, folder: Path, machine: Machine
    ) -> None:
        self._scheduler, self._node, self._folder, self._path = scheduler, node, folder, machine.data
        self.device = folder.stat().st_dev
        self.faults = Faults()
        self.power_cut = False
        self._mapped = WeakSet[File]()
        self._shadows = WeakKeyDictionary[File, dict[int, bytes]]()
        """For each file with a writable mapping, its blocks as the journal knows them."""
        with chdir(folder):
            self.tree = JournaledTree(partial(metadata.notice_copy, node))
        self._early = (
            EarlySyncs(scheduler, self.tree, SABOTAGES[machine.sabotage]) if machine.sabotage else None
        )
        self._control = Control(self, folder.parent)
        self._repeat(self.tree.expire_writes, WRITES_EXPIRE_S)
        self._repeat(self.tree.expire_names, NAMES_EXPIRE_S)

    def answer(self, request: DiskRequest) -> DiskAnswer:
        if not (self._early and request.do == "lose-unsynced"):
            return self._answer(request)
        untrue, answer = self._early.take_untrue(), self._answer(request)
        answer.early_syncs = self._early.count
        answer.undone_syncs = untrue if self._early.has_lost(answer.lost) else 0
        if answer.undone_syncs:
            text = "sabotage: the power loss has undone a sync that had returned"
            self._scheduler.capture.note(self._scheduler.now_ns, self._node.name, text, "disk")
        return answer

    def _answer(self, request: DiskRequest) -> DiskAnswer:
        with (
            chdir(self._folder),
            self.changing(*(self._shadows if request.do != "probe" else ())),
            self.tree.recording_losses() if request.do in DESTRUCTIVE else nullcontext(()) as changes,
        ):
            answer = self._control.answer(request)
            if request.do == "rot" and request.unreadable:  # a mapping would still read the sector
                answer.rotten = [
                    each for each in answer.rotten if not self._is_mapped(each.rpartition(" sector ")[0])
                ]
        capture, now_ns, node = self._scheduler.capture, self._scheduler.now_ns, self._node.name
        for loss in answer.losses:
            capture.note(now_ns, node, f"the disk {loss}", "disk")
        for name, offset, size, content in changes:
            path = name_path(f"{self._path}/{name}")
            capture.add(Event(now_ns, "loss", node, path, content, offset=offset, size=size))
        return answer

    def notice_mapping(self, file: File, *, is_writable: bool) -> None:
        self._mapped.add(file)
        if is_writable and file not in self._shadows:
            self._shadows[file] = dict(list_blocks(file.fd))

    @contextmanager
    def changing(self, *inodes: Inode) -> Generator[None]:
        """Surrounds each use of a journal. First adds what programs have written through mappings since the last one."""
        mapped = [each for each in inodes if isinstance(each, File) and each in self._shadows]
        for file in mapped:
            for at, block in list_blocks(file.fd):
                if block != (old := self._shadows[file].get(at, b"").ljust(len(block), b"\0")):
                    _notice_pages(file, at, block, old)
        try:
            yield
        finally:
            for file in mapped:
                self._shadows[file] = dict(list_blocks(file.fd))

    def fails_sync(self, file: File, path: str) -> bool:
        """Drops the unsynced writes of a file, if a fault lets the next sync fail."""
        faults = self.faults
        if not faults.fsyncs_to_fail or self.power_cut:
            return False
        faults.fsyncs_to_fail, faults.failed = faults.fsyncs_to_fail - 1, faults.failed + 1
        with self.changing(file):
            dropped = file.fail_sync(file.last)
        text = f"the disk fails an fsync of {os.path.basename(path)}: a power loss will drop {dropped} of its writes"
        self._scheduler.capture.note(self._scheduler.now_ns, self._node.name, text, "disk", path)
        return True

    def sync(
        self, inodes: list[Inode], duration_ns: int, pages: range | None = None, *, is_data_only: bool = False
    ) -> Blocking:
        """Makes the earlier changes of these files and folders durable, when the time is over. Waits while the power is cut.

        `pages` and `is_data_only` are as in `Tree.begin_sync`.
        """
        with self.changing(*inodes):
            syncs = [self.tree.begin_sync(each, pages, is_data_only=is_data_only) for each in inodes]
        if self._early:
            syncs = [*map(self._early.wrap, inodes, syncs, strict=False)]
        faults, late_ns = self.faults, self._scheduler.now_ns + duration_ns + self.faults.slow_ns
        faults.late += bool(faults.slow_ns)
        yield from self._scheduler.stall(duration_ns)
        while self.faults is faults and self._scheduler.now_ns < late_ns:  # a heal replaces the faults
            yield Wait(late_ns, interrupted=None)
        while self.power_cut:
            yield Wait(interrupted=None)
        for complete in syncs:
            complete()
        return 0

    def _is_mapped(self, path: str) -> bool:
        return self.tree.find_inode(os.stat(path).st_ino) in self._mapped

    def cut_power(self) -> None:
        self.power_cut = True
        if self._early:
            self._early.cut_power()
        self._scheduler.capture.note(
            self._scheduler.now_ns, self._node.name, "loses power: no sync completes from now on"
        )

    def release(self) -> None:
        """Lets the syncs continue that a fault has held up."""
        self._scheduler.wake_all(self._node)

    def invalidate(self) -> None:
        """Does nothing, because programs read the real files, without a cache."""

    def _repeat(self, expire: Callable[[], None], interval_s: float) -> None:
        def run() -> None:
            if not self.power_cut:
                with self.changing(*self._shadows):
                    expire()
            self._repeat(expire, interval_s)

        self._scheduler.call_at(self._scheduler.now_ns + round(interval_s * SECOND), run)


def _notice_pages(file: File, offset: int, new: bytes, old: bytes) -> None:
    """Adds one write for each page that has changed."""
    for at in range(0, len(new), PAGE_BYTES):
        page = slice(at, at + PAGE_BYTES)
        if new[page] != old[page]:
            file.notice_write(offset + at, new[page], old[page])
