"""Starts the supervisor, and waits for its end."""

import os
import platform
import re
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import chdir, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from sunder.lockstep import protocol
from sunder.lockstep.protocol import End, Inspection, Start, Stop

SUPERVISOR = "sunder.lockstep.supervisor"
KERNEL_MIN = (5, 12)
FOR_COMMAND = re.compile("PYTHON(?!HOME|PYCACHEPREFIX|DONTWRITEBYTECODE)")
"""Variables such as PYTHONWARNINGS are meant for the user's tests. They would make the supervisor print."""

Debugger = Callable[[Stop], tuple[socket.socket, int] | None]
"""Gets the `Stop` of an inspection. May return the connection of gdb or dlv, and the id of the process to debug."""


class InspectionHook(NamedTuple):
    """Where a run stops, and who is called there."""

    inspection: Inspection
    debugger: Debugger


class SupervisorDied(Exception):
    """The supervisor has ended without a result. The message says what that may mean."""


def find_wrong_system() -> str:
    """Says what this machine is if lockstep cannot run on such a one. Otherwise, returns ""."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return f"{platform.system()} on {platform.machine()}"
    if not Path("/proc/self").exists():
        return "Linux without /proc"
    release = tuple(int(each) for each in platform.release().replace("-", ".").split(".")[:2])
    return f"Linux {platform.release()}" if release < KERNEL_MIN else ""


def supervise(
    start: Start, folder: Path, hear: Callable[[bytes], bytes | None], debugger: Debugger | None = None
) -> End:
    """Runs the controller until it exits. Raises SupervisorDied. Check `find_wrong_system` first.

    `folder` must be empty, and gets the file TRACE. `hear` gets each line of `Supervisor.tell`, and may return a
    line in reply. What the controller prints goes to the standard error of this process.
    """
    return start_run(start, folder).wait(hear, debugger)


def start_run(start: Start, folder: Path, output: BinaryIO | None = None) -> Run:
    """Like `supervise`, but returns at once. The file `output` takes the place of the standard error."""
    (folder / protocol.START).write_bytes(msgspec.msgpack.encode(start))
    command = [sys.executable, "-P", "-X", "faulthandler", "-m", SUPERVISOR, str(folder)]
    paths = os.pathsep.join(each for each in map(os.path.abspath, sys.path) if os.path.exists(each))
    environment = {name: value for name, value in os.environ.items() if not FOR_COMMAND.match(name)}
    environment |= {"PYTHONPATH": paths, "PYTHONHASHSEED": "0"}
    child = subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=output,
        env=environment,
        process_group=0,
    )
    return Run(child, folder)


@dataclass(frozen=True)
class Run:
    """A supervisor that has started. Call either `wait` or `kill`."""

    child: subprocess.Popen[bytes]
    folder: Path

    def fileno(self) -> int:
        """Lets `select` wait until the run has ended, or tells a line."""
        assert self.child.stdout
        return self.child.stdout.fileno()

    def kill(self) -> None:
        """Returns when the supervisor has ended."""
        self.child.kill()
        self.child.communicate()

    def wait(self, hear: Callable[[bytes], bytes | None], debugger: Debugger | None = None) -> End:
        """Does the rest of `supervise`."""
        with self.child as child:
            assert child.stdin and child.stdout
            try:
                for line in child.stdout:
                    is_stop = line.startswith(protocol.STOPPED)
                    reply = (self._hand_over(line, debugger) if is_stop else hear(line)) or b""
                    with suppress(BrokenPipeError):  # the supervisor has died, which shows below
                        child.stdin.write(reply + b"\n")
                        child.stdin.flush()
            except BaseException:
                child.kill()
                raise
            finally:
                with suppress(BrokenPipeError):
                    child.stdin.close()
        if not (self.folder / protocol.END).exists():
            raise SupervisorDied(
                f"The supervisor of lockstep has ended with status {child.returncode}. If it has printed an error above, "
                "that is a bug of sunder. Otherwise, the machine may lack memory."
            )
        return msgspec.msgpack.decode((self.folder / protocol.END).read_bytes(), type=End)

    def _hand_over(self, line: bytes, debugger: Debugger | None) -> bytes:
        """Passes a debugger's connection to the supervisor, which has no network. Returns the reply to its line."""
        if not (attached := debugger and debugger(msgspec.json.decode(line[1:], type=Stop))):
            return b""
        link, pid = attached
        with link, chdir(self.folder), socket.socket(socket.AF_UNIX) as supervisor:
            supervisor.connect(protocol.DEBUGGER)
            socket.send_fds(supervisor, [b"."], [link.fileno()])
        return b"%d" % pid
