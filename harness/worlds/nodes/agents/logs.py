"""Writes control lines into the logs of a process, and tails the files in which the process reports assertions.

A control is a known line. The harness looks for it later, to prove that it really reads that log.

    write PID [[KIND, PLACE, LINE], ...]    prints [[PATH, OUTCOME], ...]
    follow PID GAP PATH...                  prints `PATH<tab>LINE` for each line, until the process ends

If lines of a file may have been lost, `follow` reports a line that consists of GAP and the path.

Both commands first chroot into the root of the process, so that its symbolic links cannot lead to a file outside.
"""

import ctypes
import glob
import json
import os
import re
import select
import stat
import struct
import sys
from contextlib import suppress

WRITTEN, SPARED, UNREACHABLE = "written", "spared", "unreachable"
"""The outcomes of `write`, apart from error messages. A file is spared (skipped) if its program would overwrite the control."""

MODIFY, CLOSE_NOWRITE, OPEN = 0x2, 0x10, 0x20
LETTERS = {MODIFY: "m", CLOSE_NOWRITE: "c", OPEN: "o"}
POLL_S = 0.05


def write(pid: str, wanted: "list[list[str]]") -> "list[tuple[str, str]]":
    """Appends each control line in `wanted`, which has entries [KIND, PLACE, LINE]. Returns the path and the outcome of each.

    For the KIND `stream`, PLACE is the number of a file descriptor. For `log` and `assertions`, it is a path.
    """
    overwritten, root = _list_overwritten(pid), f"/proc/{pid}/root"
    done: dict[int, tuple[str, str]] = {}
    try:
        owner = os.stat(f"/proc/{pid}")
        for number, (kind, place, line) in enumerate(wanted):
            if kind == "stream":
                link = f"/proc/{pid}/fd/{place}"
                path = os.readlink(link) if os.path.exists(link) else "nowhere"
                is_socket = path.startswith("socket:")  # another process cannot open a socket through /proc
                done[number] = path, UNREACHABLE if is_socket else _append(link, line, overwritten)
        if not os.path.samefile(root, "/"):
            os.chroot(root)
    except OSError:  # the process has ended, or this user may not inspect it
        return [(place, UNREACHABLE) for _, place, _ in wanted]
    for number, (kind, place, line) in enumerate(wanted):
        if kind == "assertions" and not os.path.exists(place):
            with suppress(OSError):  # reported below
                open(place, "x").close()
                os.chown(place, owner.st_uid, owner.st_gid)
        if kind != "stream":
            spared = overwritten if kind == "log" else set[tuple[int, int]]()
            done[number] = (
                place,
                _append(place, line, spared) if os.path.isfile(place) else "there is no such file",
            )
    return [done[number] for number in range(len(wanted))]


def _list_overwritten(pid: str) -> "set[tuple[int, int]]":
    """Returns the files that processes with the same root have opened for writing, but not for appending."""
    found: set[tuple[int, int]] = set()
    for process in glob.glob("/proc/[0-9]*"):
        with suppress(OSError):
            for link in (
                glob.glob(f"{process}/fd/*")
                if os.path.samefile(f"{process}/root", f"/proc/{pid}/root")
                else ()
            ):
                with suppress(OSError), open(link.replace("/fd/", "/fdinfo/")) as about:
                    flags, seen = int(about.read().split()[3], 8), os.stat(link)
                    if stat.S_ISREG(seen.st_mode) and flags & os.O_ACCMODE and not flags & os.O_APPEND:
                        found.add((seen.st_dev, seen.st_ino))
    return found


def _append(path: str, line: str, spared: "set[tuple[int, int]]") -> str:
    try:
        with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY), "w") as file:
            seen = os.fstat(file.fileno())
            if (seen.st_dev, seen.st_ino) in spared:
                return SPARED
            file.write(f"{line}\n")
    except PermissionError:
        return UNREACHABLE
    except OSError as problem:
        return str(problem.strerror).lower()
    return WRITTEN


def may_have_lost(events: str, *, is_emptied: bool) -> bool:
    """Whether a write may have been lost from a file that has not grown.

    `events` has the file's inotify events since the last read, as LETTERS. An assertion SDK truncates its file right
    after opening it. That loses nothing if all earlier writes had been read.

    >>> [may_have_lost(each, is_emptied=True) for each in ("omm", "mom", "ocmm")]
    [False, True, True]
    """
    events = re.sub("o?c", "", events)
    return not re.fullmatch("o+m*o*", events) if is_emptied else bool(re.search("mo+m", events))


class Tail:
    """Reads each file as soon as it changes, and keeps it open in case it is renamed or deleted."""

    def __init__(self, gap: str, paths: "list[str]") -> None:
        self._gap, self._paths = gap, paths
        self._libc = ctypes.CDLL(None)
        self.inotify: int = self._libc.inotify_init1(os.O_NONBLOCK)
        """Negative if the kernel has run out of inotify instances.

        Every truncation of a file then counts as a gap: lines may be lost.
        """
        self._folders: dict[int, str] = {}
        self._files: dict[int, tuple[str, int]] = {}
        """The path and the descriptor of each inode."""
        self._read: dict[int, tuple[int, bytes]] = {}
        """The modification time and the content of each inode, when it was last read."""
        self._events: dict[str, str] = {}
        self._printed: set[tuple[str, bytes]] = set()

    def poll(self, *, searches: bool) -> None:
        for path in self._paths if searches else ():
            folder = os.path.dirname(path)
            self._folders[self._libc.inotify_add_watch(self.inotify, folder.encode(), sum(LETTERS))] = folder
            self._open(path)
        self._take_events()
        for inode, (path, fd) in [*self._files.items()]:
            self._print_news(inode, path, fd)

    def _open(self, path: str) -> None:
        with suppress(OSError):
            if stat.S_ISREG((seen := os.stat(path)).st_mode) and seen.st_ino not in self._files:
                self._files[seen.st_ino] = path, os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                self._read[seen.st_ino] = 0, b""
                self._libc.inotify_add_watch(self.inotify, path.encode(), MODIFY)

    def _take_events(self) -> None:
        with suppress(OSError):
            events, at = os.read(self.inotify, 1 << 20), 0
            while at < len(events):
                watch, mask, _, size = struct.unpack_from("iIII", events, at)
                name, at = events[at + 16 : at + 16 + size].rstrip(b"\0"), at + 16 + size
                path = os.path.join(self._folders.get(watch, ""), os.fsdecode(name))
                if path in self._paths:
                    self._events[path] = (self._events.get(path, "") + LETTERS.get(mask, "")).replace(
                        "oc", ""
                    )
                    if mask != CLOSE_NOWRITE:
                        self._open(path)

    def _print_news(self, inode: int, path: str, fd: int) -> None:
        seen, (changed_ns, old), events = os.fstat(fd), self._read[inode], self._events.get(path, "")
        if (seen.st_mtime_ns, seen.st_size) == (changed_ns, len(old)) and "m" not in events:
            return
        content = os.pread(fd, seen.st_size, 0)
        # Leave the last line out of the comparison. It may be the control, which a program overwrites if it does not
        # append.
        kept = old[: old.rfind(b"\n", 0, -1) + 1]
        is_emptied = len(content) < len(old) or not content.startswith(kept)
        lines = content[0 if is_emptied else len(kept) :].split(b"\n")[:-1]
        if is_emptied:
            self._take_events()
            events = self._events.get(path, "")
        if (is_emptied or content == old) and may_have_lost(events, is_emptied=is_emptied):
            lines.append(f"{self._gap}{path}".encode())
        self._read[inode], self._events[path] = (seen.st_mtime_ns, content), events.rpartition("m")[2]
        for line in (each.strip(b"\0") for each in lines):
            if (path, line) not in self._printed:
                self._printed.add((path, line))
                os.write(1, f"{path}\t{line.decode(errors='replace')}\n".encode())


def follow(pid: str, gap: str, paths: "list[str]") -> None:
    tail = Tail(gap, paths)
    try:
        process = os.pidfd_open(int(pid))
        os.chroot(f"/proc/{pid}/root")
    except OSError:  # without this program, the harness assumes lost lines whenever a file is truncated
        return
    is_told = tail.inotify >= 0
    tail.poll(searches=True)
    os.write(1, f"{pid}\n".encode())
    ready: list[int] = []
    watched, timeout_s = ([process, tail.inotify], 1) if is_told else ([process], POLL_S)
    while process not in ready:
        ready = select.select(watched, [], [], timeout_s)[0]
        tail.poll(searches=not is_told)
        select.select(
            [process], [], [], POLL_S / 10
        )  # limit the rate: other files in the folder may change all the time


if __name__ == "__main__":
    if sys.argv[1] == "write":
        sys.stdout.write(json.dumps(write(sys.argv[2], json.loads(sys.argv[3]))))
    else:
        follow(sys.argv[2], sys.argv[3], sys.argv[4:])
