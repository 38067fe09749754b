"""Builds pages with lists, for example of all jobs. Readers can search, sort and compare the rows in the browser."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from sunder.harness.results.report.markup import Content, el
from sunder.harness.results.report.parts import document

STYLES = ("base.css", "lists.css")
SCRIPTS = ("copy.js", "common.js", "lists.js")

INDEX = "index.html"
"""The page that web servers show for a folder."""


class List(msgspec.Struct, frozen=True, kw_only=True):
    """A list that readers can search. Each row maps the names of fields to values.

    `columns` has the titles of the fields that the list shows. The other fields appear when a reader opens a row. The
    fields `id` and `href` are the row's identity and its link.
    """

    title: str
    lead: str = ""
    folded: bool = False
    """Whether the list is hidden until the reader opens it."""
    columns: dict[str, str]
    rows: Sequence[Mapping[str, Any]]


def page(
    title: str,
    *content: Content,
    lists: Mapping[str, List],
    verdict: str = "valid",
    reload_seconds: int | None = None,
) -> str:
    """Returns an HTML document with this content, followed by the lists.

    Browsers reload the page every `reload_seconds` seconds, unless the reader is using it.
    """
    no_script = el("noscript", el("p", "These lists need JavaScript.", class_="note"))
    places = (
        el(
            "details",
            el("summary", el("h2", each.title)),
            el("p", each.lead, class_="soft") if each.lead else None,
            el("div", data_list=name),
            id=name,
            open=not each.folded,
        )
        for name, each in lists.items()
    )
    body = el("main", *content, no_script, *places, class_=f"tone-{verdict}")
    data = {"lists": lists, "reload_seconds": reload_seconds}
    return document(verdict, title, body, data, styles=STYLES, scripts=SCRIPTS)
