"""With `--fail-fast`, an alarm of a real node ends the run after its round, wherever the node's log is kept."""

from io import BytesIO
from typing import Any

import pytest
import requests
from containers import node_image

import sunder
from sunder.harness.worlds.containers.engine import open_engine
from sunder.harness.worlds.containers.reap import reap_containers
from sunder.workloads import REGISTER

SERVER = """
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

values = {}

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        _, key, value = self.path.split("/")
        values.update({key: value} if value else {})
        if len(values) == 1 and value:
            print("panic: the index is out of range", file=sys.stderr, flush=True)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(values.get(key, "").encode())

    def log_message(self, *_): ...

HTTPServer(("", 8000), Handler).serve_forever()
"""

TWO_ROUNDS = "[{at: 0.3s, fault: pause, nodes: n1, for: 0.2s}, {at: 3s, fault: settle}, {at: 4s, fault: kill, nodes: n1, for: 0.5s}]"


class Client(sunder.Client):
    port = 8000

    def open(self, node: sunder.Node) -> None:
        self.url = f"http://{node.address}:{node.port}"

    def read(self, key: str) -> Any:
        return requests.get(f"{self.url}/{key}/", timeout=5).text or None

    def write(self, key: str, value: int) -> None:
        requests.get(f"{self.url}/{key}/{value}", timeout=5)


class Panicking(sunder.Database):
    timing = sunder.Timing(start_seconds=60)

    def command(self, node: Any, nodes: Any) -> str:
        return "python3 /server.py"

    def files(self, node: Any, nodes: Any) -> dict[str, str]:
        return {"/server.py": SERVER}


def build_image() -> str:
    """Returns an image with Python, and without an entry point."""
    recipe, tag = BytesIO(f"FROM {node_image()}\nENTRYPOINT []".encode()), "sunder-test-python"
    with open_engine() as engine:
        engine.images.build(fileobj=recipe, tag=tag, rm=True)
    return tag


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize("source", ["image", "packages"])
def test_fail_fast_stops_after_the_round_in_which_a_real_node_panics(source: str) -> None:
    origin = {"image": build_image()} if source == "image" else {"packages": ("python3",)}
    database = type("Panicking", (Panicking,), {"client": Client, **origin})()
    script, world = sunder.FaultScript(TWO_ROUNDS), sunder.Docker(nodes=1)
    result = sunder.run(
        sunder.Test(
            database=database, world=world, workload=REGISTER, script=script, time_seconds=5, fail_fast=True
        )
    )
    with open_engine() as engine:  # the containers of an invalid run are kept
        reap_containers(engine, run=result.recorded.environment["run_id"])
    assert {each.kind for each in result.anomalies} == {"crash"}
    assert {"pause", "kill"} & {op.f for op in result.history.nemesis} == {"pause"}
