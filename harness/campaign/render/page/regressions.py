"""The regressions of a campaign: figures that have become worse. Each has its commit, its jobs and its commands."""

from hashlib import sha256

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import Regression
from sunder.harness.campaign.render import regressions as words
from sunder.harness.campaign.triage import Summary
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import (
    command_box,
    folded_list,
    format_message,
    labelled,
    titled_section,
)

LINES_SHOWN = 5

LEAD = "Each stays open until its figure recovers, or until you accept it. It fails the campaign only if it is about a muted failure."


def render(s: Summary) -> Markup:
    cards = [_render_card(each, s) for each in s.regressions]
    return titled_section("Regressions", LEAD, *cards) if cards else Markup()


def link_regression(regression: Regression) -> Markup:
    return el("a", words.title(regression), href=f"#{_make_anchor(regression)}")


def _make_anchor(regression: Regression) -> str:
    return f"regression-{sha256(regression.id.encode(errors='replace')).hexdigest()[:8]}"


def _render_card(regression: Regression, s: Summary) -> Markup:
    builds = [el("li", each) for each in words.list_builds(regression)]
    rows = {
        "Status": _describe(regression, s),
        "Builds": folded_list(builds, LINES_SHOWN) if builds else None,
    }
    steps = (
        join(el("p", el("b", lead), f"{purpose.capitalize()}."), command_box(command, purpose))
        for lead, (purpose, command) in zip(
            ("Next: ", "Optional: "), words.list_steps(regression, s).items(), strict=False
        )
    )
    return el(
        "article",
        el("header", el("h4", words.title(regression)), el("span", regression.status, class_="state")),
        el("p", format_message(f"{words.message(regression, s)}.")),
        labelled(rows.items()),
        *steps,
        el("p", el("code", f"id: {regression.id}", title="sunder bugs accepts this id"), class_="links"),
        id=_make_anchor(regression),
        class_=f"anomaly bug tone-{Valid.UNKNOWN if regression.needs_attention else 'measured'}",
    )


def _describe(regression: Regression, s: Summary) -> Markup:
    """Shows the guilty commit in bold, and links it if it has a URL."""
    said = words.describe(regression, s)
    if not (commit := regression.comparison and regression.comparison.commit):
        return join(said)
    before, name, after = said.partition(f"commit {commit.id}")
    return join(before, el("b", el("a", name, href=commit.url) if commit.url else name), after)
