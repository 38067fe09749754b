"""Tests the script that measures which planted bugs are found."""

import shutil
from pathlib import Path

import scores
from scores import Score, headline

from sunder.harness.planted_bugs.apply import top

FOUND = Score(bug="no-dots", runs=3, seen_by=("siblings",))
MISSED = Score(bug="hint-pop-first", runs=50)


def test_the_score_counts_the_bugs_that_only_the_stores_own_reports_show() -> None:
    inside = Score(bug="ack-before-fsync", runs=1, seen_by=("invariants",))
    both = Score(bug="hint-pop-first", runs=1, seen_by=("durability", "invariants"))
    said = headline([FOUND, inside, both, MISSED])
    assert "chosen for it. 1 of them was found only by the checker `invariants`" in said


def test_the_scores_replace_those_in_the_docs(tmp_path: Path) -> None:
    (tmp_path / "docs" / "reference").mkdir(parents=True)
    page = Path(shutil.copy(top() / "docs/reference/planted-bugs.md", tmp_path / "docs/reference"))
    scores.write([MISSED], tmp_path)
    assert "0 of 1 planted bugs found.\n" in page.read_text()
    assert "| `hint-pop-first` | not in 50 |" in page.read_text()
