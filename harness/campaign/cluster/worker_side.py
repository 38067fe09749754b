"""The part that runs on a Dask worker: keeps its copies of bundles, and runs tasks in them."""

import asyncio
import io
import os
import re
import shutil
import tarfile
import threading
import time
import zipfile
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.harness.campaign.cluster.requirements import AddSecrets, Needs
from sunder.harness.common import scratch
from sunder.harness.common.paths import ROOT
from sunder.harness.config.registry import find_world
from sunder.harness.judging import run_files
from sunder.harness.reproduce.executor import POLL_SECONDS, Build, NoAnswer, Task, Worker
from sunder.harness.results import environment

TEXTS = (".html", ".json", ".jsonl", ".log", ".py", ".txt")
"""The suffixes of the files in a run folder that may contain paths."""


class CopyIsGone(Exception):
    """The worker lacks what it was sent, because it was restarted with the same address."""


@dataclass(frozen=True, repr=False)  # Dask logs the arguments of a task that fails, and they may be secret
class Order:
    """A task for a Dask worker. All its paths are those of the campaign's machine."""

    name: str
    copy: str
    """The name of the worker's copy of the bundle."""
    archives: int
    """How many archives that copy must have."""
    task: Task
    build: Build
    needs: Needs
    run_folder: bytes


@dataclass(frozen=True)
class Reply:
    answer: Any
    folder: str
    """The path by which the reports still name the run folder."""
    written: bytes
    deleted: list[str]


@dataclass(eq=False)
class _Copy:
    """An unpacked bundle, and the processes that use it."""

    folder: Path
    archives: int = 0
    idle: list[Worker] = field(default_factory=list[Worker])
    running: set[str] = field(default_factory=set[str])
    stopped: set[str] = field(default_factory=set[str])
    worlds: set[str] = field(default_factory=set[str])
    is_released: bool = False

    @property
    def root(self) -> Path:
        return self.folder / "root"


_copies: dict[str, _Copy] = {}


def describe_sunder() -> environment.OwnBuild:
    """Returns what must be equal on all machines. The plugins come with the bundle."""
    return replace(environment.build(), plugins={})


def create_copy(name: str) -> None:
    """Creates an empty copy. It lasts until Dask forgets the task that calls this."""
    from distributed import get_worker

    scratch.remove_orphans()  # those of a worker that was killed
    tasks, key = get_worker().state.tasks, get_worker().get_current_task()
    if name not in _copies:
        _copies[name] = _Copy(scratch.until_exit("build").resolve())
        threading.Thread(target=_remove_copy, args=(name, lambda: key in tasks), daemon=True).start()


def _remove_copy(name: str, is_needed: Callable[[], bool]) -> None:
    while is_needed():
        time.sleep(POLL_SECONDS)
    copy = _copies.pop(name)
    copy.is_released = True
    while copy.running:
        time.sleep(POLL_SECONDS)
    for worker in copy.idle:
        worker.close()
    shutil.rmtree(copy.folder, ignore_errors=True)
    for world in copy.worlds:  # a process that was killed has left its nodes running
        find_world(world).reap()


def _find_copy(name: str, archives: int) -> _Copy:
    if (copy := _copies.get(name)) is None or copy.archives < archives:
        raise CopyIsGone
    return copy


async def receive(name: str, number: int, offset: int, chunk: bytes, is_last: bool) -> None:
    """Takes a chunk of the archive with this number, and unpacks the archive after its last chunk."""
    copy = _find_copy(name, number)

    def write() -> None:
        with (file := copy.folder / "archive").open("ab") as content:
            if content.tell() < offset:
                raise CopyIsGone
            content.truncate(offset)
            content.write(chunk)
        if is_last:
            with tarfile.open(file) as archive:
                archive.extraction_filter = lambda member, _: member  # modes and links must stay
                archive.extractall(copy.root)
            file.unlink()
            copy.archives = number + 1

    await asyncio.to_thread(write)


def stop(copy: str, order: str) -> None:
    _find_copy(copy, 0).stopped.add(order)


def run(order: Order) -> Reply:
    """Runs a task in a copy, with a temporary run folder."""
    copy = _find_copy(order.copy, order.archives)
    copy.running.add(order.name)
    try:
        worker = copy.idle.pop()
    except IndexError:
        worker = Worker()
    try:
        with scratch.folder("jobs") as runs:
            return _run_in(copy, worker, order, runs.joinpath("runs", *Path(order.task.folder).parts[-2:]))
    finally:
        copy.idle.append(worker)
        copy.running.discard(order.name)


def _run_in(copy: _Copy, worker: Worker, order: Order, folder: Path) -> Reply:
    folder.mkdir(parents=True)
    unpack(order.run_folder, folder)
    before, root = list_files(folder), str(copy.root)
    task = replace(_move_task(order.task, order.needs.named, root), folder=str(folder))
    copy.worlds.add(task.settings.world)
    build = _move_build(order, copy)

    def is_late() -> bool:
        return copy.is_released or order.name in copy.stopped

    answer = worker.run(AddSecrets(settings=task.settings, secrets=order.needs.secrets), build, is_late)
    answer = answer or worker.run(task, build, is_late)

    def restore_paths(text: bytes, *, with_folder: bool = True) -> bytes:
        text = text.replace(_escape(root), b"")
        return text.replace(_escape(str(folder)), _escape(order.task.folder)) if with_folder else text

    after = list_files(folder)
    written = [name for name, _ in after.items() - before.items()]
    for file in (folder / name for name in written if name.endswith(TEXTS)):
        file.write_bytes(restore_paths(file.read_bytes(), with_folder=file.name != run_files.REPORT))
    kind = NoAnswer if isinstance(answer, NoAnswer) else task.answer
    answer = msgspec.json.decode(restore_paths(msgspec.json.encode(answer)), type=kind)
    return Reply(answer, str(folder), pack(folder, written), [*before.keys() - after.keys()])


def _escape(path: str) -> bytes:
    return msgspec.json.encode(path)[1:-1]


def _move_task(task: Task, paths: Collection[str], root: str) -> Task:
    """Puts `root` before these paths, wherever one is the value of a setting or of an option."""
    if not paths:
        return task
    pattern = rb'(?<=["=])(?=(?:%s)[",])' % b"|".join(re.escape(_escape(each)) for each in paths)
    return msgspec.json.decode(
        re.sub(pattern, lambda _: _escape(root), msgspec.json.encode(task)), type=type(task)
    )


def _move_build(order: Order, copy: _Copy) -> Build:
    def move(path: str) -> str:
        return moved if path.startswith("/") and os.path.exists(moved := f"{copy.root}{path}") else path

    def move_plugin(name: str) -> str:
        """A client program is a command, in which each path stands alone or in quotes."""
        return (
            move(name)
            if move(name) != name
            else re.sub(r"(?<=')/[^']*|(?<!\S)/\S*", lambda path: move(path[0]), name)
        )

    python_path = [*map(move, order.needs.python_path), *filter(None, [os.environ.get("PYTHONPATH")])]
    variables = {ROOT: str(copy.root), "XDG_STATE_HOME": str(copy.folder / "state")}
    variables |= {"PYTHONPATH": os.pathsep.join(python_path)} if python_path else {}
    return replace(
        order.build,
        variables=order.needs.variables | variables,
        plugins=tuple(map(move_plugin, order.build.plugins or ())),
        folder=move(order.build.folder),
    )


# Run folders, on both machines


def list_files(folder: Path) -> dict[str, int]:
    """Returns the time of each file's last change, by its path in the folder."""
    found: dict[str, int] = {}
    for file in filter(Path.is_file, folder.rglob("*")):
        with suppress(FileNotFoundError):  # it was temporary
            found[str(file.relative_to(folder))] = file.stat().st_mtime_ns
    return found


def pack(folder: Path, names: Iterable[str]) -> bytes:
    with zipfile.ZipFile(content := io.BytesIO(), "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for name in names:
            with suppress(FileNotFoundError):
                archive.write(folder / name, name)
    return content.getvalue()


def unpack(packed: bytes, folder: Path) -> None:
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(folder)
