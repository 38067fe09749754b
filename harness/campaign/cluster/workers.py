"""Offers the threads of a Dask cluster to the executor, and sends each of its workers what a task needs."""

import logging
import re
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import CancelledError
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

from msgspec.structs import replace

from sunder.harness.campaign.cluster import worker_side
from sunder.harness.campaign.cluster.bundle import Bundle
from sunder.harness.campaign.cluster.requirements import CheckMachine, Needs, ShortRun
from sunder.harness.common import limits, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.packages import make_install_command
from sunder.harness.config import configuration
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.attempts import Repeat
from sunder.harness.reproduce.executor import POLL_SECONDS, STOPPED, Build, NoAnswer, NotRun, Task
from sunder.harness.results.recording import correct_reports

CONNECT_SECONDS, LIST_SECONDS = 10.0, 1.0

NO_WORKER_SECONDS = 300.0
"""How long a campaign waits for a usable worker. Machines need some minutes to boot."""

REFUSED_SECONDS = 5.0
"""How long it waits instead, if it has refused every worker that it has seen."""

STOP_SECONDS = 90.0
"""How long to wait for the answer of a task after stopping it."""

LOSS_SECONDS = 3.0
"""A worker that leaves the cluster within this time after an error counts as lost, and not as broken."""

CHUNK_BYTES = 16 << 20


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
        raise UsageError(f"--cluster needs Dask: run `{make_install_command(extra='cluster')}`") from None
    for name in ("distributed", "distributed.client", "distributed.core"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # do not log errors that are also raised
    try:
        client = Client(address, timeout=CONNECT_SECONDS, set_as_default=False)
    except OSError as problem:
        raise UsageError(
            f"no Dask scheduler answers at {address} ({_describe(problem)}): start one with `dask scheduler`"
        ) from None
    with client, closing(Cluster(client, address)) as cluster:
        yield cluster


@dataclass(eq=False)
class Copy:
    """What one Dask worker has of one bundle."""

    name: str = field(default_factory=lambda: uuid4().hex)
    lease: Any = None
    """The Dask future that keeps it on the worker."""
    archives: int = 0
    checked: set[object] = field(default_factory=set[object])
    is_refused: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)


@dataclass(eq=False)
class Machine:
    """A Dask worker."""

    address: str
    threads: list[RemoteWorker] = field(default_factory=list["RemoteWorker"])
    """Empty if it was refused."""
    copies: dict[str, Copy] = field(default_factory=dict[str, Copy])
    """By the stamp of the build."""

    def find_copy(self, build: Build) -> Copy:
        return self.copies.setdefault(build.stamp, Copy())


@dataclass(eq=False)
class Cluster:
    """The workers of a Dask scheduler, and the bundles for them."""

    client: Any
    address: str
    machines: dict[str, Machine] = field(default_factory=dict[str, Machine])
    bundles: dict[str, Bundle] = field(default_factory=dict[str, Bundle])
    """By the stamp of the build. That of the build under test is empty."""
    has_worked: bool = False
    """Whether any worker has passed its checks."""
    folders: threading.Lock = field(default_factory=threading.Lock)
    """Guards the run folders, because the attempts of one run share one."""
    _local: set[str] = field(default_factory=set[str])
    _refusal: str = ""
    _listed: float = 0.0
    _missed: float = 0.0
    """Since when there has been no usable worker, or 0."""

    def list_workers(self, build: Build) -> list[RemoteWorker] | None:
        """Returns a worker for each thread that may run a build, or None if this machine must run it.

        Raises MachineProblem if there has been no usable worker for too long.
        """
        if build.variables or build.stamp in self._local:  # the variables choose another store
            return None
        if time.monotonic() - self._listed >= LIST_SECONDS:
            self._update()
        if build.stamp not in self.bundles:
            self._release(*filter(None, self.bundles))  # each build of another commit is used once
            self.bundles[build.stamp] = Bundle(replace(build, planted_bug=None))
        if not (usable := [each for each in self.machines.values() if each.threads]):
            self._wait()
            return []
        self._missed = 0.0
        willing = (each for each in usable if not each.find_copy(build).is_refused)
        return [thread for each in willing for thread in each.threads] or (None if build.stamp else [])

    def _wait(self) -> None:
        self._missed = self._missed or time.monotonic()
        waited = time.monotonic() - self._missed
        if self._refusal and not self.has_worked and waited > REFUSED_SECONDS:
            raise MachineProblem(f"no worker of {self.address} can run the jobs: {self._refusal}")
        if waited > NO_WORKER_SECONDS:
            problem = f"{self.address} has had no usable worker for {NO_WORKER_SECONDS:.0f} s"
            raise MachineProblem(f"{problem}: {self._remedy}")
        time.sleep(POLL_SECONDS)

    @property
    def _remedy(self) -> str:
        return f"start some with `dask worker {self.address}`"

    def _update(self) -> None:
        try:
            if self.client.status != "running":
                raise ConnectionError
            there: dict[str, int] = self.client.nthreads()
            new = [each for each in there if each not in self.machines]
            versions: dict[str, object] = (
                self.client.run(worker_side.describe_sunder, workers=new, on_error="return") if new else {}
            )
        except OSError, CancelledError:
            self.machines = {}
            raise MachineProblem(
                f"the Dask scheduler {self.address} does not answer: restart it and its workers"
            ) from None
        if not (there or self._listed):
            screen.note(f"{self.address} has no worker yet: {self._remedy}")
        self.machines = {address: self.machines[address] for address in there if address in self.machines}
        for address, version in versions.items():
            if isinstance(version, OSError):  # it is leaving
                continue
            machine = self.machines[address] = Machine(address)
            machine.threads = [RemoteWorker(self, machine) for _ in range(there[address])]
            if version != worker_side.describe_sunder():  # it could give other results
                self.refuse(
                    machine, f"runs {version}, but this campaign runs {worker_side.describe_sunder()}"
                )
        self._listed = time.monotonic()

    def has(self, machine: Machine) -> bool:
        return self.machines.get(machine.address) is machine

    def is_leaving(self, machine: Machine) -> bool:
        """Waits a moment, and returns whether the scheduler has lost a worker by then."""
        time.sleep(LOSS_SECONDS)
        try:
            return machine.address not in self.client.nthreads()
        except OSError, CancelledError:  # `list_workers` reports it
            return True

    def refuse(self, machine: Machine, why: str) -> None:
        """Gives a Dask worker no further tasks until it is restarted."""
        if machine.threads:
            machine.threads = []
            self._refusal = f"the Dask worker {machine.address} {why}: fix that, then restart the worker"
            screen.note(self._refusal)

    def keep_here(self, build: Build, why: str) -> None:
        """Lets this machine run all tasks of a build."""
        if build.stamp not in self._local and not build.stamp:
            screen.note(f"the jobs run on this machine, because their files cannot be packed: {why}")
        self._local.add(build.stamp)

    def _release(self, *stamps: str) -> None:
        for stamp in stamps:
            self.bundles.pop(stamp).close()
            for machine in self.machines.values():
                if (copy := machine.copies.pop(stamp, None)) and copy.lease:
                    copy.lease.release()

    def close(self) -> None:
        self._release(*self.bundles)


class _Interrupted(Exception):
    """The worker has left the cluster, or the task was stopped and has not answered."""


@dataclass(eq=False)
class RemoteWorker:
    """One thread of a Dask worker."""

    cluster: Cluster
    host: Machine

    @property
    def machine(self) -> str:
        return self.host.address

    def run(self, task: Task, build: Build, is_late: Callable[[], bool]) -> Any:
        bundle, settings = self.cluster.bundles[build.stamp], _find_settings(task)
        is_late = _latch(is_late)
        try:
            needs = bundle.add(settings, is_late)
        except OSError as problem:
            needs = NoAnswer("crashed", _describe(problem))
        if is_late():
            return STOPPED
        if isinstance(needs, NoAnswer):
            self.cluster.keep_here(build, needs.message)
            return NotRun.REFUSED
        call = _Call(self.cluster, self.host, self.host.find_copy(build), bundle, needs, is_late)
        try:
            if not call.prepare(settings):
                return STOPPED if is_late() else NotRun.REFUSED
            files = self._pack(folder := Path(task.folder))
            reply = call.run(task, build.planted_bug, files)
        except worker_side.CopyIsGone:
            if self.host.copies.get(build.stamp) is call.copy:
                self.host.copies.pop(build.stamp, None)
        except _Interrupted:
            pass
        except (Exception, CancelledError) as problem:  # Dask raises any error of the other machine
            if not (is_late() or self.cluster.is_leaving(self.host)):
                self.cluster.refuse(self.host, f"fails ({_describe(problem)})")
        else:
            return self._unpack(reply, folder)
        return STOPPED if is_late() else NotRun.LOST

    def _pack(self, folder: Path) -> bytes:
        with self.cluster.folders:
            return worker_side.pack(folder, worker_side.list_files(folder))

    def _unpack(self, reply: worker_side.Reply, folder: Path) -> Any:
        try:
            with self.cluster.folders:
                for name in reply.deleted:
                    (folder / name).unlink(missing_ok=True)
                worker_side.unpack(reply.written, folder)
                correct_reports(folder, [reply.folder])
        except OSError as problem:
            raise MachineProblem(
                f"cannot write {folder} ({problem.strerror}): free some disk space"
            ) from None
        return reply.answer


@dataclass(frozen=True)
class _Call:
    """The steps that run one task on a Dask worker. They raise _Interrupted, or any error of that machine."""

    cluster: Cluster
    host: Machine
    copy: Copy
    bundle: Bundle
    needs: Needs
    is_late: Callable[[], bool]

    def prepare(self, settings: Settings) -> bool:
        """Completes the worker's copy of the bundle. Returns whether the worker may run tasks with these settings."""
        copy, key = self.copy, (settings.system, settings.world, *sorted(self.needs.installed.items()))
        with copy.lock:
            if copy.is_refused or self.is_late():
                return False
            self._send()
            if key not in copy.checked:
                problem = self._check(settings)
                if self.is_late():
                    return False
                if problem:
                    copy.is_refused = True
                    if not self.bundle.build.stamp:
                        self.cluster.refuse(
                            self.host, f"cannot run this build ({' '.join(problem.split()).rstrip('.')})"
                        )
                    return False
                copy.checked.add(key)
        self.cluster.has_worked = True
        return True

    def _send(self) -> None:
        client, copy, there = self.cluster.client, self.copy, [self.host.address]
        copy.lease = copy.lease or client.submit(worker_side.create_copy, copy.name, workers=there)
        self._wait(copy.lease, None)
        if copy.lease.status == "error":
            raise copy.lease.exception()
        for archive in self.bundle.archives[copy.archives :]:
            with archive.open("rb") as content:
                for offset in range(0, size := archive.stat().st_size, CHUNK_BYTES):
                    if self.is_late():
                        raise _Interrupted
                    chunk, is_last = content.read(CHUNK_BYTES), offset + CHUNK_BYTES >= size
                    client.run(
                        worker_side.receive, copy.name, copy.archives, offset, chunk, is_last, workers=there
                    )
            copy.archives += 1

    def _check(self, settings: Settings) -> str:
        """Says why the worker would give other results than this machine, or returns ""."""

        def ask(task: Task) -> str:
            answer = self.run(task, None, worker_side.pack(Path(), ())).answer
            return answer.message if isinstance(answer, NoAnswer) else answer

        needs, short_run = self.needs, ShortRun(settings=settings)
        problem = ask(short_run)  # this pulls the images
        if problem and self.bundle.works_here(settings, self.is_late) and (problem := ask(short_run)):
            return f"a short run works on this machine, but not there: {problem}"
        return ask(
            CheckMachine(
                settings=settings,
                installed=needs.installed,
                node_files=needs.node_files,
                is_trusted=needs.is_trusted,
            )
        )

    def run(self, task: Task, planted_bug: str | None, files: bytes) -> worker_side.Reply:
        build = replace(self.bundle.build, planted_bug=planted_bug)
        order = worker_side.Order(
            uuid4().hex, self.copy.name, self.copy.archives, task, build, self.needs, files
        )
        future = self.cluster.client.submit(worker_side.run, order, workers=[self.host.address], pure=False)
        try:
            # If the worker is lost while it sends its reply, `result` waits until the future is released.
            self._wait(reply := limits.start_thread(future.result), order)
            return reply.result()
        finally:
            future.release()

    def _wait(self, future: Any, order: worker_side.Order | None) -> None:
        """Waits until a future is done. If it is late, an `order` is stopped, and gets some time to save its run."""
        end = None
        while self.cluster.has(self.host) and (end is None or time.monotonic() < end):
            if future.done():
                return
            if end is None and self.is_late():
                if order is None:
                    break
                end = time.monotonic() + STOP_SECONDS
                self.cluster.client.run(worker_side.stop, order.copy, order.name, workers=[self.host.address])
            time.sleep(POLL_SECONDS)
        raise _Interrupted


def _latch(is_late: Callable[[], bool]) -> Callable[[], bool]:
    """A campaign may extend its deadline. A check that was stopped before that must not count as failed."""
    was_late = False

    def latched() -> bool:
        nonlocal was_late
        return (was_late := was_late or is_late())

    return latched


def _find_settings(task: Task) -> Settings:
    """Returns the settings of a task's runs, with the user's paths, and without a planted bug."""
    settings = replace(task.settings, planted_bug=None)
    if isinstance(task, Repeat):
        with suppress(UsageError):  # the attempt reports it
            return configuration.override(replace(settings, withheld=()), configuration.read(task.own))
    return settings


def _describe(problem: BaseException) -> str:
    return ": ".join((type(problem).__name__, *str(problem).splitlines()[:1]))
