"""Handles the requests of requests.py on a folder of real files."""

import ctypes
import os
from pathlib import Path
from typing import Protocol

from sunder.machine.disk.faults import Faults
from sunder.machine.disk.file_systems import RULES
from sunder.machine.disk.journal import Draws
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.disk.tree import Tree, digests

MS_REMOUNT = 32

ROOM_BYTES_MAX = 4096
"""A full disk has less free space than this."""

SYNC_NS = 1_000_000
"""How long a normal fsync takes, as an estimate."""

WRITES_EXPIRE_S = 20.0
"""The time between two calls of `expire_writes`, which makes old writes durable.

An unsynced write becomes durable after one to two of these intervals. On a real disk, Linux takes about 30 seconds.
"""

NAMES_EXPIRE_S = 5.0
"""The time between two calls of `expire_names`, which makes old name changes durable.

ext4 also writes its journal every 5 seconds.
"""

DAMAGED_FILES_MAX = 20


class FileSystem(Protocol):
    """The layer that serves the database's file calls: FUSE or lockstep. `Layer` in the disk agent describes the methods."""

    faults: Faults
    power_cut: bool

    @property
    def tree(self) -> Tree: ...

    def cut_power(self) -> None: ...

    def release(self) -> None: ...

    def invalidate(self) -> None: ...


class Control:
    """Handles requests."""

    def __init__(self, layer: FileSystem, state: Path) -> None:
        self._layer = layer
        self._copy = state / "snapshot"

    def answer(self, request: DiskRequest) -> DiskAnswer:
        layer, faults = self._layer, self._layer.faults
        match request.do:
            case "probe":
                pass
            case "set-file-system":
                layer.tree.rules = RULES[request.file_system]
            case "sync":
                layer.tree.sync_all()
            case "release":
                layer.power_cut = False
                layer.release()
            case "cut-power":
                layer.cut_power()
            case "lose-unsynced":
                layer.release()
                lost = layer.tree.power_loss(Draws(*request.seed), written_back=request.written_back)
                layer.power_cut = False
                counts = {"writes": lost.writes, "torn": lost.torn, "names": lost.names}
                return DiskAnswer(
                    lost=counts, losses=lost.files[:DAMAGED_FILES_MAX], beyond_ext4=sorted(lost.beyond_ext4)
                )
            case "fail-fsync":
                faults.fsyncs_to_fail = 1
            case "slow-fsync":
                faults.slow_ns = request.factor * SYNC_NS
            case "fill":
                faults.room = Draws(*request.seed).below(ROOM_BYTES_MAX, "room")
            case "mend":
                return self._mend()
            case _:
                answer = change_files(layer.tree, self._copy, request)
                if request.do in ("rot", "damage"):
                    layer.invalidate()
                return answer
        return self._probe()

    def _mend(self) -> DiskAnswer:
        """Ends all faults except a power cut. Only the requests `release` and `lose-unsynced` end a power cut."""
        ended, self._layer.faults = self._layer.faults, Faults()
        if not self._layer.power_cut:
            self._layer.release()
        return DiskAnswer(fired=ended.failed + ended.late + ended.refused)

    def _probe(self) -> DiskAnswer:
        layer, faults = self._layer, self._layer.faults
        return DiskAnswer(
            unsynced=layer.tree.unsynced,
            at_risk=layer.tree.at_risk,
            failed=faults.failed,
            late=faults.late,
            refused=faults.refused,
        )


def change_files(tree: Tree, copy: Path, request: DiskRequest, *, has_fuse: bool = True) -> DiskAnswer:
    """Handles the requests that also work without FUSE. `copy` is the directory in which snapshots are stored."""
    size_file = copy.with_name("size")
    match request.do:
        case "digests":
            return DiskAnswer(files=digests("."))
        case "snapshot":
            tree.snapshot(copy)
            # Without FUSE, do not compare the copy with the files, because the node may change them while they are
            # copied.
            return DiskAnswer(copied=not has_fuse or digests(str(copy)) == digests("."))
        case "put-back":
            if request.wiped or copy.exists():
                tree.put_back(None if request.wiped else copy)
            return DiskAnswer()
        case "damage":
            draws = Draws(*request.seed)
            return DiskAnswer(damaged=tree.damage(request.files, request.how, copy, draws))
        case "rot":
            kind = {"unreadable" if has_fuse else "invert": request.unreadable}
            return DiskAnswer(rotten=tree.rot(request.flips, Draws(*request.seed), **kind))
        case "probe":
            return DiskAnswer(refused=int(os.statvfs(".").f_bavail == 0))
        case "fill":
            fill(size_file)
            return DiskAnswer()
        case "mend":
            if size_file.exists():
                if not resize(int(size_file.read_text())):
                    return DiskAnswer(full=True)
                size_file.unlink()
            return DiskAnswer()
        case unknown:
            raise OSError(f"{unknown!r} needs FUSE")


def resize(size: int) -> bool:
    """Changes the size of the tmpfs in the current directory. Returns whether this succeeded."""
    kept = os.statvfs(".").f_flag & (
        os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
    )  # mount(2) uses the same values for these flags
    # Use the path ".", because the node could replace the directory with a link while another path is looked up.
    return ctypes.CDLL(None).mount(None, b".", None, MS_REMOUNT | kept, b"size=%d" % size) == 0


def fill(size_file: Path) -> None:
    """Shrinks the tmpfs to the size of its files. Writes its former size to `size_file`."""
    for _ in range(50):  # `resize` fails if the files have just grown
        found = os.statvfs(".")
        if not size_file.exists():
            size_file.write_text(str(found.f_blocks * found.f_frsize))
        if resize((found.f_blocks - found.f_bfree) * found.f_frsize or 1):
            return
