"""Lets the executor run its tasks on the threads of a Dask cluster.

A task's run folder is copied to the Dask worker, and the files that the task writes are copied back.
"""

from __future__ import annotations

import io
import logging
import re
import threading
import time
import zipfile
from collections.abc import Callable, Generator
from concurrent.futures import CancelledError
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

from msgspec.structs import replace

from sunder.harness.common import scratch, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.reproduce.executor import POLL_SECONDS, STOPPED, Build, NoAnswer, Task, Worker
from sunder.harness.results import environment
from sunder.harness.results.recording import correct_reports, list_spellings

CONNECT_SECONDS, LIST_SECONDS = 10.0, 1.0

NO_WORKER_SECONDS = 300.0
"""How long a campaign waits for a usable worker. Machines need some minutes to boot."""

STOP_SECONDS = 90.0
"""How long to wait for the answer of a task after stopping it."""

LOST = NoAnswer("lost", "its Dask worker was lost")


@contextmanager
def connect(address: str) -> Generator[Cluster]:
    """Connects to a Dask scheduler. Raises UsageError if that is impossible."""
    if not re.fullmatch(r"\w+://\S+:\d+", address):
        raise UsageError(
            f"--cluster {address!r} is not the address of a Dask scheduler: write one such as tcp://host:8786"
        )
    try:
        from distributed import Client
    except ImportError:
        raise UsageError("--cluster needs Dask: pip install -e '.[cluster]'") from None
    for name in ("distributed", "distributed.client", "distributed.core"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # do not log errors that are also raised
    try:
        client = Client(address, timeout=CONNECT_SECONDS, set_as_default=False)
    except OSError as problem:
        raise UsageError(
            f"no Dask scheduler answers at {address} ({_describe(problem)}): start one with `dask scheduler`"
        ) from None
    with client:
        yield Cluster(client, address)


@dataclass(eq=False)
class Cluster:
    """The Dask workers that have the same sunder, Python and plugins as this machine."""

    client: Any
    address: str
    threads: dict[str, list[RemoteWorker]] = field(default_factory=dict[str, "list[RemoteWorker]"])
    """The threads of each Dask worker, by its address. The list is empty for a worker that was refused."""
    _listed: float = 0.0
    _seen: float = field(default_factory=time.monotonic)

    def list_workers(self) -> list[RemoteWorker]:
        """Returns a worker for each usable thread. Raises MachineProblem if there has been none for too long."""
        if time.monotonic() - self._listed >= LIST_SECONDS:
            self._update()
        if found := [worker for workers in self.threads.values() for worker in workers]:
            self._seen = time.monotonic()
        elif time.monotonic() - self._seen > NO_WORKER_SECONDS:
            problem = f"{self.address} has had no usable worker for {NO_WORKER_SECONDS:.0f} s"
            raise MachineProblem(f"{problem}: {self._remedy}")
        else:
            time.sleep(POLL_SECONDS)
        return found

    @property
    def _remedy(self) -> str:
        return f"start some with `dask worker {self.address}`"

    def _update(self) -> None:
        try:
            if self.client.status != "running":
                raise ConnectionError
            there: dict[str, int] = self.client.nthreads()
            new = [each for each in there if each not in self.threads]
            builds: dict[str, object] = (
                self.client.run(environment.build, workers=new, on_error="return") if new else {}
            )
        except (OSError, CancelledError):
            self.threads = {}
            raise MachineProblem(
                f"the Dask scheduler {self.address} does not answer: restart it and its workers"
            ) from None
        if not (there or self._listed):
            screen.note(f"{self.address} has no worker yet: {self._remedy}")
        self.threads = {address: self.threads[address] for address in there if address in self.threads}
        for address, build in builds.items():
            self.threads[address] = [RemoteWorker(self, address) for _ in range(there[address])]
            if build != environment.build():  # it could give other results
                self.refuse(address, f"runs {build}, but this campaign runs {environment.build()}")
        self._listed = time.monotonic()

    def refuse(self, address: str, why: str) -> None:
        """Gives a Dask worker no further tasks until it is restarted."""
        if self.threads.get(address):
            self.threads[address] = []
            screen.note(f"the Dask worker {address} {why}: fix that, then restart the worker")


@dataclass(eq=False)
class RemoteWorker:
    """One thread of a Dask worker."""

    cluster: Cluster
    machine: str

    def run(self, task: Task, build: Build, is_late: Callable[[], bool]) -> Any:
        client, name, folder, end = self.cluster.client, uuid4().hex, Path(task.folder), None
        try:
            files = _pack(folder, {})
            future = client.submit(_run, name, task, build, files, workers=[self.machine], pure=False)
            while self.machine in self.cluster.threads and (end is None or time.monotonic() < end):
                if end is None and is_late():
                    end = time.monotonic() + STOP_SECONDS
                    client.run(_stop, name, workers=[self.machine])
                if future.done():  # do not poll `result`: a timeout during the transfer breaks later calls
                    answer, there, packed = future.result(timeout=STOP_SECONDS)
                    _unpack(packed, folder)
                    correct_reports(folder, there)
                    return answer
                time.sleep(POLL_SECONDS)
            future.cancel()
        except (Exception, CancelledError) as problem:  # Dask raises any error of the other machine
            self.cluster.refuse(self.machine, f"fails ({_describe(problem)})")
        return STOPPED if is_late() else LOST


def _describe(problem: BaseException) -> str:
    return ": ".join((type(problem).__name__, *str(problem).splitlines()[:1]))


def _list_files(folder: Path) -> dict[Path, int]:
    return {each: each.stat().st_mtime_ns for each in folder.rglob("*") if each.is_file()}


def _pack(folder: Path, unchanged: dict[Path, int]) -> bytes:
    with zipfile.ZipFile(content := io.BytesIO(), "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for file, _ in _list_files(folder).items() - unchanged.items():
            archive.write(file, file.relative_to(folder))
    return content.getvalue()


def _unpack(packed: bytes, folder: Path) -> None:
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(folder)


# On the Dask worker

_of_thread = threading.local()
_stopped = set[str]()


def _stop(name: str) -> None:
    _stopped.add(name)


def _run(name: str, task: Task, build: Build, packed: bytes) -> tuple[Any, list[str], bytes]:
    """Returns the answer, the paths that the task's folder had here, and the files that the task has written."""
    worker: Worker = vars(_of_thread).setdefault("worker", Worker())
    with scratch.folder("jobs") as runs:
        (folder := runs.joinpath(*Path(task.folder).parts[-2:])).mkdir(parents=True)
        _unpack(packed, folder)
        before = _list_files(folder)
        answer = worker.run(replace(task, folder=str(folder)), build, lambda: name in _stopped)
        return answer, list_spellings(folder), _pack(folder, before)
