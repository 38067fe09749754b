"""Links the reports of a campaign's runs back to its page."""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from sunder.harness.campaign.render.page.anchors import file_of
from sunder.harness.campaign.render.page.dead_links import is_page
from sunder.harness.campaign.triage import Summary
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.report import campaign_link
from sunder.harness.results.report.lists import INDEX
from sunder.harness.results.report.markup import Markup

REPORTS_MAX = 100_000


def link_reports(s: Summary) -> None:
    """Call this after the page is written. Leaves a report alone if it cannot be read or written."""
    for run, number in dict(_list_runs(s)).items():
        words, page = f"Campaign {number} of {s.started.name}", file_of(number)
        if not (s.folder / page).is_file():
            words, page = f"The latest campaign of {s.started.name}", INDEX
        file = (s.folder / run / run_files.REPORT).absolute()
        with suppress(OSError, UnicodeDecodeError):
            if is_page(file):
                _link(file, file.stat().st_mtime_ns, campaign_link.make_link(words, page, run))


def _list_runs(s: Summary) -> Iterator[tuple[str, int]]:
    """Yields the folder of each run that the page links to, with the number of the campaign that has made it."""
    runs = [run for entry in s.unmerged for run in (entry.example, *entry.runs)]
    jobs = (*s.jobs, *s.unfinished, *(run.job for run in runs))
    yield from ((job.run, job.campaign) for job in jobs if job.run)
    yield from ((run.small.run, run.job.campaign) for run in runs if run.small and run.small.run)


@lru_cache(maxsize=REPORTS_MAX)
def _link(file: Path, written_ns: int, link: Markup) -> None:
    """`written_ns` is only part of the cache key."""
    report = file.read_bytes().decode()
    if (linked := campaign_link.insert_link(report, link)) != report:
        run_folder.write_file(file, linked)
