"""HTML parts that the report and the web pages share: verdict icons, tables, and commands with a copy button."""

import base64
import hashlib
import zlib
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from importlib.resources import files
from typing import Any, cast
from urllib.parse import quote

import msgspec

from sunder.harness.common import masking
from sunder.harness.results.report.markup import LAYOUT, Content, Markup, el, join
from sunder.history.limits import printable

_SHAPES = {
    "valid": "M3.2 8.4 L6.6 11.8 L12.8 4.6",
    "invalid": "M4 4 L12 12 M12 4 L4 12",
    "unknown": "M5.3 6 A2.7 2.7 0 1 1 8 8.8 V9.9 M8 12.3 V12.4",
    "harness-error": "M8 3.4 V9.2 M8 12.2 V12.3",
    "measured": "M3 11.5 H13 M5 11.5 V7.5 M8 11.5 V4.5 M11 11.5 V9",
}
_COLOURS = {"valid": "#1a7f4b", "invalid": "#b3261e", "unknown": "#b07d00", "harness-error": "#6d3fb3"}


@cache
def asset(name: str) -> str:
    """Returns the text of a style sheet, a script or a drawing."""
    return (files("sunder.harness.results.report") / "assets" / name).read_text("utf-8")


def icon(verdict: str) -> Markup:
    """Returns a verdict's icon. Each icon has its own shape, for readers who cannot tell the colours apart."""
    path = el(
        "path",
        d=_SHAPES[verdict],
        fill="none",
        stroke="currentColor",
        stroke_width=2.2,
        stroke_linecap="round",
    )
    return el("svg", path, class_="icon", viewBox="0 0 16 16", aria_hidden="true")


def favicon(verdict: str) -> str:
    """Returns the verdict's icon for the browser tab."""
    return (
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16">'
        f'<circle cx="8" cy="8" r="8" fill="{_COLOURS[verdict]}"/>'
        f'<path d="{_SHAPES[verdict]}" fill="none" stroke="#fff" stroke-width="2" stroke-linecap="round"/></svg>'
    )


def format_message(words: str, tag: str = "code") -> Markup:
    """Converts a text to HTML. Parts between backticks are shown as code, or with another `tag`.

    >>> format_message("`put 1` is lost")
    '<code>put 1</code> is lost'
    """
    parts = words.split("`")
    if len(parts) % 2 == 0:
        return join(words)
    return join(*(el(tag, part) if i % 2 else part for i, part in enumerate(parts)))


def table(
    rows: Iterable[Mapping[str, Content]], *, most: int | None = None, row_heads: bool = False
) -> Markup:
    """Returns a table that scrolls sideways if it is too wide. Returns empty markup if there are no rows.

    Each row maps the titles of the columns to their cells. With `row_heads`, the first cell of each row is a heading. All
    rows after the first `most` are hidden until the reader opens them.
    """
    listed = list(rows)
    if not listed:
        return Markup()

    def line(row: Mapping[str, Content]) -> Markup:
        (_, first), *others = row.items()
        if not row_heads:
            return el("tr", *(el("td", cell) for cell in row.values()))
        # On a phone, each cell is a line of its own, which needs its title.
        cells = (el("td", cell, data_title=title) for title, cell in others)
        return el("tr", el("th", first, scope="row"), *cells)

    def part(rows: Sequence[Mapping[str, Content]]) -> Markup:
        kind = "records" if row_heads else None
        heads = el("tr", *(el("th", title, scope="col") for title in listed[0]))
        content = el("table", el("thead", heads), el("tbody", *map(line, rows)), class_=kind)
        return el("div", content, class_="scroll", tabindex=0, role="region", aria_label="Table")

    rest = listed[most:] if most is not None else []
    return join(part(listed[:most]), more(len(rest), part(rest)))


def folded(title: str, *content: Content) -> Markup:
    """Returns content that is hidden until the reader opens it."""
    return el("details", el("summary", title), *content, class_="more")


def more(number: int, *rest: Content) -> Markup:
    """Returns the last `number` entries of a long list, which are hidden until the reader opens them."""
    return folded(f"{number:,} more", *rest) if number else Markup()


def folded_list(items: Sequence[Markup], most: int, kind: str | None = None) -> Markup:
    """Returns a list of `li` elements. All after the first `most` are hidden until the reader opens them."""
    rest = items[most:]
    return join(el("ul", *items[:most], class_=kind), more(len(rest), el("ul", *rest, class_=kind)))


def titled_section(title: str, lead: str, *content: Content) -> Markup:
    """Returns a section of the report. Its id is the first word of the title. `lead` introduces the content."""
    introduction = el("p", lead, class_="lead") if lead else None
    return el("section", el("h2", title), introduction, *content, id=title.partition(" ")[0].lower())


def folded_section(title: str, lead: str, *content: Content, is_open: bool = False) -> Markup:
    """Returns a section like `titled_section`, which shows only its title until the reader opens it."""
    introduction = el("p", lead, class_="lead") if lead else None
    part = el("details", el("summary", el("h2", title)), introduction, *content, class_="part", open=is_open)
    return el("section", part, id=title.partition(" ")[0].lower())


def heading(title: str, hint: str) -> Markup:
    """Returns a heading, followed by a short explanation."""
    return el("h4", f"{title} ", el("span", hint, class_="hint"))


def labelled(rows: Iterable[tuple[str, Content]]) -> Markup:
    """Returns lines that each have a label. Those without content are left out."""
    shown = [join(el("dt", label), el("dd", content)) for label, content in rows if content]
    return el("dl", *shown, class_="labelled") if shown else Markup()


def format_facts(facts: Iterable[tuple[str, str]]) -> Markup:
    return labelled((label, format_message(text)) for label, text in facts if text)


def picture(
    width: float, height: float, title: str, *content: Content, kind: str, has_links: bool = False
) -> Markup:
    """Returns a diagram. `title` describes it in words. Screen readers do not look for links in a mere image."""
    return el(
        "svg",
        el("title", title),
        *content,
        class_=f"picture {kind}",
        viewBox=f"0 0 {width:.0f} {height:.0f}",
        width=f"{width:.0f}",
        height=f"{height:.0f}",
        role="group" if has_links else "img",
    )


def chart_card(title: str, legend: str, drawing: Markup) -> Markup:
    """Returns a chart in a frame. Several of them stand side by side in an element of the class `charts`."""
    return el("figure", heading(title, legend), el("div", drawing, class_="scroll"), class_="chart")


def top_bar(verdict: str, title: str, sections: Iterable[str]) -> Markup:
    """Returns the bar at the top of a page. The id of each section is its name in lower case."""
    brand = el("a", icon(verdict), "sunder", class_=f"brand tone-{verdict}", href="#verdict")
    links = el("nav", *(el("a", name, href=f"#{name.lower()}") for name in sections), aria_label="Sections")
    return el("header", brand, el("span", title, class_="run"), links, class_="bar-top")


def verdict_section(verdict: str, word: str, about: Iterable[str], *content: Content) -> Markup:
    """Returns the first section of a page. It begins with the verdict as a `word`, and what the verdict is `about`."""
    by = (el("span", each, class_="by") for each in about if each)
    first = el("div", icon(verdict), word, *by, class_="word")
    return el("section", first, *content, id="verdict", class_=f"verdict tone-{verdict}")


def command_box(command: str, purpose: str = "") -> Markup:
    """Returns a command with a button that copies it. The button is hidden if scripts are disabled."""
    label = f"Copy the command: {purpose}" if purpose else "Copy the command"
    button = el("button", "Copy", type="button", class_="copy", aria_label=label, hidden=True)
    return el("div", el("code", command), button, class_="command")


def document(
    verdict: str,
    title: str,
    body: Markup,
    data: Mapping[str, Any],
    *,
    styles: Iterable[str],
    scripts: Iterable[str],
) -> str:
    """Returns an HTML document. Browsers run only the document's own script, and no code from a history.

    The script reads `data` as compressed JSON. `verdict` selects the icon of the browser tab.
    """
    style = "".join(map(asset, styles))
    script = '"use strict";\n(() => {\n' + "\n".join(map(asset, scripts)) + "\n})();\n"
    policy = (
        f"default-src 'none'; img-src data:; style-src 'sha256-{_hash(style)}'; "
        f"script-src 'sha256-{_hash(script)}'; base-uri 'none'; form-action 'none'"
    )
    head = join(
        el("meta", charset="utf-8"),
        el("meta", http_equiv="Content-Security-Policy", content=policy),
        el("meta", name="viewport", content="width=device-width, initial-scale=1"),
        el("meta", name="referrer", content="no-referrer"),
        el("title", title),
        el("link", rel="icon", href=f"data:image/svg+xml,{quote(favicon(verdict))}"),
        el("style", Markup(style)),
    )
    packed = zlib.compress(masking.mask(msgspec.json.encode(all_printable(msgspec.to_builtins(data)))))
    parts = (
        el("script", base64.b64encode(packed).decode(), type="application/octet-stream", id="data"),
        el("script", Markup(script)),
    )
    return "<!doctype html>\n" + el("html", el("head", head), el("body", body, *parts), lang="en")


def _hash(content: str) -> str:
    return base64.b64encode(hashlib.sha256(content.encode()).digest()).decode()


def all_printable(value: Any) -> Any:
    """Escapes all strings in a value, because they may come from a history."""
    match value:
        case str():
            return printable(value, LAYOUT)
        # Skip columns of integers, which may be long.
        case list() if set(map(type, cast("list[Any]", value))) == {int}:
            return cast("list[int]", value)
        case list() if set(map(type, cast("list[Any]", value))) == {str}:
            return [printable(each, LAYOUT) for each in cast("list[str]", value)]
        case list() | tuple():
            return [all_printable(item) for item in cast("list[Any]", value)]
        case dict():
            named = cast("dict[Any, Any]", value)
            return {all_printable(name): all_printable(item) for name, item in named.items()}
        case _:
            return value
