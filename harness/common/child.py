"""Runs a Python module in a child process, and sends it requests. Each request and each answer is one line of JSON."""

import contextlib
import gc
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from typing import IO, Any, TypeVar

import msgspec

from sunder.harness.common import processes

_Request = TypeVar("_Request")


class Child:
    """A child process that answers requests. The parent uses this class, and the child calls `serve_parent`."""

    def __init__(self, module: str, environment: Mapping[str, str], folder: str = ".") -> None:
        self._errors: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115  closed in `close`
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-m", module],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            cwd=folder,
            env=processes.child_environment(environment),
            # Ctrl-C should reach only the parent.
            start_new_session=True,
        )

    def send(self, request: object) -> None:
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(msgspec.json.encode(request) + b"\n")
            self.process.stdin.flush()

    def has_answered(self, seconds_max: float) -> bool:
        """Waits at most this long. Returns whether the process has begun to answer, or has exited."""
        assert self.process.stdout is not None
        (output := select.poll()).register(self.process.stdout, select.POLLIN)
        return bool(output.poll(1000 * seconds_max))

    def receive(self) -> bytes:
        """Returns the answer as a line of JSON. If the process exits before it has answered, the line is incomplete."""
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def wait(self, seconds_max: float) -> int:
        """Returns the exit code. Kills the process if it has not exited after this time."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(seconds_max)
        self.process.kill()
        return self.process.wait()

    def last_errors(self) -> str:
        """Returns the last 4,000 bytes of the process's error output."""
        end = self._errors.seek(0, os.SEEK_END)
        self._errors.seek(max(0, end - 4_000))
        return self._errors.read().decode("utf-8", "replace")

    def close(self) -> None:
        """Kills the process."""
        self.process.kill()
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                with contextlib.suppress(BrokenPipeError):
                    pipe.close()
        self._errors.close()


def serve_parent(kind: type[_Request], prepare: Callable[[], Callable[[_Request], Any]]) -> None:
    """Answers the parent's requests until the parent closes the connection or exits. Call this in the child process.

    `prepare` is called once. It returns the function that answers each request. Anything that the child prints goes to
    standard error.
    """
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    answer = prepare()
    for line in sys.stdin.buffer:
        answers.write(msgspec.json.encode(answer(msgspec.json.decode(line, type=kind))) + b"\n")
        answers.flush()
        gc.collect()
