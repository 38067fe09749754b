"""Writes tables in Markdown."""

from collections.abc import Iterable, Sequence


def table(headers: Sequence[str], rows: Iterable[Sequence[str | int]]) -> str:
    """Returns a Markdown table. Columns of numbers are aligned to the right.

    >>> print(table(("bug", "cells"), [("no-dots", 1_200)]))
    | bug | cells |
    |---|--:|
    | no-dots | 1,200 |
    """
    written = list(rows)
    first = written[0] if written else headers
    lines = [
        f"| {' | '.join(headers)} |",
        f"|{'|'.join('--:' if isinstance(c, int) else '---' for c in first)}|",
    ]
    for row in written:
        cells = (f"{cell:,}" if isinstance(cell, int) else _escaped(cell) for cell in row)
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def _escaped(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")
