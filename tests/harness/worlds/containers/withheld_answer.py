"""Runs a short scene while the Docker engine withholds one answer. Prints how many answers there were.

    python withheld_answer.py new|running NUMBER

With `running`, the node is a container that sunder has not started.
"""

import os
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))
sys.path.insert(0, str(Path(__file__).parents[3] / "support"))

from building import build_world
from docker_nodes import docker_engine
from foreign_image import IMAGE, Tiny
from silent_engine import silent_engine

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.worlds.containers import engine
from sunder.harness.worlds.containers.engine import labels, new_run
from sunder.harness.worlds.containers.reap import remove
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Kill, Restart

LIMIT_S = 10.0
"""Stands for all time limits of the engine, so that the tests end sooner."""


def shorten(function: Callable[..., Any]) -> Callable[..., Any]:
    def shortened(limit_s: float | None, *arguments: Any) -> Any:
        return function(limit_s and min(limit_s, LIMIT_S), *arguments)

    return shortened


def scene(chosen: dict[str, object]) -> None:
    world = build_world(resolve(chosen))
    assert isinstance(world, NodesWorld)

    async def main() -> None:
        await world.start()
        await world.cluster_state()
        await world.inject(Kill(world.nodes))
        await world.inject(Restart(world.nodes))

    world.run(main())


def main(kind: str, withheld: int) -> None:
    limits.call_with_limit, limits.in_thread = shorten(limits.call_with_limit), shorten(limits.in_thread)
    DATABASES["tiny"] = Tiny
    chosen: dict[str, object] = {"system": "tiny", "nodes": 1, "nemesis": "kill", "seed": 1}
    run = new_run()
    with tempfile.TemporaryDirectory() as folder, docker_engine() as client:
        made: Any = None
        if kind == "running":
            made = client.containers.run(IMAGE, name=f"tiny-{run}", labels=labels(run), detach=True)
            chosen["containers"] = made.name
        try:
            with silent_engine(Path(folder), withheld) as proxy:
                os.environ["DOCKER_HOST"] = proxy.host
                with suppress(NodeProblem):
                    scene(chosen)
                print(len(proxy.asked))
        finally:
            if made is not None:
                # The guard heals the container even if sunder has lost its connection to the engine.
                deadline = time.monotonic() + 60
                while not client.api.inspect_container(made.id)["State"]["Running"]:
                    assert time.monotonic() < deadline, "the container was not started again"
                    time.sleep(0.1)
                remove(client, run)


if __name__ == "__main__":
    engine.ANSWER_S = LIMIT_S
    main(sys.argv[1], int(sys.argv[2]))
