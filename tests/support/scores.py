"""Measures which planted bugs the tests find, and updates the scores in docs/reference/planted-bugs.md: `python tests/support/scores.py`.

This takes some minutes. For each bug, runs the settings that should expose it until the right checker reports it.
"""

import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import median

import markdown_table as markdown
import msgspec
from other_process import run_each

from sunder.checkers.verdict import Valid
from sunder.harness.common.own_code import TOP
from sunder.harness.common.own_processes import count_cores
from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs.apply import PlantedBug
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.history import plural

SEEDS_MAX = 50


class Score(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one planted bug. If it was not found, `seen_by` is empty."""

    bug: str
    runs: int
    """The number of runs until the bug was found, or of all runs."""
    seen_by: tuple[str, ...] = ()
    """The checkers that reported the bug."""


def score(bug: PlantedBug, seeds: int = SEEDS_MAX) -> Score:
    """Tests one seed after another until the right checker reports the bug."""
    asked = {"planted_bug": bug.name, "preset": bug.preset}
    settings = [resolve({**asked, "seed": seed}) for seed in range(1, seeds + 1)]
    with closing(run_each(settings)) as results:
        for runs, result in enumerate(results, 1):
            seen_by = tuple(dict.fromkeys(f.split("/")[0] for f in result.fingerprints))
            if result.verdict is Valid.INVALID and set(seen_by) & set(bug.seen_by):
                return Score(bug=bug.name, runs=runs, seen_by=seen_by)
    return Score(bug=bug.name, runs=seeds)


def headline(scores: Sequence[Score]) -> str:
    """Returns the result, and says what it does not show."""
    found = [s.runs for s in scores if s.seen_by]
    message = f"{len(found)} of {len(scores)} planted bugs found"
    if not found:
        return f"{message}."
    runs = median(found)
    from_inside = sum(s.seen_by == ("invariants",) for s in scores)
    return (
        f"{message}, after {runs:g} run{'' if runs == 1 else 's'} each (median). "
        "Each bug ran with a workload and faults that were chosen for it. "
        f"{from_inside} of them {'was' if from_inside == 1 else 'were'} found only by the checker `invariants`, "
        "which looks inside the built-in store and cannot judge your database."
    )


def table(scores: Sequence[Score]) -> str:
    """Returns the scores as a Markdown table."""
    return markdown.table(
        ("planted bug", "found after", "found by"),
        [
            (
                f"`{s.bug}`",
                plural.count(s.runs, "run") if s.seen_by else f"not in {s.runs}",
                ", ".join(s.seen_by),
            )
            for s in scores
        ],
    )


def write(scores: Sequence[Score], folder: Path) -> None:
    """Updates docs/reference/planted-bugs.md in `folder`."""
    page = folder / "docs/reference/planted-bugs.md"
    content = rf"\g<1>{headline(scores)}\n\n{table(scores)}\n\g<2>"
    page.write_text(
        re.sub(r"(?s)(<!-- score -->\n).*?(<!-- end -->)", content, page.read_text("utf-8")), "utf-8"
    )


if __name__ == "__main__":
    with ThreadPoolExecutor(count_cores()) as threads:
        write([*threads.map(score, PLANTED_BUGS.values())], TOP)
