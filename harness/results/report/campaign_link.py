"""The link from a report back to the page of its campaign.

A job may write its report on another machine, and a shrunk run is moved after it has ended. So each report has an empty
place for the link, and the campaign fills it in the finished HTML. All text in a report is escaped, so only that place matches.
"""

import re
from contextlib import suppress
from pathlib import Path

from sunder.harness.results.report.markup import Markup, el

PLACE = el("p", id="campaign")

_PLACE = re.compile(r'<p id="campaign">(.*?)</p>')


def make_link(words: str, page: str, run: str) -> Markup:
    """`page` and `run` are relative to the campaign's folder. copy.js hides the link of a report that has left `run`."""
    return el("a", f"← {words}", href="../" * len(Path(run).parts) + page, data_run=run)


def insert_link(report: str, link: Markup) -> str:
    return _PLACE.sub(lambda _: el("p", link, id="campaign"), report, count=1)


def read_link(file: Path) -> Markup:
    """Returns the link of an existing report, so that a new version of it keeps the link."""
    with suppress(OSError, UnicodeDecodeError):
        found = _PLACE.search(file.read_bytes().decode())
        if found and re.fullmatch(r'<a href="(\.\./)+[\w.-]+" data-run="[^"<>]*">[^<>]*</a>', found[1]):
            return Markup(found[1])
    return Markup()
