"""Builds long lists, for example of all jobs. Readers can search, sort and compare the rows in the browser."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from sunder.harness.results.report.markup import Markup, el

INDEX = "index.html"
"""The page that web servers show for a folder."""


class List(msgspec.Struct, frozen=True, kw_only=True):
    """A list that readers can search. Each row maps the names of fields to values.

    `columns` has the titles of the fields that the list shows. The other fields appear when a reader opens a row. The
    fields `id` and `href` are the row's identity and its link.
    """

    title: str
    lead: str
    columns: dict[str, str]
    rows: Sequence[Mapping[str, Any]]


def place(name: str, listed: List) -> Markup:
    """Returns the place in which lists.js draws the list that the page's data has under this name in `lists`."""
    return el(
        "details",
        el("summary", el("h3", listed.title)),
        el("p", listed.lead, class_="soft"),
        el("noscript", el("p", "This list needs JavaScript.", class_="notice")),
        el("div", data_list=name),
        id=name,
        class_="fold",
    )
