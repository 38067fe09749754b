"""The life of a key as data, which `sunder explain` prints and the report draws."""

from collections.abc import Container, Iterator
from typing import Literal

import msgspec

from sunder.harness.common.wording import clock, cut

TEXT_MAX, LINES_MAX, FAULTS_MAX = 130, 16, 4

Copy = Literal["record", "hint", "unknown"]
"""The form in which a node holds the followed write, or a later write that has replaced it."""


class Box(msgspec.Struct, frozen=True, kw_only=True):
    """A version of the key, or a reply that shows versions."""

    title: str
    dot: str = ""
    clock: str = ""
    """The version's dot, as in `a:2`, and the vector clock of the first record with it, as in `{a:2 b:1}`. Empty if unknown."""
    note: str = ""
    tone: Literal["", "wrong", "sibling", "reply"] = ""
    parents: tuple[int, ...] = ()
    """The indexes of the earlier boxes that this version has replaced, or that this reply shows."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to the key, or a fault in the background."""

    at_ns: int
    node: str = ""
    sender: str = ""
    """The node whose message caused this change."""
    text: str
    mark: str = ""
    """A short note on what is wrong in this row, as in `loses 886`."""
    kind: Literal["change", "hint", "step", "witness", "fault", "wait"] = "step"
    fault_line: int | None = None
    """For a fault, its line in the history."""
    is_decisive: bool = False
    holds: tuple[int | str, ...] | None = None
    """For a change, the values in the node's record afterwards. The value of the followed write comes first."""
    before: dict[str, Copy] = {}
    after: dict[str, Copy] = {}
    """The nodes that have the followed write, just before and just after."""
    disturbed: tuple[str, ...] = ()
    """The nodes on which a fault is active just after this row."""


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
    fault_lines: list[int] = []
    """The history lines of the faults in the rows, the most relevant first."""

    @property
    def title(self) -> str:
        return f"The life of {self.key}"

    @property
    def has_successors(self) -> bool:
        """Whether the boxes say more than the witness."""
        return any(each.parents for each in self.boxes if each.tone != "reply")

    def select_faults(self, needed: Container[int] | None) -> Life:
        """Drops the rows of all but the FAULTS_MAX most relevant faults.

        If experiments have run, `needed` has the history lines of the faults that may matter, and only those are kept.
        """
        lines = [each for each in self.fault_lines if needed is None or each in needed][:FAULTS_MAX]
        rows = [each for each in self.rows if each.fault_line is None or each.fault_line in lines]
        return msgspec.structs.replace(self, rows=rows, fault_lines=lines)


def write_life(life: Life, lines_max: int = LINES_MAX) -> Iterator[str]:
    """Yields a line for the versions, and lines for those rows that are nearest to the decisive one."""
    versions = [_write_box(each, life) for each in life.boxes if each.tone != "reply"]
    yield cut(f"versions: {'; '.join(versions)}", 3 * TEXT_MAX)
    rows = life.rows
    center = next((at for at, each in enumerate(rows) if each.is_decisive), len(rows))

    def rank(at: int) -> tuple[bool, bool, int]:
        row = rows[at]
        is_needed = row.mark or row.kind == "witness" or row.fault_line in life.fault_lines[:1]
        return at != center, not is_needed, abs(at - center)

    for row in (rows[at] for at in sorted(sorted(range(len(rows)), key=rank)[: max(1, lines_max - 1)])):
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
