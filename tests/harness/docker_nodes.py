"""Helpers for tests with containers."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

from containers import contained, node_image, run_id

from sunder.harness.worlds.containers.engine import RUN_LABEL, Engine, engine
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Action

ROOT = Path(__file__).parents[2]

ANSWERS_PINGS = """
import http.server, sys

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

print("up", flush=True)
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


def stub_store(folder: Path, program: str = ANSWERS_PINGS) -> Path:
    """A directory with a minimal package `store`."""
    package = folder / "code" / "store"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("")
    (package / "__main__.py").write_text(program)
    return folder / "code"


def stub_world(folder: Path, *names: str, program: str = ANSWERS_PINGS, **options: Any) -> NodesWorld:
    """A world whose nodes only answer pings."""
    code = stub_store(folder, program)
    return contained(names, node_image(), folder, code=code, **options)


@contextlib.contextmanager
def docker_engine() -> Iterator[Engine]:
    """A client that is closed at the end."""
    client = engine()
    try:
        yield client
    finally:
        client.close()


def held(run: str) -> list[str]:
    """The names of the run's containers and networks."""
    marked = {"label": f"{RUN_LABEL}={run}"}
    with docker_engine() as client:
        containers = [
            each["Names"][0].lstrip("/") for each in client.api.containers(all=True, filters=marked)
        ]
        return sorted(containers + [each["Name"] for each in client.api.networks(filters=marked)])


def outside(world: NodesWorld, node: str, command: str) -> None:
    """Runs a command in the node's container without the world's shell."""
    with docker_engine() as client:
        done: Any = client.containers.get(f"sunder-{run_id(world)}-{node}").exec_run(["bash", "-c", command])
    assert done.exit_code == 0, done.output


def share(world: NodesWorld, *heals: Action) -> Iterator[Callable[..., None]]:
    """The body of a fixture that runs many scenes in one world, and heals it after each."""

    def play(scene: Callable[[NodesWorld], Coroutine[Any, Any, None]]) -> None:
        try:
            runner.run(scene(world))
        finally:
            healed = [runner.run(world.inject(heal)) for heal in heals]
        assert all(evidence.verified for evidence in healed), healed

    with asyncio.Runner() as runner:
        try:
            runner.run(world.start())
            yield play
        finally:
            runner.run(world.stop())
