"""Remembers which of a database's own functions the jobs of a campaign have reached."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import NamedTuple

import msgspec

from sunder.harness.campaign.jobs import FinishedJob
from sunder.harness.campaign.memory import Memory


class Package(NamedTuple):
    program: str
    name: str
    """A package, or the outermost namespace. It is empty in C."""
    total: int
    unreached: list[str]


class Functions(Memory):
    """For each system, how many jobs have recorded its functions, and whether any of them has reached each."""

    file = "functions.json"

    jobs: dict[str, int] = msgspec.field(default_factory=dict[str, int])
    reached: dict[str, dict[str, bool]] = msgspec.field(default_factory=dict[str, dict[str, bool]])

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
