"""The life of a key as data, which `sunder explain` prints and the report draws."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Literal

import msgspec

from sunder.harness.results.wording import clock, cut

TEXT_MAX, LINES_MAX, FAULTS_MAX = 130, 16, 3

Copy = Literal["record", "hint", "unknown"]
"""How a node has a write, or one that has replaced it."""


class Box(msgspec.Struct, frozen=True, kw_only=True):
    """A version of the key, or a reply that shows versions."""

    title: str
    dot: str = ""
    clock: str = ""
    """Its own entry, and the vector clock of the first record with it, as in `a:2` and `{a:2 b:1}`. Empty if unknown."""
    note: str = ""
    tone: Literal["", "wrong", "sibling", "reply"] = ""
    parents: tuple[int, ...] = ()
    """The places of the earlier boxes that it has replaced, or that a reply shows."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to the key, or a fault in the background."""

    at_ns: int
    node: str = ""
    sender: str = ""
    """The node whose message has caused it."""
    text: str
    mark: str = ""
    """What is wrong about it, as in `loses 886`."""
    kind: Literal["change", "hint", "step", "witness", "fault"] = "step"
    fault_line: int | None = None
    """For a fault, its line in the history."""
    is_decisive: bool = False
    holds: tuple[int | str, ...] | None = None
    """After a change, the values in the node's record. The followed one comes first."""
    before: dict[str, Copy] = {}
    after: dict[str, Copy] = {}
    """The nodes that have the followed write, just before and just after."""
    disturbed: tuple[str, ...] = ()
    """The nodes that suffer a fault just after."""


class Life(msgspec.Struct, frozen=True, kw_only=True):
    key: str
    followed: str = ""
    """Names the write that the lanes follow, as in `put 78`."""
    versions: int
    """How many writes the key has in all."""
    boxes: list[Box]
    nodes: list[str] = []
    primaries: list[str] = []
    rows: list[Row] = []
    unknown: str = ""
    """Says what the lanes cannot show."""

    @property
    def title(self) -> str:
        return f"The life of {self.key}"

    def select_faults(self, needed: Container[int] | None) -> Life:
        """Keeps the rows of the last few faults. After experiments, `needed` has the lines of those that may matter."""
        known = dict.fromkeys(each.fault_line for each in self.rows[::-1] if each.fault_line is not None)
        lines = [each for each in known if needed is None or each in needed][:FAULTS_MAX]
        rows = [each for each in self.rows if each.fault_line is None or each.fault_line in lines]
        return msgspec.structs.replace(self, rows=rows)


def write_life(life: Life, lines_max: int = LINES_MAX) -> Iterator[str]:
    """Yields a line for the versions, and lines for those rows that are nearest to the decisive one."""
    versions = [_write_box(each, life) for each in life.boxes if each.tone != "reply"]
    yield cut(f"versions: {'; '.join(versions)}", 3 * TEXT_MAX)
    rows = life.rows
    center = next((at for at, each in enumerate(rows) if each.is_decisive), len(rows))
    ranked = sorted(
        range(len(rows)),
        key=lambda at: (at != center, not (rows[at].mark or rows[at].kind == "witness"), abs(at - center)),
    )
    for row in (rows[at] for at in sorted(ranked[: max(1, lines_max - 1)])):
        text = cut(f"{row.node} {row.text}".strip(), TEXT_MAX)
        mark = f"  <- {row.mark}" if row.mark else ""
        yield f"{'>' if row.is_decisive else ' '}{clock(row.at_ns):>12}  {text}{mark}"


def _write_box(box: Box, life: Life) -> str:
    replaced = ", ".join(life.boxes[at].title.removeprefix("put ") for at in box.parents)
    parts = (
        box.title,
        box.dot and f"= {box.dot}",
        box.clock and f"in {box.clock}",
        replaced and f"replaces {replaced}",
        box.tone == "wrong" and f"({box.note})",
    )
    return " ".join(each for each in parts if each)
