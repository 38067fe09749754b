"""Keeps a bash shell open in a container or on a host."""

import asyncio
import copy
import secrets
import socket
from string.templatelib import Template

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import Script, sh
from sunder.harness.core.spec.running_world import Reply

TIMEOUT_S = 20.0
FINISH_S = 2.0
"""How long a cancelled command may continue. Closing its shell at once would end the faults that need this shell."""

LOOP = rb"""exec 2>&1
while read -r delimiter size && LC_ALL=C read -rN "$size" command; do eval "$command"; printf '\n%s %d\n' $delimiter $?; done
"""
"""Makes bash read each command in one piece. Normally, it reads its input byte by byte, which is slow. With `LC_ALL=C`,
`read -N` counts bytes, not characters.
"""


class RemoteBroken(NodeProblem):
    """The shell exited or did not answer in time. The last command may still have had an effect."""


class Remote:
    """A root shell on one machine. It runs one command at a time.

    If the connection breaks, the next command opens a new one.
    """

    def __init__(self, called: str) -> None:
        self.called = called
        """The name of the machine in messages."""
        self._one_command = asyncio.Lock()
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def run(self, command: Script, timeout_s: float = TIMEOUT_S, content: bytes = b"") -> Reply:
        """Runs one or more lines of bash. Raises RemoteBroken if the shell exits or does not answer in time.

        `command` is a plain string, or a t-string, whose fields are quoted.
        `content` is the command's input. If the command starts background processes, it must redirect their output.
        If this task is cancelled, the command gets FINISH_S seconds to end.
        """
        await self._one_command.acquire()
        running = asyncio.ensure_future(self._answer(command, timeout_s, content))
        running.add_done_callback(self._on_command_end)
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError:
            asyncio.get_running_loop().call_later(FINISH_S, running.cancel)
            raise
        return running.result()

    async def run_aside(self, command: Script, timeout_s: float) -> Reply:
        """Like `run`, but in a new shell, so that other commands do not wait for this one."""
        other = self.duplicate()
        try:
            return await other._answer(command, timeout_s, b"")
        finally:
            other._disconnect()
            other.close()

    def duplicate(self) -> Remote:
        """Returns another shell on the same machine. It is not open yet."""
        other = copy.copy(self)
        Remote.__init__(other, self.called)
        return other

    def _on_command_end(self, command: asyncio.Future[Reply]) -> None:
        self._one_command.release()
        # Read the exception. Otherwise, asyncio would log an error.
        _ = command.cancelled() or command.exception()

    async def _answer(self, command: Script, timeout_s: float, content: bytes) -> Reply:
        try:
            async with asyncio.timeout(timeout_s):
                if not self._is_usable():
                    self._disconnect()
                    await self._open()
                return await self._ask(command, content)
        except BaseException as trouble:
            # Close the shell. Otherwise, the next command could receive this late reply.
            self._disconnect()
            if isinstance(trouble, TimeoutError):
                raise RemoteBroken(f"a command on {self.called} took more than {timeout_s:g} s") from None
            if isinstance(trouble, OSError | EOFError):
                raise RemoteBroken(f"the shell on {self.called} ended in the middle of a command") from None
            raise

    async def check_output(self, command: Script, timeout_s: float = TIMEOUT_S, content: bytes = b"") -> str:
        """Like `run`, but returns only the output. Raises NodeProblem if the command fails."""
        reply = await self.run(command, timeout_s, content)
        output = reply.output.strip()
        if reply.status:
            raise NodeProblem(
                f"A command on {self.called} failed: {output[-300:] or f'status {reply.status}'}"
            )
        return output

    def close(self) -> None:
        """Ends the shell. Processes with their own session continue."""
        self._disconnect()

    def connect(self) -> socket.socket:
        """Starts a bash shell, and returns a socket for its input and output. May block. Raises RemoteBroken."""
        raise NotImplementedError

    def _is_usable(self) -> bool:
        """Whether the next command can use the current shell. If not, a new shell is opened."""
        return self._streams is not None

    async def _open(self) -> None:
        connected = await limits.in_thread(None, self.connect)
        is_local = connected.family == socket.AF_UNIX
        open_streams = asyncio.open_unix_connection if is_local else asyncio.open_connection
        self._streams = await open_streams(sock=connected)
        self._streams[1].write(LOOP)

    def _disconnect(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None

    async def _ask(self, script: Script, content: bytes = b"") -> Reply:
        assert self._streams is not None
        reader, writer = self._streams
        delimiter, command = secrets.token_hex(16), sh(script)
        if content:
            # Discard input that the command does not read. Otherwise, the shell would execute this input.
            rest = "status=$?; cat >/dev/null; exit $status"
            command = f"head -c {len(content)} | {{ ( {command}\n); {rest}; }}"
        else:
            command = f"{{ {command}\n}} </dev/null"
        # A random delimiter shows where the output ends.
        sent = command.encode()
        writer.write(b"%b %d\n%b" % (delimiter.encode(), len(sent), sent) + content)
        end = b"\n%b " % delimiter.encode()
        printed = bytearray()
        while (found := printed.rfind(end)) < 0 or not printed.endswith(b"\n"):
            printed += await self._read(reader)
        return Reply(int(printed[found + len(end) :]), printed[:found].decode(errors="replace"))

    async def _read(self, reader: asyncio.StreamReader) -> bytes:
        """Returns the next part of the output. Raises EOFError if the shell has exited."""
        received = await reader.read(1 << 16)
        if not received:
            raise EOFError
        return received


def print_file(path: str) -> Template:
    """Returns a shell command that prints a text file without starting a process."""
    return t"{{ content=; read -rd '' content <{path}; printf %s \"$content\"; }}"


async def write_file(remote: Remote, path: str, content: bytes) -> None:
    """Writes a file on the node's machine, or replaces it atomically. Raises NodeProblem if this fails.

    The file is executable, because it may be the program that the node runs.
    """
    folder, part = path.rpartition("/")[0] or "/", f"{path}.part"
    await remote.check_output(
        t"mkdir -p {folder} && cat >{part} && chmod +x {part} && mv {part} {path}", content=content
    )


async def unpack(remote: Remote, archive: bytes, folder: str, timeout_s: float = TIMEOUT_S) -> None:
    """Unpacks a compressed tar archive on the node's machine. Raises NodeProblem if this fails."""
    command = t"mkdir -p {folder} && tar -xz --no-same-owner -C {folder}"
    await remote.check_output(command, timeout_s, archive)
