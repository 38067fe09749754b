"""Runs a batch of a campaign's jobs on a Dask worker.

All results are sent back, with the run folders of failed jobs.
"""

from __future__ import annotations

import io
import shutil
import socket
import tarfile
import tempfile
import threading
import time
import zipfile
import zlib
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from functools import cache
from math import inf
from pathlib import Path

import msgspec

from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.pool import Worker
from sunder.harness.campaign.worker import Request
from sunder.harness.common import scratch
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.reproduce import attempts
from sunder.harness.results import environment
from sunder.harness.results.environment import Build
from sunder.harness.results.recording import correct_reports, create_folder

FOLDER_BYTES_MAX = 64 << 20
"""The maximum size of a packed run folder. A larger folder stays on its machine, and the result says where."""

RUN = "run"
"""The name of the run's folder in an archive for `replay`."""

NOT_PACKED = frozenset({".git", "__pycache__", "docs", "examples", "tests"})
"""Files and folders that no run needs."""

SENDING_SECONDS = 30.0
"""A job is stopped this long before the campaign ends, so that its verdict still arrives."""

IDLE_SECONDS = 60.0
"""How long a worker process may be idle before it ends."""


def pack(content: Sequence[Request] | Sequence[FinishedJob]) -> bytes:
    # The jobs of a batch have nearly equal settings, which compress well.
    return zlib.compress(msgspec.msgpack.encode(content), 1)


def unpack(packed: bytes) -> list[FinishedJob]:
    return msgspec.msgpack.decode(zlib.decompress(packed), type=list[FinishedJob])


def pack_folders(folders: Mapping[str, str]) -> bytes:
    """Packs folders with runs or code, each with its name."""
    content = io.BytesIO()
    # Use a tar archive, because a ZIP archive would not keep the symbolic links in the folder `sunder`.
    with tarfile.open(fileobj=content, mode="w:gz", compresslevel=1) as archive:
        for name, folder in folders.items():
            archive.add(
                folder, name, filter=lambda file: None if Path(file.name).name in NOT_PACKED else file
            )
    return content.getvalue()


@contextmanager
def unpacked_folders(packed: bytes) -> Generator[dict[str, str]]:
    """Unpacks the folders into a temporary folder, and yields their paths by name."""
    with scratch.folder("code") as here:
        with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
            archive.extractall(here)
        yield {folder.name: str(folder) for folder in here.iterdir()}


def replay(packed: bytes, own: dict[str, str], numbers: Sequence[int]) -> list[attempts.Attempt]:
    """Does the same as `attempts.repeat`. `packed` has the run's folder, and those that the build's variables name."""
    with unpacked_folders(packed) as variables:
        run = Path(variables.pop(RUN))
        return [*attempts.repeat(run, attempts.Build(own=own, variables=variables), numbers)]


def run(
    build: Build, execute: str, packed: bytes, seconds: float, code: bytes = b"", campaign: str = ""
) -> bytes | str:
    """Runs packed requests one after another, and returns the packed answers. `code` contains the folders that
    the variables of `Scheduler.build` name, if there are any. `campaign` is the name for `stop`.

    Requests that do not start within `seconds` get no answer. If the build of this machine
    differs from the campaign's `build`, runs nothing and returns a description of this machine's build.
    """
    if environment.build() != build:
        return str(environment.build())
    with _lock:
        _load_plugins()  # this process judges the jobs that give no answer
    requests = msgspec.msgpack.decode(zlib.decompress(packed), type=list[Request])
    return pack(list(_answers(requests, execute, seconds, code, campaign)))


_load_plugins = cache(plugins.load_all)
_stopped = set[str]()


def stop(campaign: str) -> None:
    """Lets the running batches of a campaign return soon. Their jobs are judged as far as they got."""
    _stopped.add(campaign)


def _answers(
    requests: Sequence[Request], execute: str, seconds: float, code: bytes, campaign: str
) -> Iterator[FinishedJob]:
    began, left = time.monotonic(), requests[0].seconds_left or inf
    deadline = began + left - min(SENDING_SECONDS, left / 4)
    with _worker(execute, requests[0].settings.planted_bug, code) as worker, scratch.folder("jobs") as runs:
        # Measure the time only after unpacking the code. Otherwise, a slow machine would never start a request.
        end = time.monotonic() + seconds
        worker.is_late = lambda: time.monotonic() >= deadline or campaign in _stopped
        for request in requests:
            if time.monotonic() >= end or campaign in _stopped:
                return
            here = msgspec.structs.replace(request, runs=str(runs) if request.runs is not None else None)
            answer = worker.run(here)
            if (result := answer.result).folder and request.shrinking.covers(request.settings, result):
                worker.backlog.add(answer.job, result.folder, result.fingerprints, request.shrinking.muted)
            # A failure that arrives after the end of the campaign is lost, so leave ample time to send it.
            until = began + left / 2 - result.seconds
            while task := worker.backlog.take():  # now, because the folder leaves this machine
                worker.shrink(
                    task, request.shrinking, worker.backlog.count_unexplained(), until - time.monotonic()
                )
                worker.backlog.finish(task)
            yield pack_folder(answer)


_idle: dict[Worker, threading.Timer] = {}
"""The idle worker processes, each with the timer that ends it."""

_lock = threading.Lock()


@contextmanager
def _worker(execute: str, planted_bug: str | None, code: bytes) -> Generator[Worker]:
    """Yields an idle worker process, or a new one. Prefers a process whose store already has this planted bug."""
    if code:
        with unpacked_folders(code) as variables:
            build = attempts.Build(variables=variables, plugins=tuple(plugins.list_plugins()))
            with closing(Worker(execute, build)) as worker:
                yield worker
        return
    with _lock:
        able = sorted((w for w in _idle if w.execute == execute), key=lambda w: w.planted_bug != planted_bug)
        for worker in able[:1]:
            _idle.pop(worker).cancel()
    worker = able[0] if able else Worker(execute)
    try:
        yield worker
    finally:
        with _lock:
            _idle[worker] = threading.Timer(IDLE_SECONDS, _end, (worker,))
            _idle[worker].daemon = True
            _idle[worker].start()


def _end(worker: Worker) -> None:
    with _lock:
        if _idle.pop(worker, None) is None:
            return  # keep the worker, because it got new jobs just before the timer expired
    worker.close()


def pack_folder(answer: FinishedJob) -> FinishedJob:
    """Moves the run folder of an answer into its archive."""
    if (folder := answer.result.folder) is None:
        return answer
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for file in sorted(folder.rglob("*")):
            archive.write(file, file.relative_to(folder))
    if (size := content.tell()) > FOLDER_BYTES_MAX:
        kept = shutil.move(folder, tempfile.mkdtemp(prefix="kept-sunder-run-"))
        why = (
            f"The run folder was not copied to this machine: its archive has {size / 2**20:.1f} MiB, and the limit is"
            f" {FOLDER_BYTES_MAX >> 20} MiB. It is on {socket.gethostname()}, in {kept}"
        )
        return answer.change_result(path=None, error=answer.result.error or why)
    shutil.rmtree(folder)
    return msgspec.structs.replace(answer, archive=content.getvalue())


def unpack_folder(answer: FinishedJob, job: Job, runs: str) -> FinishedJob:
    """Unpacks the run folder of an answer into the directory `runs`. If that fails, the answer says why."""
    if not answer.archive or answer.result.path is None:
        return answer
    unpacked = msgspec.structs.replace(answer, archive=b"")
    try:
        at = datetime.now(UTC)
        folder = create_folder(Path(runs), job.settings.title, job.settings.seed or 0, at, latest=False)
        with zipfile.ZipFile(io.BytesIO(answer.archive)) as archive:
            archive.extractall(folder)
        correct_reports(folder, answer.result.path)
    except (OSError, UsageError) as problem:
        why = f"The run folder could not be written: {problem}"
        return unpacked.change_result(path=None, error=answer.result.error or why)
    return unpacked.change_result(path=str(folder))
