"""Packs the files of one build for other machines."""

import os
import shutil
import tarfile
import threading
from collections.abc import Callable
from pathlib import Path
from stat import S_IMODE, S_IRWXU

from msgspec.structs import replace

from sunder.harness.campaign.cluster.requirements import ListNeeds, Needs, ShortRun
from sunder.harness.common import scratch
from sunder.harness.config import plugins
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.executor import Build, NoAnswer, Worker


class Bundle:
    """The files of a build that tasks have needed so far. Any thread may use it. Close it to delete its archives."""

    def __init__(self, build: Build) -> None:
        names = plugins.list_plugins() if build.plugins is None else build.plugins
        self.build = replace(build, plugins=tuple(names), folder=os.path.abspath(build.folder))
        self.archives: list[Path] = []
        """No two of them have the same file. A worker that joins late gets them too, even if the checkout was rebuilt."""
        self._packed, self._needs = set[str](), dict[object, Needs]()
        self._worker, self._lock = Worker(), threading.Lock()

    def add(self, settings: Settings, is_late: Callable[[], bool]) -> Needs | NoAnswer:
        """Packs what runs with these settings need. Raises OSError if a file cannot be read or written."""
        s = settings
        key = s.system, s.world, s.workload, s.nodes, s.options, s.of_world, s.compose, s.hosts
        with self._lock:
            if key not in self._needs:
                needs = self._worker.run(ListNeeds(settings=settings), self.build, is_late)
                if isinstance(needs, NoAnswer):
                    return needs
                self._pack(needs)
                # These lists may be long, and a search has thousands of keys.
                self._needs[key] = replace(needs, files=frozenset[str](), links=frozenset[str]())
            return self._needs[key]

    def works_here(self, settings: Settings, is_late: Callable[[], bool]) -> bool:
        """Whether the database answers in a short run on this machine."""
        with self._lock:
            return self._worker.run(ShortRun(settings=settings), self.build, is_late) == ""

    def _pack(self, needs: Needs) -> None:
        if not (new := sorted((needs.files | needs.links) - self._packed)):
            return
        folder = self.archives[0].parent if self.archives else scratch.until_exit("bundle")
        with tarfile.open(
            file := folder / f"{len(self.archives)}.tar.gz", "w:gz", compresslevel=1
        ) as archive:
            for path in new:
                _add(archive, path, is_link=path in needs.links)
        self._packed.update(new)
        self.archives.append(file)

    def close(self) -> None:
        self._worker.close()
        for each in self.archives[:1]:
            shutil.rmtree(each.parent, ignore_errors=True)


def _add(archive: tarfile.TarFile, path: str, *, is_link: bool) -> None:
    """Adds a link, a file or an empty folder, with its mode and its time, but without its owner."""
    member, status = tarfile.TarInfo(path.lstrip("/") or "."), os.stat(path, follow_symlinks=not is_link)
    member.mode, member.mtime = S_IMODE(status.st_mode), status.st_mtime
    if is_link:
        member.type, member.linkname = tarfile.SYMTYPE, os.readlink(path)
        archive.addfile(member)
    elif os.path.isdir(path):
        member.type = tarfile.DIRTYPE
        member.mode |= S_IRWXU  # the worker must fill and delete it
        archive.addfile(member)
    else:
        member.size = status.st_size
        with open(path, "rb") as content:
            archive.addfile(member, content)
