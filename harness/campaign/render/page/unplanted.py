"""Compares a campaign that has a planted bug with the last one without it, which has a folder of its own."""

import re
from urllib.parse import quote

import msgspec

from sunder.harness.campaign.config import name_planted
from sunder.harness.campaign.goals import NAMED_MAX
from sunder.harness.campaign.render import exports
from sunder.harness.campaign.render.page.bugs import link_entry
from sunder.harness.campaign.render.page.links import file_of
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.wording import join_items
from sunder.harness.results.report.markup import Markup, el, join


class _Bug(msgspec.Struct):
    id: str
    seen: bool


class _Campaign(msgspec.Struct):
    """The fields of the other campaign's summary that the comparison needs."""

    number: int
    verdict: str
    bugs: list[_Bug]


def compare(s: Summary, bug: str) -> Markup:
    """Links to the other campaign, and says which failures only this one has."""
    name = s.folder.name.removesuffix(name_planted("", bug))
    try:
        other = msgspec.json.decode((s.folder.parent / name / exports.JSON).read_bytes(), type=_Campaign)
    except OSError, msgspec.DecodeError:
        return join("No campaign has results. Run the same command without ", el("code", "--plant"), ".")
    link = el("a", f"Campaign {other.number} of {name}", href=f"../{quote(name)}/{file_of(other.number)}")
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
    return join(link, f" was {other.verdict.replace('-', ' ')}.", *named)
