"""Every scene runs in the simulator. Real nodes are expensive, so the marker `also_in` chooses their scenes."""

import pytest
from worlds import WORLDS


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [test for test in items if "stage" not in getattr(test, "fixturenames", ()) or is_chosen(test)]


def is_chosen(scene: pytest.Item) -> bool:
    worlds = {world for mark in scene.iter_markers("also_in") for world in mark.args}
    assert worlds <= {*WORLDS}, scene.nodeid
    return scene.callspec.params["stage"] in {"sim", *worlds}
