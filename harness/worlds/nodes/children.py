"""Finds out how the child processes of a node's program have exited. Only their parents and the kernel know that.

In containers, the kernel's process accounting (`man 5 acct`) appends a record to a file for each process that exits. It
covers one PID namespace, and needs no agent. sunder does not use it on hosts and in pods, because their owner may be
using it already.
"""

import base64
import re
import struct
import time
from collections.abc import Sequence
from typing import NamedTuple

from sunder.checkers.health.crashes import HELPER_NS
from sunder.checkers.health.origins import FATAL_SIGNALS, is_provoked
from sunder.harness.worlds.nodes.process_table import WRAPPERS, list_trees
from sunder.harness.worlds.nodes.remote import Remote
from sunder.harness.worlds.processes import describe_signal
from sunder.history.alarms import Child, Exit

CAPABILITY = "SYS_PACCT"
FILE = "sunder-exits"

RECORD = struct.Struct("=BB2xI8xII4xf16x16s")
"""The flags, the version, the status, the PID, the parent, the age in hundredths of a second, and the name."""
FORKED, VERSION = 1, 3

ATTEMPTS_MAX = 3
CONTROL_STATUS = 42
ENABLE = f"import ctypes, sys; ctypes.CDLL(None).acct(sys.argv[1].encode()); sys.exit({CONTROL_STATUS})"
"""A program that turns accounting on, and exits with CONTROL_STATUS. The record of its exit proves that accounting works."""

ENDED_BY_OTHERS = frozenset((124, *range(129, 160)))
"""The exit statuses of a process that was ended by `timeout`, or by a signal such as SIGTERM or SIGPIPE."""

ROUTINE = {"postgres": (1, 2), "postmaster": (1, 2), "redis-": (255,), "valkey-": (255,)}
"""Normal exit statuses of forked children, by the prefix of their name. They end a session, or follow an order of the parent."""

OWN_STATUSES = range(2, 124)
"""The exit statuses that indicate an error in the process itself. They exclude a lost connection and a failure to start."""


class End(NamedTuple):
    """A child that has ended."""

    name: str
    status: int
    """The exit status, as a shell reports it."""
    age_ns: int
    is_fork: bool
    """Whether it was forked and never called `exec`."""
    is_of_server: bool

    @property
    def is_fatal(self) -> bool:
        return f"exit status {self.status}" in FATAL_SIGNALS

    @property
    def is_server_failure(self) -> bool:
        return self.is_fork and self.is_of_server and self.status in OWN_STATUSES

    @property
    def is_failure(self) -> bool:
        """Whether the exit counts as a failure.

        Routine exits do not count. Nor does the status of a shell or of a short-lived helper, which is just a result
        for its parent.
        """
        is_routine = any(self.name.startswith(name) and self.status in ROUTINE[name] for name in ROUTINE)
        if self.status in (0, *ENDED_BY_OTHERS) or self.name in WRAPPERS or (self.is_fork and is_routine):
            return self.is_fatal
        return self.is_server_failure or self.age_ns >= HELPER_NS


class Children:
    """Records how the children of one node exit. This base class sees none. A world that can see them overrides `take_ends`."""

    def __init__(self, node: str) -> None:
        self._node = node
        self.failures: list[Exit] = []
        self.ordinary: int | None = None
        """The number of exits that are not in `failures`. None if children are not watched."""
        self.is_proved = True
        """False until the control exit (see ENABLE) has been seen for the current launch of the program."""
        self._looked_ns = time.monotonic_ns()

    async def poll(self, first: int, server: int, cause: str, *, is_dead: bool) -> None:
        """Records the new exits of children. Raises NodeProblem.

        `cause` says what sunder has done to end the program, or is empty.
        """
        asked_ns = time.monotonic_ns()
        for end in await self.take_ends(first, server, is_dead=is_dead):
            # A child may abort when it sees its parent die, just before it is killed itself.
            is_hit = cause == describe_signal("KILL") or is_provoked(cause)
            if not is_hit and (end.is_fatal if cause else end.is_failure):
                self.failures.append(
                    Exit(
                        node=self._node,
                        program=end.name,
                        how=f"exit status {end.status}",
                        running_ns=self._looked_ns,
                        at_ns=time.monotonic_ns(),
                        child=Child(end.age_ns, end.is_server_failure),
                    )
                )
            else:
                self.ordinary = (self.ordinary or 0) + 1
        self._looked_ns = asked_ns

    async def take_ends(self, first: int, server: int, *, is_dead: bool) -> Sequence[End]:
        """Returns the children that have exited since the last call.

        `first` is the PID of the program's first process, and `server` that of the process that serves clients.
        """
        return ()


class AccountedChildren(Children):
    def __init__(self, node: str, remote: Remote, folder: str, *, is_outside: bool = False) -> None:
        """`is_outside` means that the shell runs in a helper container. Accounting stops when `folder` is unmounted."""
        super().__init__(node)
        self._remote, self._file, self._is_outside = remote, f"{folder}/{FILE}", is_outside
        self._first = self._server = self._read = self._attempts = 0
        self._members: set[int] = set()
        """The program's processes, by the PIDs that the node sees. Health checks and sunder's commands are not among them."""

    async def take_ends(self, first: int, server: int, *, is_dead: bool) -> Sequence[End]:
        if first != self._first and not is_dead:
            self._first, self._members, self._attempts, self.is_proved = first, set(), 0, False
        if not (self.is_proved or is_dead) and self._attempts < ATTEMPTS_MAX:
            self._attempts += 1
            await self._enable(first)
        roots = () if is_dead else sorted({first, server})
        reply = await self._remote.run(
            t'{{ {list_trees(*roots)} for each in $tree; do line=; read -rd "" line </proc/$each/status; '
            t"[[ $line =~ NSpid:[[:blank:]0-9]+ ]] && echo $BASH_REMATCH; done; "
            t"echo '#'; tail -c +{self._read + 1} {self._file} | base64 -w0; }} 2>/dev/null"
        )
        listed, _, encoded = reply.output.partition("#")
        pids = {int(own[0]): int(own[-1]) for own in map(str.split, re.findall(r"NSpid: (.+)", listed))}
        self._members.update(pids.values())
        self._server = pids.get(server, self._server)
        content = base64.b64decode(encoded)
        size = len(content) - len(content) % RECORD.size
        self._read += size
        return self._select_own(content[:size])

    async def _enable(self, first: int) -> None:
        command = t"python3 -IS -c {ENABLE} {self._file}"
        if self._is_outside:  # a container with `pid: host` has no namespace of its own
            command = t"grep -q '^NSpid.*\\s1$' /proc/{first}/status && nsenter -t {first} -p {command}"
        await self._remote.run(t"{{ : >>{self._file}; {command}; }} 2>/dev/null")

    def _select_own(self, records: bytes) -> list[End]:
        """Returns the exits of the program's own processes among the accounting records.

        It reads backwards. A parent that no poll has seen is known only from its own record, which follows those of its
        children.
        """
        found: list[tuple[int, End]] = []
        for flags, version, code, pid, parent, age, name in reversed([*RECORD.iter_unpack(records)]):
            if version != VERSION:
                continue
            status = 128 + (code & 127) if code & 127 else code >> 8
            if pid in self._members or parent in self._members:
                self._members.add(pid)
                called = name.partition(b"\0")[0].decode(errors="replace")
                found.append(
                    (pid, End(called, status, int(age * 1e7), bool(flags & FORKED), parent == self._server))
                )
            elif status == CONTROL_STATUS:
                self.ordinary, self.is_proved = self.ordinary or 0, True
        self._members -= {pid for pid, _ in found}
        return [end for pid, end in reversed(found) if pid != (1 if self._is_outside else self._first)]
