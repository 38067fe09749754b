"""Writes the steps of a run to a file in the folder $LEDGER. checkouts.py puts this module into a copy of the supervisor.

Any program of the run adds a line with the system call NOTE. A line has the simulated microseconds, the node, and words.
"""

import os
import time
from typing import TextIO

from sunder.lockstep.protocol import BEGIN_NS
from sunder.lockstep.supervisor.scheduler import Scheduler, Thread
from sunder.lockstep.supervisor.tracee import ARGUMENTS

NOTE = 1010


class Ledger:
    _file: TextIO
    scheduler: Scheduler

    def open(self, seed: int) -> None:
        # The last run of a campaign is killed, so each line is written at once.
        self._file = open(f"{os.environ['LEDGER']}/{time.time_ns()}-{seed}", "w", buffering=1)  # noqa: SIM115

    def add(self, node: str, text: str) -> None:
        self._file.write(f"{(self.scheduler.now_ns - BEGIN_NS) // 1000} {node} {text}\n")


LEDGER = Ledger()


def note(thread: Thread) -> int:
    """Reads its own arguments, because revisions differ in how they pass them."""
    address, size = (thread.registers[each] for each in ARGUMENTS[:2])
    LEDGER.add(thread.node.name, thread.memory.read(address, size).decode())
    return 0
