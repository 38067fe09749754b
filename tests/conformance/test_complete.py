"""Every fault has a test that shows its effect, and docs/reference/conformance.md lists them."""

from __future__ import annotations

from table import PAGE, TESTED, page, scenes, tags
from worlds import WORLDS


def test_every_fault_has_a_test() -> None:
    proven = {tag for scene in scenes() for tag in scene.proves}
    assert [tag for tag in tags() if tag not in proven] == []


def test_tests_name_only_existing_faults() -> None:
    assert list(WORLDS) == list(TESTED)
    assert {tag for scene in scenes() for tag in scene.proves} <= set(tags())


def test_the_page_is_up_to_date() -> None:
    assert PAGE.read_text("utf-8") == page(), "run `python tests/conformance/table.py`"
