"""A Dask scheduler and workers as processes of this machine, which can be started and killed one by one."""

import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path

COMMON = ("--host", "127.0.0.1", "--no-dashboard")

SLOW_NETWORK = """import asyncio
def dask_setup(worker):
    async def get_data(comm, **request):
        await asyncio.sleep(1)
        return await worker.get_data(comm, **request)
    worker.handlers["get_data"] = get_data"""
"""A script for `--preload`: each result takes a second to leave the worker."""


class Machines:
    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        """The processes write their files to `folder`."""
        self.folder, self.environment = folder, os.environ | {"TMPDIR": str(folder)} | environment
        self.processes: list[subprocess.Popen[bytes]] = []
        told = folder / "scheduler.json"
        self.scheduler = self._start(
            "distributed.cli.dask_scheduler", "--port", "0", "--scheduler-file", str(told)
        )
        deadline = time.monotonic() + 120
        while not (told.exists() and told.read_text()):  # the file is empty for a moment
            assert time.monotonic() < deadline and self.scheduler.poll() is None, self.log()
            time.sleep(0.05)
        self.address: str = json.loads(told.read_text())["address"]

    def worker(self, threads: int = 1, *words: str, hides: Sequence[Path] = ()) -> subprocess.Popen[bytes]:
        """Starts a worker, for which the folders in `hides` are empty."""
        options = "--no-nanny", f"--nthreads={threads}", f"--local-directory={self.folder}"
        return self._start("distributed.cli.dask_worker", self.address, *options, *words, hides=hides)

    def _start(self, module: str, *words: str, hides: Sequence[Path] = ()) -> subprocess.Popen[bytes]:
        command = sys.executable, "-m", module, *COMMON, *words
        if hides:
            mounts = "".join(f"mount -t tmpfs none {shlex.quote(str(each))}; " for each in hides)
            user = ["--map-root-user"] if os.getuid() else []
            command = "unshare", "--mount", *user, "sh", "-ec", f'{mounts}exec "$@"', "sh", *command
        with (self.folder / "dask.log").open("ab") as log:
            process = subprocess.Popen(command, env=self.environment, cwd=self.folder, stdout=log, stderr=log)
        self.processes.append(process)
        return process

    def log(self) -> str:
        return (self.folder / "dask.log").read_text()


@contextmanager
def machines(folder: Path, **environment: str) -> Generator[Machines]:
    """Starts a scheduler, to which tests can add workers. Kills all processes at the end."""
    folder.mkdir(parents=True, exist_ok=True)
    running = Machines(folder, environment)
    try:
        yield running
    finally:
        for process in running.processes:
            process.kill()
            process.wait()
