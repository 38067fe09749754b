"""Starts client programs on the machine of the controller."""

import errno
import os
import signal
import subprocess
import threading
from collections.abc import Sequence
from pathlib import Path

from sunder.harness.common import limits, own_processes
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.client_programs.protocol import LOG, START_S, Conversation
from sunder.harness.worlds.nodes.client_processes import (
    Launcher,
    Process,
    Surroundings,
    read_local_state,
    signal_group,
)


def run_without_input(command: Sequence[str], folder: Path | None) -> tuple[str, str]:
    """Returns the standard output and the standard error of a program. Raises UsageError if it cannot start."""
    try:
        done = limits.output(START_S, command, cwd=folder)
    except OSError as problem:
        remedies = {
            errno.ENOENT: "build it first, or correct its path",
            errno.EACCES: "make it executable, or name its interpreter too, as in 'node client.js'",
            errno.ENOEXEC: "build it for the system that runs the clients, or put it into an image",
        }
        remedy = remedies.get(problem.errno or 0, "correct the command")
        shown = sh(t"{command}")
        raise UsageError(f"cannot start the client {shown} ({problem.strerror}): {remedy}") from None
    return done.stdout, done.stderr


class LocalPrograms(Launcher):
    def __init__(self, command: Sequence[str], folder: Path | None, surroundings: Surroundings) -> None:
        self._command = command
        self._folder = folder
        self._surroundings = surroundings
        self._turn = threading.Lock()
        self._started: list[_Program] = []
        self._is_closed = False

    def start(self) -> Process:
        with self._turn, (self._surroundings.folder / LOG).open("ab") as log:
            if self._is_closed:
                raise ConnectionError("the run has ended")
            # If sunder is killed, the input of each program ends. A paused program gets SIGHUP from the kernel instead,
            # because it has its own process group.
            child = subprocess.Popen(
                self._command,
                cwd=self._folder,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=own_processes.child_environment(os.environ),
                process_group=0,
            )
            program = _Program(child, self._surroundings)
            self._started = [*(each for each in self._started if each.child.returncode is None), program]
        program.await_hello()
        return program

    def close(self) -> None:
        with self._turn:
            self._is_closed = True
        for program in self._started:
            program.kill()

    async def read_state(self, process: Process) -> str:
        return read_local_state(process.pid, os.getpid())


class _Program(Conversation):
    def __init__(self, child: subprocess.Popen[bytes], surroundings: Surroundings) -> None:
        assert child.stdin is not None and child.stdout is not None
        super().__init__(child.stdin, child.stdout, surroundings.list_nodes)
        self.child, self.pid = child, child.pid

    def kill(self) -> None:
        if self.child.returncode is None:  # afterwards, another process may have this PID
            signal_group(self.pid, signal.SIGKILL)
            self.child.wait()
