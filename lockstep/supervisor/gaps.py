"""Records what programs ask for that Linux has and lockstep lacks, and tells a probe from a cause of death.

Many programs try a feature, and go on without it. So a gap explains only the failure of the process that has just met
it, and only until some process of the same program has survived it.
"""

import os
import signal

from sunder.lockstep.protocol import Gap
from sunder.lockstep.supervisor.clock import SECOND
from sunder.lockstep.supervisor.scheduler import Process, Scheduler

SURVIVAL_NS = SECOND
"""A process that lives for this long after a gap has survived it."""
ENDED_BY_OTHERS = (128 + signal.SIGKILL, 128 + signal.SIGTERM)
IPV6, PIDFD, SPLICE = "an IPv6 address", "the system call pidfd_open", "the system call splice"
"""Runtimes try these without being asked to, and fall back to IPv4, a plain child, and a copy."""


class Missing(OSError):
    """A model raises this to fail a call with an errno, and to record a gap. `symptom` is as in `Gap`."""

    def __init__(self, feature: str, error: int, symptom: str = "") -> None:
        super().__init__(error, feature)
        self.feature, self.symptom = feature, symptom or os.strerror(error)


class Gaps:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._first: dict[tuple[str, str], Gap] = {}
        self._fatal: list[Gap] = []
        self._recent: dict[Process, dict[str, Gap]] = {}
        self._survived = {True: set[str](), False: set[str]()}
        """The texts for the controller, and those for all nodes. Both may have a program that is called `python3`."""

    def list_all(self) -> list[Gap]:
        """Returns each gap of each node once, and once more for each failure that it explains."""
        return [*self._first.values(), *self._fatal]

    def add(self, process: Process, missing: Missing) -> None:
        now_ns, survived = self._scheduler.now_ns, self._survived[process.node.is_controller]
        gap = Gap(process.node.name, process.name, missing.feature, missing.symptom, now_ns, now_ns)
        first = self._first.get((gap.node, gap.text), gap)
        self._first[gap.node, gap.text] = first._replace(last_ns=now_ns)
        if gap.feature == SPLICE:  # it fails for many real files too, so it explains only what quotes it
            return
        if gap.text not in survived and gap.text not in self._recent.setdefault(process, {}):
            self._recent[process][gap.text] = gap
            self._scheduler.call_at(
                now_ns + SURVIVAL_NS,
                lambda: process.threads and not process.is_stopped and survived.add(gap.text),
            )

    def notice_fallback(self, process: Process, feature: str) -> None:
        """Notes that a process has got along without a feature."""
        if recent := self._recent.get(process):
            self._recent[process] = {text: gap for text, gap in recent.items() if gap.feature != feature}

    def notice_program(self, process: Process) -> None:
        if process.is_fork and (parent := process.node.threads.get(process.parent_id)):
            self.notice_fallback(parent.process, PIDFD)

    def notice_end(self, process: Process) -> None:
        recent, survived = self._recent.pop(process, {}), self._survived[process.node.is_controller]
        suspects = [gap for text, gap in recent.items() if text not in survived]
        if not process.status:
            survived.update(recent)
        elif suspects and process.status not in ENDED_BY_OTHERS and process.job.is_program:
            self._fatal.append(suspects[-1]._replace(failed_ns=self._scheduler.now_ns))
