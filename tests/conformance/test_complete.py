"""Every fault has a test that shows its effect."""

import pytest
from table import TESTED, scenes, tags
from worlds import WORLDS


@pytest.mark.parametrize("world", ["sim", "lockstep"])
def test_every_fault_has_a_scene(world: str) -> None:
    assert {tag for scene in scenes() if world in scene.worlds for tag in scene.proves} == set(tags())


def test_every_world_can_play_scenes() -> None:
    assert list(WORLDS) == list(TESTED)
