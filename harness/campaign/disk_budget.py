"""Keeps the folder `runs` within the disk budget of a running campaign. retention.py chooses what goes."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from sunder.harness.campaign import retention, run_tree
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.log import Log
from sunder.harness.campaign.render.page import dead_links
from sunder.harness.common import screen

SLACK_SHARE = 0.1
"""Each cleaning frees this much more of the budget than it must, so that the next one is not due at once."""


class DiskBudget:
    """Measuring the whole folder is slow. So this adds up what the campaign writes, and cleans when that nears the limit."""

    def __init__(self, plan: Plan, log: Log) -> None:
        self._plan, self._log, self._limit_bytes = plan, log, plan.disk_bytes
        self._slack_bytes = int(SLACK_SHARE * plan.disk_bytes)
        self._used_bytes = self._written_bytes = self._reserved_bytes = 0
        """What the last cleaning has left, what tasks have written since, and what the running ones may write."""
        self._files_bytes = 0
        """The size of the log, the pages and the summaries after the last cleaning."""
        self._busy = set[Path]()

    def begin(self) -> None:
        """Makes room for a campaign."""
        dead_links.mend_pages(self._plan.folder)
        self._clean()

    def watch(self, running: Iterable[str]) -> bool:
        """Takes the folders of the running tasks, and counts those of the tasks that have ended. Returns whether it cleaned."""
        before, self._busy = self._busy, {Path(each) for each in running if each}
        if not (sizes := [*map(run_tree.measure, before - self._busy)]):
            return False
        self._written_bytes += sum(sizes)
        self._reserved_bytes = max(self._reserved_bytes, max(sizes) * max(len(before), len(self._busy)))
        grown = self._written_bytes + run_tree.measure_files(self._plan.folder) - self._files_bytes
        is_near = self._used_bytes + grown + self._reserved_bytes > self._limit_bytes
        if is_due := is_near and grown > self._slack_bytes:
            self._clean()
        return is_due

    def end(self) -> None:
        """Compacts the log, cleans once more, and says so if the budget cannot be kept."""
        self._reserved_bytes, self._busy = 0, set()
        retention.compact(retention.OpenCampaign(self._log, self._plan.notes))
        self._clean()
        if self._used_bytes > self._limit_bytes:
            said = retention.explain_excess(Path(self._plan.runs), self._used_bytes, self._limit_bytes)
            screen.note(f"{said}: raise the campaign's `disk`, close fixed bugs, or try `sunder prune`")

    def _clean(self) -> None:
        own = retention.OpenCampaign(self._log, self._plan.notes, self._busy)
        target = self._limit_bytes - self._slack_bytes - self._reserved_bytes
        self._used_bytes = retention.clean(Path(self._plan.runs), budget_bytes=target, own=own).used_bytes
        self._written_bytes, self._files_bytes = 0, run_tree.measure_files(self._plan.folder)
