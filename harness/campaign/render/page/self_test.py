"""The self-test on the page: its sentence below the headline, and its jobs among the details."""

from urllib.parse import quote

from sunder.harness.campaign.catches import Attempt, Score
from sunder.harness.campaign.render import text
from sunder.harness.campaign.render.page.tested import fold
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.wording import capitalize
from sunder.harness.judging import run_files
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.widgets import format_message, table

NAME = "self-test"

LEAD = (
    "sunder has repeated these jobs with a bug that it planted on purpose, after they had passed without it. "
    "Their failures are not bugs of the database, and count nowhere else."
)


def summarize(s: Summary) -> Markup:
    said = " ".join(text.describe_catches(each, s) for each in s.catches)
    link = join(" ", el("a", "Its jobs", href=f"#{NAME}")) if any(each.scores for each in s.catches) else None
    return join(format_message(capitalize(said) if len(s.catches) == 1 else said), link) if said else Markup()


def render(s: Summary) -> Markup:
    scores = [score for each in s.catches for score in each.scores]
    rows = [_describe(score, attempt) for score in scores for attempt in score.attempts]
    return (
        fold("The jobs of the self-test", el("p", LEAD, class_="hint"), table(rows), name=NAME)
        if rows
        else Markup()
    )


def _describe(score: Score, attempt: Attempt) -> dict[str, Content]:
    job = attempt.job
    name = f"{job.settings.title} seed {job.settings.seed}"
    return {
        "Sabotage": " ".join(score.words),
        "Result": attempt.answer,
        "Job": el("a", name, href=f"{quote(job.run)}/{run_files.REPORT}") if job.run else name,
        "Why": format_message(text.shorten(attempt.reason)),
    }
