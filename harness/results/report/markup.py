"""Builds HTML. Text is escaped, so values from a history cannot inject markup."""

import html
import re

# Matches control characters, lone surrogates (which cannot be encoded), and marks that reverse the direction of text.
_HOSTILE = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
)


class Markup(str):
    """A string that contains HTML. It is not escaped again."""

    __slots__ = ()


Content = str | int | float | Markup | None
"""The possible content of an HTML element. None means no content."""


def printable(text: str) -> str:
    r"""Escapes characters that could disturb a page or a terminal.

    >>> printable("a\x1b[31m")
    'a\\x1b[31m'
    """
    if text.isprintable():
        return text
    return _HOSTILE.sub(lambda m: m.group().encode("unicode_escape").decode(), text)


def text(content: Content) -> Markup:
    """Converts content to HTML. Escapes it, unless it is already Markup."""
    if content is None:
        return Markup()
    return content if isinstance(content, Markup) else Markup(html.escape(printable(str(content))))


def el(tag: str, *contents: Content, **attributes: str | int | float | bool | None) -> Markup:
    """Creates an HTML element. The arguments `class_` and `data_x` become the attributes `class` and `data-x`.

    Attributes that are None or False are left out. Floats are rounded.

    >>> el("p", "1 < 2", class_="x", hidden=True), el("line", x1=1 / 3)
    ('<p class="x" hidden>1 &lt; 2</p>', '<line x1="0.3"></line>')
    """
    opening = tag
    for name, value in attributes.items():
        if value is None or value is False:
            continue
        opening += f" {name.rstrip('_').replace('_', '-')}"
        if value is not True:
            opening += f'="{text(round(value, 1) if isinstance(value, float) else value)}"'
    if tag in _VOID:
        return Markup(f"<{opening}>")
    return Markup(f"<{opening}>{join(*contents)}</{tag}>")


def join(*contents: Content) -> Markup:
    return Markup("".join(text(c) for c in contents))


_VOID = frozenset({"br", "hr", "link", "meta"})
