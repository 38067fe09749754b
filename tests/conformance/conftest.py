"""Hosts inject faults with the same code as containers, through another shell. So they repeat only the proof of each fault."""

import pytest
from worlds import proven_by


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [test for test in items if proven_by(test) or not is_scene_over_ssh(test)]


def is_scene_over_ssh(test: pytest.Item) -> bool:
    return "stage" in getattr(test, "fixturenames", ()) and test.get_closest_marker("ssh") is not None
