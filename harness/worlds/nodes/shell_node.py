"""A node whose processes, files and logs sunder reaches through a root shell."""

import asyncio
import base64
import contextlib
import json
import re
import secrets
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import PurePosixPath
from string.templatelib import Template
from typing import IO

from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.spec.running_world import IN_BACKGROUND, Reply, State
from sunder.harness.worlds.nodes.agents.host import COMMANDS
from sunder.harness.worlds.nodes.assertion_files import call_agent, list_paths
from sunder.harness.worlds.nodes.log_files import READ_BYTES_MAX, ShellLogFiles
from sunder.harness.worlds.nodes.node import (
    ENDED,
    POLL_S,
    HiddenExits,
    NotReady,
    RunningNode,
    parse_ended,
    reason_in,
)
from sunder.harness.worlds.nodes.process_table import ShellProcessTable, list_trees, read_stat
from sunder.harness.worlds.nodes.program import ASSERTIONS, FOLDER, LOG, VERSION, Program
from sunder.harness.worlds.nodes.remote import Remote, write_file
from sunder.harness.worlds.processes import Signal

LOG_S = 300.0
"""The maximum time to copy a log."""
PART_BYTES = 4 << 20
"""How much of a file one command copies."""
CHANGE_S = 0.3
"""How long to watch whether a file changes."""
CHILDREN_END_S = 2.0
"""The maximum time to wait until killed child processes have disappeared."""


EXIT = f"{FOLDER}/exit"
"""The file with the exit status of the node's program. It exists only after the program has exited."""

SHARED_FOLDERS = ("/tmp", "/var/log")


class ShellNode(RunningNode):
    """Implements the interface of `RunningNode` with bash and /proc."""

    shared_folders: tuple[str, ...] = ()
    """Folders such as /tmp that are also searched for logs. Empty on a host, because other programs write there too."""
    _examined: object = None
    """The processes whose environments were last searched for files with assertions."""
    _background_mark = ""
    """An environment entry that marks all background commands, so that they can be found. Empty until the first one starts."""

    def __init__(self, name: str, address: str, remote: Remote, program: Program) -> None:
        self.copied_logs = ShellLogFiles(remote)
        super().__init__(name, address, program, remote, ShellProcessTable(remote), self.copied_logs)
        self._commands: dict[str, str] = {}
        """For each family of user-defined faults, the command that ends the active fault."""
        self._started = ""
        """The start time of the process. It shows whether the PID now belongs to another process."""
        self._read: dict[str, int] = {}
        """For each file that `_read_files` follows, the number of bytes that it has read."""

    # The program

    async def start_program(self) -> bool:
        exports = [t"{name}={value}" for name, value in self.launch_environment.items()]
        command = self.program.command
        words = ["bash", "-c", command] if isinstance(command, str) else command
        # Start the program in its own session, so that it continues when the shell exits. A second shell waits until
        # the program exits, and writes its exit status to EXIT.
        reply = await self.remote.run(
            t"mkdir -p {FOLDER}; mkdir -pm 1777 {ASSERTIONS}; rm -f {EXIT}; read -r pid < <( cd {FOLDER}; "
            t"setsid env {exports} {words} >>{LOG} 2>&1 </dev/null & echo $!; exec >&- 2>&-; wait $!; echo $? >{EXIT} ); echo $pid"
        )
        if reply.status or not reply.output.strip().isdigit():
            raise NotReady(f"{self.name} could not be launched: {reply.output.strip()}")
        self.pid = int(reply.output)
        self._started = (await self._stat())[1]
        return True

    async def state(self) -> State:
        if not self.pid:
            return "dead"
        letter, started = await self._stat()
        if letter and started != self._started:
            # The PID is also the id of the process group. The kernel reuses it only after the whole group has exited.
            # So if another process has this PID now, the old processes are dead.
            return "dead"

        # The first process counts as running even if it is a zombie, because its other threads may still use the port
        # and the files.
        if letter and letter not in "Tt":
            return "running"
        children = await self._child_states()
        if not letter and not children:
            return "dead"
        # Ignore zombies (Z) among the children, because they do not run.
        return "paused" if set(children) <= set("TtZ") and (letter or "T" in children) else "running"

    async def exit(self) -> str:
        # The second shell writes the file a moment after the end of the process.
        wait = t"for poll in $(seq 20); do [ -s {EXIT} ] && break; sleep 0.05; done"
        status = (await self.remote.run(t"{wait}; cat {EXIT} 2>/dev/null")).output.strip()
        return f"exit status {status}" if status else ""

    async def send(self, name: Signal) -> None:
        await self.remote.run(t"{{ {self._define_send()} send {name}; }} 2>/dev/null")

    def _define_send(self) -> Template:
        """Returns bash code that lists the program's processes in `tree`, and defines the function `send SIGNAL`.

        It signals the program's process group. Some programs start the database outside this group, so the process that
        serves clients and its children also get the signal.

        No process gets the signal twice. A second SIGTERM makes many programs exit immediately, which would skip their
        normal shutdown.
        """
        listening = t"$(ss -Hltnp 'sport = :'{self.program.port} | grep -o 'pid=[0-9]*')"
        return (
            t"{list_trees()} for each in {listening}; do tree ${{each#pid=}}; done; outside=; "
            t"for each in $(printf '%s\\n' $tree | sort -u); do read -r line </proc/$each/stat && set -- ${{line##*) }} && "
            t'[ "$3" != {self.pid} ] && [ $each != {self.pid} ] && outside+=" $each"; done; '
            t"send() {{ kill -$1 -- -{self.pid} || kill -$1 {self.pid}; kill -$1 $outside; }};"
        )

    async def pause_for(self, seconds: float) -> State:
        """Pauses and resumes the program in one command on the node, because a second command would arrive too late."""
        probe = t"seen=; for each in {self.pid} $tree; do read -r line </proc/$each/stat && set -- ${{line##*) }} && seen+=$1; done"
        reply = await self.remote.run(
            t"{{ {self._define_send()} send STOP; "
            t"for ((turn = 0; turn < 1000; turn++)); do {probe}; [[ $seen == *[^TtZ]* ]] || break; sleep 0.001; done; "
            t"sleep {seconds:.4f}; {probe}; send CONT; echo $seen; }} 2>/dev/null"
        )
        letters = {*reply.output.strip().upper()} - {"Z"}
        return "dead" if not letters else "paused" if letters == {"T"} else "running"

    async def kill_children(self) -> None:
        if not self.pid or (await self._stat())[0]:
            return
        if await self._child_states():
            await self.signal("KILL")
        deadline = time.monotonic() + CHILDREN_END_S
        while await self._child_states() and time.monotonic() < deadline:
            await asyncio.sleep(POLL_S)

    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        files = await self._read_files(EXIT, ENDED)
        self._read.pop(EXIT, None)  # each launch replaces this file
        status = "".join(files.get(EXIT, ()))
        return HiddenExits(parse_ended(files.get(ENDED, ())), int(status) if status else None)

    async def _child_states(self) -> str:
        """Returns the state letters of all other processes in the process group."""
        # The fields after the last parenthesis are the state, the parent and the process group. This loop starts no process.
        reply = await self.remote.run(
            t"for each in /proc/[0-9]*; do {{ read -r line <$each/stat; }} 2>/dev/null && set -- ${{line##*) }} && "
            t'[ "$3" = {self.pid} ] && [ $each != /proc/{self.pid} ] && printf $1; done'
        )
        return reply.output

    async def _stat(self) -> tuple[str, str]:
        """Returns the state letter and the start time of the process. Both are empty if there is no process."""
        fields = await read_stat(self.remote, self.pid)
        return (fields[0], fields[19]) if fields else ("", "")

    async def version(self) -> str:
        reply = await self.remote.run(
            t"tr '\\0' '\\n' </proc/{self.pid}/environ 2>/dev/null | grep ^{VERSION}="
        )
        return reply.output.strip().partition("=")[2]

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        found = dict(package.rsplit(":", 1) for package in packages if ":" in package)  # Maven artifacts
        debian = [package for package in packages if ":" not in package]
        reply = await self.remote.run(t"dpkg-query --show {debian} 2>/dev/null") if debian else None
        return found | dict(line.split("\t") for line in (reply.output.splitlines() if reply else ()))

    # Commands

    async def run_command(self, command: Sequence[str]) -> Reply:
        variables = [f"{name}={value}" for name, value in self.program.environment.items()]
        words = t"env {variables} {command}"
        limit_s = self.program.start_seconds
        if not IN_BACKGROUND.get():
            return await self.remote.run(t"( cd {FOLDER} 2>/dev/null; {words} )", limit_s)
        self._background_mark = self._background_mark or f"SUNDER_BACKGROUND={secrets.token_hex(8)}"
        marked = t"( cd {FOLDER} 2>/dev/null; {self._background_mark} {words} )"
        # If the command is killed, bash would print it with its whole environment.
        return await self.remote.run_aside(t"{{ {marked} 2>&1; }} 2>/dev/null", limit_s)

    async def kill_background_commands(self) -> None:
        if self._background_mark:
            await self.remote.run(
                t"while found=$(grep -lzsx {self._background_mark} /proc/[0-9]*/environ | cut -d/ -f3); "
                t'[ -n "$found" ]; do kill -KILL $found; done 2>/dev/null'
            )

    async def keep_command(self, family: str, command: str) -> None:
        if command != self._commands.get(family, ""):
            self._commands[family] = command
            await write_file(
                self.remote, COMMANDS, json.dumps([each for each in self._commands.values() if each]).encode()
            )

    # Files

    async def write(self, path: str, content: bytes) -> None:
        await write_file(self.remote, path, content)

    async def empty_data(self) -> None:
        await self.remote.check_output(t"find {self.program.directory} -mindepth 1 -delete")

    async def pack_files(self, pattern: PurePosixPath, archive: IO[bytes]) -> PurePosixPath:
        packed = (await self.remote.check_output("mktemp")).strip()
        try:
            # The status 1 means that a file has changed while tar read it.
            await self.remote.check_output(
                t"( cd {self.root}/ && mapfile -t found < <(compgen -G .{pattern}); "
                t'[ -z "$found" ] || tar -czf {packed} "${{found[@]}}" || [ $? = 1 ] )',
                LOG_S,
            )
            while part := await self.remote.check_output(
                t"tail -c +{archive.tell() + 1} {packed} 2>/dev/null | head -c {PART_BYTES} | base64 -w0",
                LOG_S,
            ):
                archive.write(base64.b64decode(part))
        finally:
            await self.remote.run(t"rm -f {packed}")
        return PurePosixPath("/")

    async def written_outside(self) -> list[str]:
        reply = await self.remote.run(
            t"{{ readlink -f {self.program.directory}; {list_trees(self.pid, self.server_pid)} "
            t"for each in $tree; do find /proc/$each/fd -perm -u+w -xtype f -printf '%p %l\\n'; done; }} 2>/dev/null"
        )
        folders = (self.program.directory, reply.output.partition("\n")[0] or ASSERTIONS, ASSERTIONS)
        spared = tuple(f"{each.rstrip('/')}/" for each in (*folders, "/var/log", "/proc", "/sys", "/dev"))
        files = {
            link: path
            for link, path in re.findall(
                r"(?m)^(/proc/\d+/fd/(?![12] )\d+) (/.+)(?<! \(deleted\))$", reply.output
            )
            if not (path.startswith(spared) or self.log_files.has(path) or path in self.assertions.paths)
        }
        if not files:
            return []
        # Only a file that changes counts, because programs also keep files with locks and PIDs open.
        stat = t"stat -Lc '%n %s %.9Y' {[*files]} 2>/dev/null"
        before, _, after = (
            await self.remote.run(t"{stat}; echo =; sleep {CHANGE_S}; {stat}")
        ).output.partition("=")
        changed = [line.partition(" ")[0] for line in {*after.splitlines()} - {*before.splitlines()}]
        return sorted({files[link] for link in changed if link in files})

    # Output

    async def read_output(self, *, is_dead: bool, is_last: bool) -> None:
        with contextlib.suppress(NodeProblem):  # the next call tries again
            await self._read_log_files(is_dead)
        with contextlib.suppress(NodeProblem):
            if self.reads_assertions:
                if not is_dead and (is_last or self._examined != (self.pid, self.server)):
                    await self.find_assertion_files()
                    self._examined = self.pid, self.server
                await self._read_assertions(is_dead)

    async def log_end(self) -> str:
        return reason_in((await self.remote.run(t"tail -c 20000 {LOG}")).output)

    async def write_controls(self, wanted: Sequence[tuple[str, str, str]]) -> list[tuple[str, str]]:
        command = call_agent("write", str(self.server_pid), json.dumps(wanted))
        return json.loads(await self.remote.check_output(command, LOG_S))

    async def find_assertion_files(self) -> list[str]:
        reply = await self.remote.run(
            t"{{ {list_trees(*self.pids)} for each in $tree; do "
            t"while read -rd '' line; do [[ $line = ANTITHESIS_* ]] && {{ [[ $line = *=/* ]] && echo / || "
            t'echo "$(readlink /proc/$each/cwd)"; echo "${{line%%$\'\n\'*}}"; }}; done </proc/$each/environ; done; }} 2>/dev/null'
        )
        lines = reply.output.splitlines()
        found = {
            path for at, line in zip(lines[::2], lines[1::2], strict=False) for path in list_paths([line], at)
        }
        self.assertions.paths |= found
        return sorted(found)

    async def _read_log_files(self, is_dead: bool) -> None:
        if is_dead and self.root:  # the files of a container can be read only while it runs
            return
        server = self.server
        pids = self.pids if not is_dead else ()
        folders = (
            (self.program.directory, FOLDER, *self.shared_folders) if self.log_files.needs_search else ()
        )
        named = [each if each.startswith("/") else f"{FOLDER}/{each}" for each in self.program.logs]
        await self.copied_logs.poll(
            list_trees(*pids),
            self.root,
            named,
            folders,
            known=self.log_file,
            first=self.pid,
            server=server.pid if server else 0,
        )
        self.log_files.needs_search = False

    async def _read_assertions(self, is_dead: bool) -> None:
        paths = sorted(self.assertions.paths)
        reply = await self.remote.run(t"stat -Lc '%F %s %.9Y %n' {ASSERTIONS}/* {paths} 2>/dev/null")
        for version, size, path in re.findall(
            r"(?m)^regular (?:empty )?file ((\d+) \S+) (.+)$", reply.output
        ):
            if version != self.assertions.versions.get(path):
                content = await self.remote.run(t"head -c {size} {path} 2>/dev/null", LOG_S)
                self.assertions.add_content(path, content.output, self.pid, self._running_ns)
                self.assertions.versions[path] = version

    async def _read_files(self, *paths: str) -> dict[str, list[str]]:
        """Returns the new lines of these files. Also notes the size of the log."""
        reply = await self.remote.run(t"stat -Lc '%s %n' {self.log_file} {paths} 2>/dev/null")
        sizes = {path: int(size) for size, path in re.findall(r"^(\d+) (.+)$", reply.output, re.MULTILINE)}
        if self.log_file in sizes:
            self.log_sizes.append((time.monotonic_ns(), sizes.pop(self.log_file)))
        found: dict[str, list[str]] = {}
        for path, size in sizes.items():
            read = self._read.get(path, 0)
            read = read if read <= size else 0  # another process has emptied the file
            if read < size:
                command = t"tail -c +{read + 1} {path} 2>/dev/null | head -c {READ_BYTES_MAX}"
                whole, newline, _ = (await self.remote.run(command)).output.rpartition("\n")
                found[path] = whole.split("\n") if newline else []
                self._read[path] = read + len(f"{whole}{newline}".encode())
        return found

    async def read_log(self, offset: int) -> bytes:
        """Returns the log of a node on a host from this byte on. Raises NodeProblem if this fails."""
        command = t"( set -o pipefail; {self._print_log(offset)} | base64 )"
        return base64.b64decode(await self.remote.check_output(command, LOG_S))

    def _print_log(self, offset: int) -> Template:
        return t"tail -c +{offset + 1} {LOG}"

    @property
    def has_log_shrunk(self) -> bool:
        return any(later < earlier for (_, earlier), (_, later) in pairwise(self.log_sizes))
