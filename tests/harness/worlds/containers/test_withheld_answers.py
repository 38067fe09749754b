"""An engine that never gives one of its answers must not keep a run from ending."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from containers import node_image
from docker_nodes import docker_engine
from foreign_image import build

pytestmark = [pytest.mark.nightly, pytest.mark.docker]

AT_ONCE = 6

STEP = 19
"""Withholds only some answers, because there are more than a hundred. With 1, the test takes ten minutes."""


def play(kind: str, withheld: int) -> int:
    """Runs a scene without this answer. Returns the number of answers."""
    script = Path(__file__).with_name("withheld_answer.py")
    # The scene's own limits are much shorter. This one only stops a test that hangs.
    done = subprocess.run(
        [sys.executable, str(script), kind, str(withheld)],
        check=False,
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert done.returncode == 0, f"answer {withheld}: {done.stderr}"
    return int(done.stdout.splitlines()[-1])


@pytest.mark.parametrize("kind", ["new", "running"])
def test_a_run_ends_whichever_answer_the_engine_withholds(kind: str) -> None:
    node_image()
    with docker_engine() as client:
        build(client)
    answers = play(kind, -1)
    with ThreadPoolExecutor(AT_ONCE) as pool:
        assert all(pool.map(partial(play, kind), range(0, answers, STEP)))
