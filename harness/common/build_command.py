"""Runs git, and the command that builds the user's database."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from sunder.harness.common import masking, progress
from sunder.harness.common.errors import UsageError, advise_on_access
from sunder.harness.common.own_processes import child_environment

OF_CHECKOUT = frozenset(
    {"GIT_COMMON_DIR", "GIT_DIR", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_WORK_TREE"}
)
"""The environment variables that tell git which checkout to use."""

POLL_SECONDS = 0.5
LINE_BYTES = 200
OUTPUT_LINES = 10
"""How many lines of a failed build to show."""


class BuildFailed(UsageError):
    """The build command has failed, or was stopped. The lines after the first are the end of its output."""


def run_build(command: str, folder: Path, go_on: Callable[[], bool] = lambda: True) -> None:
    """Runs a shell command in a folder. Raises BuildFailed if it fails, or if `go_on` returns False before its end.

    The progress line shows the latest line of its output.
    """
    if not folder.is_dir():
        raise BuildFailed(f"there is no folder {folder} for the build command")
    masking.add_variables(os.environ)  # the build may print secrets
    masking.add_env_files(folder)
    began = time.monotonic()
    with TemporaryFile() as output, progress.line() as show:
        build = subprocess.Popen(
            command,
            shell=True,
            cwd=folder,
            env=child_environment(make_environment()),  # `sunder reap` then finds it after a kill
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            while build.poll() is None and go_on():
                with suppress(subprocess.TimeoutExpired):
                    build.wait(POLL_SECONDS)
                    break
                show(
                    lambda: (
                        f"building: {_read_last_line(output.fileno()) or command} ({time.monotonic() - began:.0f} s)"
                    )
                )
        finally:
            if is_stopped := build.poll() is None:
                os.killpg(build.pid, signal.SIGKILL)
                build.wait()
        if is_stopped:
            raise BuildFailed(f"the budget was spent before `{command}` had ended: raise the budget")
        if build.returncode:
            output.seek(0)
            last = output.read().decode(errors="replace").splitlines()[-OUTPUT_LINES:]
            said = f"the build command `{command}` ended with the status {build.returncode}, so nothing was tested"
            if not os.access(folder, os.W_OK):
                cure = advise_on_access(folder, "make it writable, or work in a copy")
                said += f". This user cannot write to {folder}: {cure}"
            raise BuildFailed("\n".join([said, *last]))


def _read_last_line(file: int) -> str:
    tail = os.pread(file, LINE_BYTES, max(0, os.fstat(file).st_size - LINE_BYTES))
    return "".join(tail.decode(errors="replace").strip().splitlines()[-1:]).strip()


def make_environment() -> dict[str, str]:
    """Returns the environment without the variables of git hooks, which would lead git back to the user's checkout."""
    return {name: value for name, value in os.environ.items() if name not in OF_CHECKOUT}


def git(folder: Path, *words: str, check: bool = True, text: str = "") -> str:
    """Runs git in a folder, and returns its output. `text` is its input."""
    done = subprocess.run(
        # A repository from an untrusted archive may set `core.fsmonitor` to a command, which git would run.
        ["git", "-c", "core.fsmonitor=", *words],
        cwd=folder,
        env=make_environment(),
        check=check,
        capture_output=True,
        input=text.encode(errors="surrogateescape"),
    )
    # A change can contain any bytes, so don't let Python convert the ends of lines or refuse other encodings.
    return done.stdout.decode(errors="surrogateescape").strip("\n")
