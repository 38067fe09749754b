"""Renders the web page of a campaign. It needs no server, so it can be copied, for example as an artifact of a CI job.

It is for a reader with one minute: the verdict with what has changed and what to do, the figures, the bugs, the trend, and
then, folded away, what was tested. It has the styles and the bar chart of a run's report.
"""

from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.render.page import (
    bugs,
    headline,
    measures,
    regressions,
    self_test,
    tested,
    trend,
)
from sunder.harness.campaign.render.page.anchors import file_of, format_time
from sunder.harness.campaign.render.page.bugs import read_witness
from sunder.harness.campaign.triage import Summary
from sunder.harness.results.report import glossary, lists
from sunder.harness.results.report.location import locate_page
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import document, titled_section, top_bar, verdict_section

__all__ = ["file_of", "read_witness", "render", "render_preparing"]

STYLES = ("base.css", "page.css", "figures.css", "lists.css", "campaign.css")
SCRIPTS = ("copy.js", "common.js", "folds.js", "bars.js", "campaign.js", "lists.js")


def render(s: Summary, progress: str = "") -> str:
    """Returns the page.

    `progress` says how far a running campaign is. The page's text stays true if the campaign is killed.
    """
    listed = {"jobs": tested.list_jobs(s), "campaigns": trend.list_campaigns(s)}
    details = (
        tested.render(s),
        self_test.render(s),
        *(lists.place(name, each) for name, each in listed.items()),
    )
    sections = {
        "Figures": measures.render(s),
        "Bugs": bugs.render(s),
        "Regressions": regressions.render(s),
        "Trend": trend.render(s),
        "Details": titled_section("Details", "", *details),
    }
    title = f"{s.started.name}, campaign {s.started.campaign}"
    return _make_page(s.verdict, title, headline.render(s, progress), sections, listed, s.folder)


def render_preparing(folder: Path, at: datetime) -> str:
    """Returns the page of a campaign that has not reached its first job. It links to the last page in the folder."""
    numbers = (each.stem.partition("-")[2] for each in folder.glob(file_of("*")))
    last = max((int(each) for each in numbers if each.isdecimal()), default=None)
    said = (
        f"A campaign began at {format_time(at)}. It is still preparing, or has stopped before its first job."
    )
    link = el("a", f"campaign {last}", href=file_of(last)) if last else None
    verdict = verdict_section(
        Valid.UNKNOWN,
        "no verdict",
        [],
        el("h1", f"{folder.name} has no verdict."),
        el("p", said, class_="notice", data_written=at.isoformat()),
        link and el("p", "The last results are those of ", link, "."),
    )
    return _make_page(Valid.UNKNOWN, folder.name, verdict, {}, {}, folder)


def _make_page(
    verdict: Valid,
    title: str,
    head: Markup,
    sections: Mapping[str, Markup],
    listed: Mapping[str, lists.List],
    folder: Path,
) -> str:
    sections = {**sections, "Terms": glossary.render(head, *sections.values())}
    bar = top_bar(verdict, title, (name for name, each in sections.items() if each))
    body = join(bar, el("main", head, *sections.values(), **locate_page(folder)))
    return document(verdict, title, body, {"lists": listed}, styles=STYLES, scripts=SCRIPTS)
