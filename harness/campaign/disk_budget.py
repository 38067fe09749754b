"""Keeps the folder of a running campaign within its disk budget. retention.py chooses what goes."""

from collections.abc import Iterable
from pathlib import Path

from rich.filesize import decimal as file_size

from sunder.harness.campaign import retention, run_tree
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.log import Log
from sunder.harness.campaign.render.page import dead_links
from sunder.harness.common import screen
from sunder.harness.common.paths import shorten_path

SLACK_SHARE = 0.1
"""This much of the budget stays free for surprises. A cleaning frees as much again, so that the next is not due at once."""

RECENT_RUNS = 10
"""A campaign expects that a job takes as much space as the largest of its own, and of this many earlier ones."""


class DiskBudget:
    """Measuring the whole folder is slow. So this adds up what the campaign writes, and cleans when that nears the limit."""

    def __init__(self, plan: Plan, log: Log) -> None:
        self._plan, self._log, self._limit_bytes = plan, log, plan.disk_bytes
        self._slack_bytes = int(SLACK_SHARE * plan.disk_bytes)
        self._used_bytes = self._files_bytes = 0
        """What the last cleaning has left: in all, and in the log, the pages and the summaries."""
        self._written_bytes = self._job_bytes = 0
        """What tasks have written since, and what one more may write."""
        self._busy, self._is_full = set[Path](), False
        self._deleted = dict[retention.Item, int]()

    def begin(self) -> None:
        """Makes room for a campaign."""
        dead_links.mend_pages(self._plan.folder)
        runs = sorted(run_tree.read_tree([self._plan.folder], 2).runs, key=lambda each: each.name)
        self._job_bytes = max(map(run_tree.measure, runs[-RECENT_RUNS:]), default=0)
        self._clean(self._limit_bytes - 2 * self._slack_bytes)

    def watch(self, running: Iterable[str]) -> bool:
        """Takes the folders of the running tasks, and counts those of the tasks that have ended. Returns whether it cleaned."""
        before, self._busy = self._busy, {Path(each) for each in running if each}
        if before == self._busy:
            return False
        sizes = [*map(run_tree.measure, before - self._busy)]
        self._written_bytes += sum(sizes)
        self._job_bytes = max([self._job_bytes, *sizes])
        grown = self._written_bytes + run_tree.measure_files(self._plan.folder) - self._files_bytes
        allowed = self._limit_bytes - self._slack_bytes - self._job_bytes * len(self._busy)
        if self._used_bytes + grown <= allowed or (self._is_full and grown <= self._slack_bytes):
            return False
        self._clean(allowed - self._slack_bytes)
        return True

    def describe_deleted(self) -> str:
        """Says what this command has deleted so far, or returns ""."""
        return retention.describe_deleted(self._deleted) if self._deleted else ""

    def end(self) -> None:
        """Compacts the log, cleans once more, and says so if the budget cannot be kept."""
        self._busy.clear()
        retention.compact(retention.OpenCampaign(self._log, self._plan.notes))
        self._clean(self._limit_bytes)
        if self._is_full:
            said = retention.explain_excess(self._plan.folder, self._used_bytes, self._limit_bytes)
            screen.note(f"{said}: raise the campaign's `disk`, close fixed bugs, or try `sunder prune`")

    def _clean(self, target_bytes: int) -> None:
        own = retention.OpenCampaign(self._log, self._plan.notes, self._busy)
        cleaned = retention.clean_own(own, Path(self._plan.runs), target_bytes)
        if cleaned.deleted:
            place, limit = shorten_path(self._plan.folder), file_size(self._limit_bytes)
            screen.note(
                f"to keep {place} within {limit}, deleted {retention.describe_deleted(cleaned.deleted)}"
            )
        self._deleted |= cleaned.deleted
        self._used_bytes = cleaned.used_bytes
        self._written_bytes, self._files_bytes = 0, run_tree.measure_files(self._plan.folder)
        self._is_full = self._used_bytes > target_bytes
