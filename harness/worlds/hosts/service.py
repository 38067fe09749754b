"""A database that already runs on a host, under a service manager such as systemd."""

import asyncio
import time
from collections.abc import Mapping
from string.templatelib import Template
from typing import ClassVar

from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes.agents.host import SERVICE
from sunder.harness.worlds.nodes.node import POLL_S, HiddenExits, NotReady
from sunder.harness.worlds.nodes.process_table import list_trees
from sunder.harness.worlds.nodes.remote import write_file
from sunder.harness.worlds.nodes.shell_node import ShellNode
from sunder.harness.worlds.processes import ENDING_SIGNALS, SIGNALS, Signal
from sunder.history.cluster_state import UNSEEN


def _find_listener(port: int) -> Template:
    """Prints the PID of the process that listens on this port."""
    return rt"ss -Hltnp 'sport = :'{port} | sed -n 's/.*pid=\([0-9]*\).*/\1/p' | head -n 1"


class ServiceNode(ShellNode):
    mechanisms: ClassVar[Mapping[Signal, str]] = SIGNALS | {
        "KILL": "SIGKILL to all processes of the service, which then stays stopped",
        "TERM": "the command that stops the service",
        "STOP": "SIGSTOP to all processes of the service",
        "CONT": "SIGCONT to all processes of the service",
    }

    reads_assertions = False
    _unit = ""
    """The unit of systemd whose journal is the log. Empty if the log is a file."""
    _began = ""
    """The time at which the test began, by the host's clock."""
    _skipped = 0
    """The size of the log file at that time."""

    async def start_program(self) -> bool:
        if not self._began:
            self._began = await self.remote.check_output("date +%s.%N")
        is_first = not self.pid
        await self._manage(self.program.start)
        deadline = time.monotonic() + self.program.restart_seconds
        while not (found := await self._find()) and time.monotonic() < deadline:
            await asyncio.sleep(POLL_S)
        await self._write_pid()
        if is_first:
            await self._find_log()
        return bool(found) and self._has_ended

    async def _find_log(self) -> None:
        """Finds out where the service writes its log, and how long this log was before the test."""
        named = next(iter(self.program.logs), "")
        script = rt"""(
server=$({_find_listener(self.program.port)})
for each in {named} /proc/$server/fd/2 /proc/$server/fd/1 /proc/{self.pid}/fd/2 /proc/{self.pid}/fd/1; do
  [ -f "$each" ] && echo file $(stat -Lc %s "$each") "$(readlink -f "$each")" && exit
done
command -v journalctl >/dev/null && sed -n 's|.*/\([^/]*\.service\).*|unit \1|p' /proc/{self.pid}/cgroup | head -n 1
) 2>/dev/null"""
        match (await self.remote.run(script)).output.strip().split(" ", 2):
            case ["file", size, path]:
                self.log_file, self._skipped = path, int(size)
            case ["unit", unit]:
                self.log_file, self._unit = "", unit
            case _:
                self.log_file = ""

    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        known = len(self.log_sizes)
        await self._read_files()
        self.log_sizes[known:] = [(at_ns, size - self._skipped) for at_ns, size in self.log_sizes[known:]]
        return HiddenExits()

    def _print_log(self, offset: int) -> Template:
        if self._unit:
            journal = t"journalctl --no-pager -qo cat -u {self._unit} --since @{self._began.strip()[:-3]}"
            return t"{journal} 2>/dev/null | tail -c +{offset + 1}"
        if not self.log_file:
            raise NodeProblem(
                "sunder found no log of the service: name its file in `sunder.Diagnostics(logs=...)`"
            )
        if self.has_log_shrunk:
            raise NodeProblem(f"{self.log_file} was emptied or rotated during the run")
        return t"tail -c +{self._skipped + offset + 1} {self.log_file}"

    async def detect_restart(self) -> str | None:
        if await self.state() != "dead" or not await self._find():
            return None
        await self._write_pid()
        return UNSEEN

    async def _write_pid(self) -> None:
        """Writes the PID and the start command of the service to a file. If the harness dies, the host uses them to
        resume and restart the service.
        """
        await write_file(self.remote, SERVICE, f"{self.pid}\n{self.program.start}".encode())

    async def send(self, name: Signal) -> None:
        if name != "TERM":
            await super().send(name)
        if name in ENDING_SIGNALS:
            # Stop the service too, because the service manager might restart a killed program immediately.
            await self._manage(self.program.stop)

    def _define_send(self) -> Template:
        return t"{list_trees(self.pid)} send() {{ kill -$1 $tree; }};"

    async def stays_dead(self) -> bool:
        return False  # the service manager may start it again

    async def exit(self) -> str:
        return UNSEEN

    async def log_end(self) -> str:
        return "the service manager keeps its log"

    async def _manage(self, command: str) -> None:
        # Remove SUNDER_RUN from the environment. At the end of the run, the host kills all processes that have this
        # variable.
        reply = await self.remote.run(t"env -u SUNDER_RUN bash -c {command}", self.program.restart_seconds)
        if reply.status:
            raise NotReady(f"{self.name}: `{command}` failed: {reply.output.strip()[-300:]}")

    async def _find(self) -> int:
        """Returns the PID of the service's first process: the listener, or its ancestor whose parent is process 1."""
        reply = await self.remote.run(rt"""
pid=$({_find_listener(self.program.port)})
while [ "$pid" ]; do
  parent=$(sed 's/.*) . \([0-9]*\) .*/\1/' /proc/$pid/stat)
  [ "$parent" -gt 1 ] || break
  pid=$parent
done
echo $pid""")
        if pid := int(reply.output.strip() or 0):
            self.pid = pid
            self._started = (await self._stat())[1]
        return pid
