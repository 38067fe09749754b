"""Connects the campaigns with a planted bug and those without it, which have folders of their own."""

import re
from datetime import datetime
from typing import Annotated
from urllib.parse import quote

import msgspec

from sunder.harness.campaign.config import name_planted
from sunder.harness.campaign.goals import NAMED_MAX
from sunder.harness.campaign.render import exports
from sunder.harness.campaign.render.page.anchors import file_of
from sunder.harness.campaign.render.page.bugs import link_entry
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.wording import join_items
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.results.report.markup import Markup, el, join


class _Bug(msgspec.Struct):
    id: str
    seen: bool


class _Campaign(msgspec.Struct):
    """The fields of the other campaign's summary that the comparison needs."""

    number: int
    started: Annotated[datetime, msgspec.Meta(tz=True)]
    verdict: str
    bugs: list[_Bug]


def compare(s: Summary, bug: str) -> Markup:
    """Links to the other campaign, and says which failures only this one has."""
    name = s.folder.name.removesuffix(name_planted("", bug))
    if (other := _read_campaign(s, name)) is None:
        return join("No campaign has results. Run the same command without ", el("code", "--plant"), ".")
    had = {re.split("[+@]", each.id)[0] for each in other.bugs if each.seen}  # an id begins with its symptom
    failures = [each for each in s.red if each.is_failure]
    groups = {
        "Only with the planted bug": [each for each in failures if each.failure.symptom not in had],
        "Also without it": [each for each in failures if each.failure.symptom in had],
    }
    named = (
        join(" ", el("b", f"{words}: "), Markup(join_items([*map(link_entry, entries)], NAMED_MAX)), ".")
        for words, entries in groups.items()
        if entries
    )
    return join(_describe(name, other), *named)


def list_planted(s: Summary) -> Markup:
    """Links to the campaigns with a planted bug that have run since the previous campaign without one."""
    names = (name_planted(s.folder.name, bug) for bug in PLANTED_BUGS)
    others = ((name, other) for name in names if (other := _read_campaign(s, name)))
    recent = [
        _describe(name, other)
        for name, other in sorted(others, key=lambda each: each[1].started, reverse=True)
        if other.started <= s.started.at and (s.previous is None or other.started >= s.previous.started.at)
    ]
    listed = (join(each, " ") for each in recent[:NAMED_MAX])
    return join(*listed, "Planted bugs do not count here.") if recent else Markup()


def _read_campaign(s: Summary, name: str) -> _Campaign | None:
    try:
        return msgspec.json.decode((s.folder.parent / name / exports.JSON).read_bytes(), type=_Campaign)
    except OSError, msgspec.DecodeError:
        return None


def _describe(name: str, other: _Campaign) -> Markup:
    link = el("a", f"Campaign {other.number} of {name}", href=f"../{quote(name)}/{file_of(other.number)}")
    return join(link, f" was {other.verdict.replace('-', ' ')}.")
