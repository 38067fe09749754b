"""Counts the CPU time of a command and all its descendants, with a cgroup.

`getrusage` misses the processes that nobody waits for, and the time of a core includes the work of other programs.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

NO_CGROUP = (
    "Cannot create a cgroup (version 2), so CPU time cannot be counted. "
    "Run this as root, or with `systemd-run --user --scope -p Delegate=yes`."
)


@dataclass(frozen=True)
class Counted:
    """A running command."""

    process: subprocess.Popen[bytes]
    cgroup: Path

    def read_seconds(self) -> float:
        fields = dict(line.split() for line in (self.cgroup / "cpu.stat").read_text().splitlines())
        return int(fields["usage_usec"]) / 1e6


def find_own_cgroup() -> Path | None:
    """Returns the folder of this process's cgroup, if it may create others there."""
    with suppress(OSError, StopIteration):
        mounts = map(str.split, Path("/proc/mounts").read_text().splitlines())
        top = next(path for _, path, kind, *_ in mounts if kind == "cgroup2")
        lines = Path("/proc/self/cgroup").read_text().splitlines()
        own = Path(top + next(each.removeprefix("0::") for each in lines if each.startswith("0::")))
        return own if os.access(own, os.W_OK) else None
    return None


@contextmanager
def start_counted(command: Sequence[str], **options: Any) -> Generator[Counted]:
    """Starts a command with the options of `Popen`. Kills what is left of it at the end."""
    cgroup = Path(mkdtemp(prefix="sunder-benchmark-", dir=find_own_cgroup() or sys.exit(NO_CGROUP)))
    members = cgroup / "cgroup.procs"
    try:
        with subprocess.Popen(
            ["sh", "-c", 'echo $$ > "$0" && exec "$@"', members, *command], **options
        ) as process:
            try:
                yield Counted(process, cgroup)
            finally:
                process.kill()
    finally:
        while left := members.read_text().split():
            for pid in left:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.05)
        cgroup.rmdir()
