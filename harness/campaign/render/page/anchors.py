"""Names and links that several parts of the page use."""

from datetime import datetime
from urllib.parse import quote

from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.judging import run_files
from sunder.harness.results.environment import commit_of
from sunder.harness.results.report.markup import Content, Markup, el

COMMIT_LETTERS = 7


def file_of(campaign: int | str) -> str:
    return f"campaign-{campaign}.html"


def format_time(at: datetime) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC"


def name_commit(started: Started) -> str:
    """Returns the short name of the tested commit, or "". A plus stands for uncommitted changes."""
    revision = started.revision or ""
    return commit_of(revision)[:COMMIT_LETTERS] + ("" if revision == commit_of(revision) else "+")


def locate_report(job: Outcome) -> str | None:
    return f"{quote(job.run)}/{run_files.REPORT}" if job.run else None


def locate_jobs(search: str, order: str = "") -> str:
    return f"#jobs={quote(search)}" + (f"&jobs.sort={order}" if order else "")


def link_jobs(words: Content, search: str) -> Markup:
    """Returns a link to the jobs that this search finds."""
    return el("a", words, href=locate_jobs(search))


def link_job(words: Content, job: Outcome) -> Markup:
    return link_jobs(words, f'job:"{job.configuration}" seed:{job.settings.seed}')
