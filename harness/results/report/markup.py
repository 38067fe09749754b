"""Builds HTML. Text is escaped, so values from a history cannot inject markup."""

import html

from sunder.history.limits import printable

LAYOUT = "\t\n\N{NO-BREAK SPACE}"
"""The white space that a page keeps."""


class Markup(str):
    """A string that contains HTML. It is not escaped again."""

    __slots__ = ()


Content = str | int | float | Markup | None
"""The possible content of an HTML element. None means no content."""


def text(content: Content) -> Markup:
    """Converts content to HTML. Escapes it, unless it is already Markup."""
    if content is None:
        return Markup()
    return content if isinstance(content, Markup) else Markup(html.escape(printable(str(content), LAYOUT)))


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
