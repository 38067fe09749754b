"""Finds the files to which a database writes its log, and copies their new lines while the run lasts.

A file is a log if the system names it, or if it is the standard error of one of the node's processes. `is_log` decides
about any other file.
"""

import re
import time
from abc import ABC, abstractmethod
from base64 import b64decode
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from operator import eq
from pathlib import PurePosixPath
from string.templatelib import Template

from sunder.harness.core.spec.running_world import Output, Written
from sunder.harness.worlds.nodes.remote import Remote
from sunder.machine.logs import BYTES_MAX, DATA_NAME, HEAD_BYTES, LOG_NAME, is_log

FILES_MAX = 40
READ_BYTES_MAX = 4_000_000
CANDIDATES_MAX = 200
ANCHOR_BYTES = 200
COMPRESSED = (".gz", ".zip", ".zst", ".xz", ".bz2")

LIMITED = t"timeout -s KILL 3"
"""Ends a command that hangs, because a fault has stopped the disk."""

_PID_SUFFIX = r".*/[^/]*[^/0-9.]\.[0-9]+"
"""Matches the files of sanitizers, which add the PID to their `log_path`."""


def is_nowhere(target: str) -> bool:
    """Whether nobody can read what a process writes to a descriptor with this target."""
    return target == "/dev/null" or target.endswith(" (deleted)")


def lost_at(place: str) -> str:
    """Returns the message for a server whose alarms are lost, because its standard error goes to `place`."""
    return (
        f"the server's standard error goes to {place}, so its alarms are lost. Let it run in the foreground without "
        "redirection, or name the file that gets its stack traces in `logs`"
    )


@dataclass
class _File:
    read: int
    """The number of bytes that were copied or skipped."""
    inode: str
    anchor: bytes = b""
    """The last bytes that were copied. They identify the file after a rename, and show whether it was replaced."""
    tried: int = 0
    """The size of the file when `is_log` last rejected it. The file is tested again when its size changes."""
    taken: int = 0
    """The number of lines that `take_text` has returned."""
    rest: str = ""
    """The last line, if it is not complete."""
    is_log: bool = False
    is_stderr: bool = False
    lines: list[str] = field(default_factory=list[str])
    times: list[Written] = field(default_factory=list[Written])


class LogFiles(ABC):
    """The log files of one node. Times are those of `time.monotonic_ns`."""

    problem = ""
    """Why some lines were not copied."""
    diverted = ""
    """"pipe" or "socket" if the server's standard error goes to one that the node's first process does not share."""
    needs_search = True
    """Whether the node's folders may have logs that no process has open."""

    @abstractmethod
    def outputs(self, zero_ns: int) -> dict[str, Output]:
        """Returns the lines of each file by its path. Their times count from `zero_ns`."""

    def has(self, path: str) -> bool:
        """Whether this file is a log."""
        return path in self.outputs(0)

    def take_text(self) -> str:
        """Returns the lines that have arrived since the last call, unless `Provider.take_log` returns them."""
        return ""


class ShellLogFiles(LogFiles):
    """Finds and copies the files through a shell."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self._files: dict[str, _File] = {}
        self._stderr: set[str] = set()
        self._deleted: set[str] = set()
        """The deleted files that were open at the last poll. Log rotation causes this briefly, so only a second sighting counts."""
        self._data: set[str] = set()
        """The files that have turned out not to be logs."""
        self._began_ns = self._looked_ns = time.monotonic_ns()
        self._is_first = True
        self._bytes = 0
        self._running = 0
        self._is_restarted = False
        """Whether the server was down or has changed since the last poll. It may then have replaced its logs."""

    def count_from(self, began_ns: int) -> None:
        """Sets the node's start to an earlier wall-clock time, so that the lines written since then are copied too."""
        self._began_ns = self._looked_ns = time.monotonic_ns() - (time.time_ns() - began_ns)
        self._is_first = False

    def has(self, path: str) -> bool:
        return path in self._stderr or (path in self._files and self._files[path].is_log)

    def outputs(self, zero_ns: int) -> dict[str, Output]:
        return {
            path: Output(
                "\n".join([*file.lines, *filter(None, [file.rest])]),
                [
                    Written(line, earliest - zero_ns, latest - zero_ns)
                    for line, earliest, latest in file.times
                ],
                is_stderr=file.is_stderr,
            )
            for path, file in self._files.items()
            if file.lines or file.rest
        }

    def take_text(self) -> str:
        lines: list[str] = []
        for file in self._files.values():
            lines += file.lines[file.taken :]
            file.taken = len(file.lines)
        return "".join(f"{line}\n" for line in lines)

    async def poll(
        self,
        processes: Template,
        root: str,
        named: Sequence[str],
        folders: Sequence[str],
        *,
        known: str,
        first: int,
        server: int,
    ) -> None:
        """Copies the new lines of all log files. Raises NodeProblem if the machine does not answer.

        `processes` is a bash command that puts the node's PIDs into the variable `tree`. `root` is the path at which
        the shell sees the node's files. `named` has patterns for files that are certainly logs. If `folders` is not
        empty, it is searched for logs, together with the folders that the processes use. `known` is the main log, which
        is read elsewhere. `first` is the PID of the node's first process, and `server` that of the process that serves
        clients, or 0.
        """
        asked_ns = time.monotonic_ns()
        paths, errors = await self._candidates(processes, root, folders)
        running = first if (server or first) in errors else 0
        self._is_restarted, self._running = not running or running != self._running, running
        if server in errors and not named:
            self._note_stderr(errors[server], errors.get(first, ""))
        paths = [each for each in dict.fromkeys([*self._files, *paths]) if each not in (known, *self._data)]
        if paths or named:
            await self._read_all(root, paths, named, known)
        self._looked_ns, self._is_first = asked_ns, False

    def _note_stderr(self, own: str, usual: str) -> None:
        """Notes whether the alarms of the server get lost. `usual` is the standard error of the node's first process."""
        if is_nowhere(own):
            self.problem = lost_at(own)
        elif own != usual and not own.startswith("/"):
            self.diverted = own.partition(":")[0]

    async def _candidates(
        self, processes: Template, root: str, folders: Sequence[str]
    ) -> tuple[list[str], dict[int, str]]:
        """Returns the files that may be logs, among those that are open and those in the folders.

        Also returns the standard error of each process.
        """
        find_paths = t"for each in $tree; do grep -aoz 'log_path=/[^:, ]*' /proc/$each/environ; done;"
        reply = await self._remote.run(
            t"{{ {processes}\nset --; for each in $tree; do set -- $@ /proc/$each/fd /proc/$each/cwd; done; "
            t"[ $# = 0 ] || find $@ -maxdepth 1 '(' -lname '/*' -o -name 2 ')' -printf '%p %l\\n'; "
            t"{find_paths if folders else ()} }} 2>/dev/null"
        )
        links = re.findall(r"(?m)^/proc/\S+/(\d+|cwd) (/(?!dev/|proc/|sys/|memfd:).*)$", reply.output)
        errors = {int(pid): path for pid, path in re.findall(r"(?m)^/proc/(\d+)/fd/2 (.+)$", reply.output)}
        for _, path in links:
            if (name := path.removesuffix(" (deleted)")) != path and self.has(name) and name in self._deleted:
                self.problem = f"{name} was deleted while the server had it open"
        self._deleted = {path.removesuffix(" (deleted)") for _, path in links if is_nowhere(path)}
        self._stderr |= {path for name, path in links if name == "2" and not path.endswith(" (deleted)")}
        found = [*sorted(self._stderr), *(path for _, path in links if re.fullmatch(LOG_NAME, path))]
        if folders:
            used = [path for name, path in links if name == "cwd" and path != "/"]
            used += re.findall(r"log_path=(/[^\0]*)/", reply.output)
            places = [f"{root}{each}/" for each in dict.fromkeys([*folders, *used])]
            reply = await self._remote.run(
                t"{LIMITED} find {places} -xdev -maxdepth 3 -type f -size +0 -regextype posix-extended "
                t"-regex {f'{LOG_NAME}|{_PID_SUFFIX}'} -printf '%T@ %p\\n' 2>/dev/null | sort -rn | cut -d' ' -f2-"
            )
            found += [each.removeprefix(root) for each in reply.output.splitlines()]
        found = [each for each in found if each in self._stderr or not DATA_NAME.search(each)]
        return found[:CANDIDATES_MAX], errors

    async def _read_all(self, root: str, paths: Sequence[str], named: Sequence[str], known: str) -> None:
        stat = t"{LIMITED} stat -Lc"
        reply = await self._remote.run(
            t"{{ date +%s.%N; {stat} 'named %F %i %s %.3W %.3Y %n' {[root + each for each in named]:glob}; "
            t"{stat} 'found %F %i %s %.3W %.3Y %n' {[root + each for each in paths]}; }} 2>/dev/null"
        )
        now = re.match(r"[\d.]+", reply.output)
        began = float(now[0] if now else 0) - (time.monotonic_ns() - self._began_ns) / 1e9
        listed = r"^(named|found) regular (?:empty )?file (\d+) (\d+) ([\d.]+) ([\d.]+) (.+)$"
        for how, inode, size, born, changed, place in re.findall(listed, reply.output, re.MULTILINE):
            path = place.removeprefix(root)
            if path == known:
                continue
            if path not in self._files:
                # Lines from before the test do not count. Some file systems do not know when a file was made.
                is_old = float(changed) < began or (float(born) < began if float(born) else self._is_first)
                self._files[path] = _File(int(size) if is_old else 0, inode)
            file = self._files[path]
            file.is_stderr = path in self._stderr
            file.is_log |= file.is_stderr or how == "named"
            changed_ns = self._began_ns + round((float(changed) - began) * 1e9)
            await self._read(path, place, file, inode, int(size), changed_ns)

    async def _read(self, path: str, place: str, file: _File, inode: str, size: int, changed_ns: int) -> None:
        is_replaced = size < file.read or inode != file.inode
        is_replaced = is_replaced or (
            file.read < size and await self._anchor_at(place, file) not in (file.anchor, b"")
        )
        if is_replaced and file.is_log:
            await self._read_rotated(path, place, file, changed_ns)
        if is_replaced:
            file.read, file.inode, file.anchor = 0, inode, b""
        if file.read < size != file.tried and not file.is_log:
            head = await self._remote.run(t"{LIMITED} head -c {HEAD_BYTES} {place} 2>/dev/null")
            file.is_log, file.tried = is_log(path, head.output), size if head.output else 0
            if not file.is_log and head.output and (size >= HEAD_BYTES or "\0" in head.output):
                self._data.add(path)
        await self._copy(place, file, size, changed_ns, may_repeat=is_replaced and self._is_restarted)

    async def _anchor_at(self, place: str, file: _File) -> bytes:
        """Returns the bytes at the anchor's position in the file at `place`. Returns b"" if they cannot be read."""
        return file.anchor and await self._part(place, file.read - len(file.anchor), len(file.anchor))

    async def _part(self, place: str, skipped: int, count: int) -> bytes:
        part = t"{LIMITED} tail -c +{skipped + 1} {place} 2>/dev/null | head -c {count}"
        return b64decode((await self._remote.run(t"{part} | base64 -w0")).output)

    async def _read_rotated(self, path: str, place: str, file: _File, changed_ns: int) -> None:
        """Copies the rest of a log that was renamed or copied, and the parts that were rotated after it."""
        folder, name = PurePosixPath(place).parent, PurePosixPath(place).name
        reply = await self._remote.run(
            t"{LIMITED} find {folder}/ -maxdepth 1 -type f -printf '%T@ %i %s %f\\n' 2>/dev/null | sort -n"
        )
        is_found = False
        for inode, size, other in re.findall(r"(?m)^[\d.]+ (\d+) (\d+) (.+)$", reply.output):
            part, is_same = str(folder / other), inode == file.inode
            if other == name or not (is_same or other.startswith(name)):
                continue
            if is_found:
                if other.endswith(COMPRESSED):
                    is_found = False
                    break
                file.read, file.anchor = 0, b""
            elif not (is_same or file.anchor) or await self._anchor_at(part, file) != file.anchor:
                continue
            is_found = True
            await self._copy(part, file, int(size), changed_ns, may_repeat=False)
        if not (is_found or self._is_restarted):
            self.problem = (
                f"{path} was rotated, and its last lines were gone before sunder read them. Let the database keep its "
                "old logs in the same folder, without compression"
            )

    async def _copy(self, place: str, file: _File, size: int, changed_ns: int, *, may_repeat: bool) -> None:
        """Copies new lines, up to byte `size`. With `may_repeat`, skips leading lines that were copied before the file was replaced."""
        while file.is_log and file.read < size:
            if self._bytes > BYTES_MAX or (not file.lines and len(self.outputs(0)) >= FILES_MAX):
                self.problem = (
                    f"its log files are more than {FILES_MAX}, or larger than {BYTES_MAX // 10**6} MB"
                )
                return
            content = await self._part(place, file.read, min(size - file.read, READ_BYTES_MAX))
            whole = _cut_last_line(content)
            file.rest = content[len(whole) :].decode(errors="replace").strip("\0")
            if not whole:
                return
            lines = [each.decode(errors="replace") for each in whole.splitlines()]
            if may_repeat:  # a fault may have put an older copy back
                del lines[: _count_common(lines, file.lines)]
                may_repeat = False
            earliest_ns = self._looked_ns if file.lines or file.is_stderr else self._began_ns
            now_ns = time.monotonic_ns()
            # A search may find a file long after its last line.
            latest_ns = changed_ns if earliest_ns < changed_ns < self._looked_ns else now_ns
            file.times.append(Written(len(file.lines), earliest_ns, latest_ns))
            file.lines.extend(lines)
            file.read += len(whole)
            file.anchor = whole[-ANCHOR_BYTES:]
            self._bytes += len(whole)


def _cut_last_line(content: bytes) -> bytes:
    """Returns the content without its incomplete last line, which the next read gets. Keeps a line that fills a whole read."""
    return content[: content.rfind(b"\n") + 1] or (content if len(content) == READ_BYTES_MAX else b"")


def _count_common(first: list[str], second: list[str]) -> int:
    """Returns how many lines are equal at the start of both."""
    return sum(takewhile(bool, map(eq, first, second, strict=False)))
