"""Records which functions of a server run, without changing the run.

The first byte of a function is an invalid instruction until a thread gets there. `Tracee.resume` hides this stop, so it
takes no turn and no random number. It is no breakpoint, because a walk ends before those (preemption.py).
"""

import os
from contextlib import closing, suppress
from itertools import groupby

from sunder.lockstep.protocol import Watchlist
from sunder.lockstep.supervisor.processes import list_program
from sunder.lockstep.supervisor.scheduler import Process, Thread
from sunder.lockstep.supervisor.tracee import RIP, Tracee
from sunder.machine.demangling import demangle
from sunder.machine.failpoints.functions import Code, Function, read_own_functions

INVALID = 0x06

WRITE_BYTES_MAX = 1 << 18
"""The kernel copies each page that is written, so one large write would also copy the libraries in between."""


class Coverage:
    def __init__(self, watchlist: Watchlist) -> None:
        self._watchlist = watchlist
        self._programs: dict[tuple[str, int, int], dict[int, Function]] = {}
        self.functions: dict[str, bool] = {}
        """Becomes `End.functions`."""

    def notice_program(self, process: Process) -> None:
        process.watched = {}
        if process.is_fork:  # it has a copy of its parent's code
            parents = (each for each in process.node.processes if each.local_id == process.parent_id)
            process.watched = next(parents).watched
        elif process.node.name in self._watchlist.nodes and process in list_program(process.node):
            with suppress(PermissionError), closing(Code(process.pid, self._list_unreached(process))) as code:
                for _, near in groupby(sorted(code.functions), lambda address: address // WRITE_BYTES_MAX):
                    code.set_breakpoints([*near], INVALID)
                process.watched = code.functions

    def notice_invalid(self, thread: Tracee) -> bool:
        """Handles SIGILL. Returns whether the thread has only reached a watched function, and can go on."""
        assert isinstance(thread, Thread), thread
        function = thread.process.watched.get(address := thread.registers[RIP])
        if function is None or thread.memory.read(address, 1)[0] == function.first_byte:
            return False
        thread.memory.pack("B", address, function.first_byte)
        self.functions[function.name] = True
        return True

    def _list_unreached(self, process: Process) -> dict[int, Function]:
        path = f"/proc/{process.pid}/exe"
        program, file = os.path.basename(os.readlink(path)), os.stat(path)
        if (key := (program, file.st_size, file.st_mtime_ns)) not in self._programs:
            self._programs[key] = {}
            for at, each in read_own_functions(process.pid, demangle).items():
                if (name := f"{program}/{each.name}") not in self._watchlist.reached:
                    self._programs[key][at] = each._replace(name=name)
                    self.functions.setdefault(name, False)
        return {at: each for at, each in self._programs[key].items() if not self.functions[each.name]}


def keep_watching(process: Process, code: Code, addresses: list[int]) -> None:
    """Makes sure that a function is watched again when the breakpoint of a failpoint is removed from it."""
    for at in process.watched.keys() & addresses:
        code.functions[at] = code.functions[at]._replace(first_byte=INVALID)
