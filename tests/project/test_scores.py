"""Tests the script that measures which planted bugs are found."""

import shutil
from pathlib import Path

import pytest
import scores
from scores import Score, headline

from sunder.harness.planted_bugs.apply import top
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

FOUND = Score(bug="no-dots", runs=3, seen_by=("siblings",))
MISSED = Score(bug="hint-pop-first", runs=50)


def test_the_score_has_a_summary_sentence() -> None:
    assert headline([FOUND, MISSED]).startswith("1 of 2 planted bugs found, after 3 runs each (median).")
    assert headline([FOUND, FOUND]).startswith("2 of 2 planted bugs found, after 3 runs each (median).")
    assert headline([MISSED]) == "0 of 1 planted bugs found."


def test_the_score_counts_the_bugs_that_only_the_stores_own_reports_show() -> None:
    inside = Score(bug="ack-before-fsync", runs=1, seen_by=("invariants",))
    both = Score(bug="hint-pop-first", runs=1, seen_by=("durability", "invariants"))
    said = headline([FOUND, inside, both, MISSED])
    assert "chosen for it. 1 of them was found only by the checker `invariants`" in said


def test_the_table_marks_missed_bugs() -> None:
    table = scores.table([FOUND, MISSED]).splitlines()
    assert table[2] == "| `no-dots` | 3 runs | siblings |"
    assert table[3].startswith("| `hint-pop-first` | not in 50 |  |")


def test_the_scores_replace_those_in_the_docs(tmp_path: Path) -> None:
    (tmp_path / "docs" / "reference").mkdir(parents=True)
    page = Path(shutil.copy(top() / "docs/reference/planted-bugs.md", tmp_path / "docs/reference"))
    scores.write([MISSED], tmp_path)
    assert "0 of 1 planted bugs found.\n" in page.read_text()
    assert "| `hint-pop-first` | not in 50 |" in page.read_text()


@pytest.mark.slow
def test_a_planted_bug_is_found_by_the_right_checker() -> None:
    found = scores.score(PLANTED_BUGS["hint-pop-first"], seeds=2)
    assert {"durability"} <= set(found.seen_by)
