"""Remembers which of a database's own functions the jobs of a campaign have reached."""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from sunder.harness.campaign.jobs import FinishedJob
from sunder.harness.results import run_folder
from sunder.history import limits

FILE = "functions.json"


class Package(NamedTuple):
    program: str
    name: str
    """A package, or the outermost namespace. It is empty in C."""
    total: int
    unreached: list[str]


class Functions(msgspec.Struct):
    """For each system, how many jobs have recorded its functions, and whether any of them has reached each."""

    campaign: int
    jobs: dict[str, int] = {}
    reached: dict[str, dict[str, bool]] = {}

    @classmethod
    def load(cls, folder: Path, campaign: int) -> Functions:
        """Returns what is saved for this campaign in `folder`, if anything."""
        with suppress(OSError, ValueError, msgspec.MsgspecError, RecursionError):
            saved = msgspec.json.decode(limits.read_stored_file(folder / FILE), type=cls)
            if saved.campaign == campaign:
                return saved
        return cls(campaign)

    def save(self, folder: Path) -> None:
        if self.jobs:
            run_folder.write_file(folder / FILE, msgspec.json.encode(self))

    def add(self, done: FinishedJob) -> None:
        if done.functions is not None:
            known = self.reached.setdefault(system := done.job.settings.system, {})
            known |= {name: has_run for name, has_run in done.functions.items() if not known.get(name)}
            self.jobs[system] = self.jobs.get(system, 0) + 1

    def list_reached(self, system: str) -> frozenset[str]:
        return frozenset(name for name, has_run in self.reached.get(system, {}).items() if has_run)

    def list_packages(self, system: str) -> list[Package]:
        """Returns the packages of a system. Those that jobs have used most come first, because they are its core."""
        groups = defaultdict[tuple[str, str], dict[str, bool]](dict)
        for path, has_run in sorted(self.reached.get(system, {}).items()):
            program, _, function = path.partition("/")
            *package, name = re.split(r"\.|::", function, maxsplit=1)
            groups[program, "".join(package)][name] = has_run
        found = [
            Package(*group, len(own), [name for name, has_run in own.items() if not has_run])
            for group, own in groups.items()
        ]
        return sorted(found, key=lambda each: len(each.unreached) - each.total)
