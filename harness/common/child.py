"""Runs a Python module in a child process, and sends it requests. Each request and each answer is one line of JSON."""

import contextlib
import gc
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from typing import IO, Any

import msgspec

from sunder.harness.common import masking, own_processes, progress

STEP_CHARACTERS, PROGRESS_BYTES = 200, 1_024


class Child:
    """A child process that answers requests. The parent uses this class, and the child calls `serve_parent`."""

    def __init__(self, module: str, environment: Mapping[str, str], folder: str = ".") -> None:
        self._errors: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115  closed in `close`
        self._progress: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115  closed in `close`
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-m", module, str(self._progress.fileno())],
            pass_fds=[self._progress.fileno()],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            cwd=folder,
            env=own_processes.child_environment(environment),
            # Ctrl-C should reach only the parent.
            start_new_session=True,
        )

    def send(self, request: object) -> None:
        assert self.process.stdin is not None
        self._progress.truncate(0)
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

    def read_progress(self) -> progress.Row:
        """Returns the progress line of the present request, which may be empty. Any thread may call this."""
        with contextlib.suppress(OSError, ValueError):  # another thread has closed the file
            text = os.pread(self._progress.fileno(), PROGRESS_BYTES, 0).decode(errors="ignore")
            return progress.Row(*text.split("\0")[:2])
        return progress.Row()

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
        return masking.mask(self._errors.read().decode("utf-8", "replace"))

    def close(self) -> None:
        """Kills the process."""
        self.process.kill()
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                with contextlib.suppress(BrokenPipeError):
                    pipe.close()
        self._errors.close()
        self._progress.close()


def serve_parent[Request](kind: type[Request], prepare: Callable[[], Callable[[Request], Any]]) -> None:
    """Answers the parent's requests until the parent closes the connection or exits. Call this in the child process.

    `prepare` is called once. It returns the function that answers each request. Anything that the child prints goes to
    standard error. Its progress line overwrites a file of the parent, so the child never waits for a reader.
    """
    os.set_inheritable(file := int(sys.argv[1]), False)

    def write_progress(row: progress.Row) -> None:
        with contextlib.suppress(OSError):  # the disk is full
            os.pwrite(file, f"{row.step[:STEP_CHARACTERS]}\0{row.detail}\0".encode(errors="replace"), 0)

    answers = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    answer = prepare()
    for line in sys.stdin.buffer:
        with progress.redirect(write_progress):
            answers.write(msgspec.json.encode(answer(msgspec.json.decode(line, type=kind))) + b"\n")
        answers.flush()
        gc.collect()
