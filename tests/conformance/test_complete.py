"""Every fault has a test that shows its effect."""

from __future__ import annotations

from table import TESTED, scenes, tags
from worlds import WORLDS


def test_every_fault_has_a_test() -> None:
    proven = {tag for scene in scenes() for tag in scene.proves}
    assert [tag for tag in tags() if tag not in proven] == []


def test_tests_name_only_existing_faults() -> None:
    assert list(WORLDS) == list(TESTED)
    assert {tag for scene in scenes() for tag in scene.proves} <= set(tags())
