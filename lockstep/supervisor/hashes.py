"""Hashes the files that a run has read, and those that it leaves. Both tell whether two runs were the same."""

import os
import stat
from contextlib import suppress
from hashlib import file_digest
from pathlib import Path

from xxhash import xxh3_64

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.sandbox import Sandbox
from sunder.machine.disk.journal import list_blocks


def trace_data(kernel: Kernel, sandbox: Sandbox) -> None:
    """Adds each file of the data directories to the trace, which has not seen the writes through mappings."""
    scheduler = kernel.scheduler
    for name in scheduler.nodes:
        folder = sandbox.find_data(name)
        for path in sorted(Path(below, each) for below, _, files in os.walk(folder) for each in files):
            if os.path.isfile(path) and not path.is_symlink():
                text = f"leaves {str(path.relative_to(folder))!a}: hash {_hash_blocks(path)}"
                scheduler.trace.add(scheduler.now_ns, name, text)


def hash_inputs(kernel: Kernel) -> list[tuple[str, str, str]]:
    """Returns the files from outside that programs have opened, as in `End.inputs`."""
    found, known = list[tuple[str, str, str]](), dict[tuple[str, int, int], str]()
    for node, paths in kernel.files.opened.items():
        for path in paths:
            with suppress(OSError), open(linux.open_in_root(node.root, path, os.O_NONBLOCK), "rb") as file:
                status = os.fstat(file.fileno())
                if stat.S_ISREG(status.st_mode) and status.st_mtime_ns < kernel.metadata.began_ns:
                    if (key := (path, status.st_size, status.st_mtime_ns)) not in known:
                        known[key] = file_digest(file, xxh3_64).hexdigest()  # pyright: ignore[reportArgumentType]  it needs only `update`
                    found.append((node.name, path, known[key]))
    return found


def _hash_blocks(path: Path) -> str:
    """Leaves out holes and blocks of zeros, because kernels differ in which is which."""
    found = xxh3_64(b"%d" % path.stat().st_size)
    with path.open("rb") as file:
        for at, block in list_blocks(file.fileno()):
            found.update(b"%d%b" % (at, block) if block != bytes(len(block)) else b"")
    return found.hexdigest()
