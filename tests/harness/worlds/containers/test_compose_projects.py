"""A compose project with several roles runs as it does under Docker Compose."""

import asyncio
import socket
from pathlib import Path
from urllib.request import urlopen

import pytest
from commands import command
from containers import needs_compose, node_image

import sunder
from sunder.harness.config.registry import DATABASES
from sunder.harness.judging.verdicts import judge
from sunder.history.journal import read_journal

pytestmark = [pytest.mark.docker, needs_compose]

SERVER = """
import os, sys, urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

values, backend = {}, sys.argv[1:]
if backend and not os.path.exists("/started"):  # only the policy `restart` brings the node up
    open("/started", "w").close()
    sys.exit(1)

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        key, _, value = self.path.partition("=")
        try:
            if backend:
                answer = urllib.request.urlopen(f"http://{backend[0]}{self.path}", timeout=1).read()
            else:
                values.update({key: value} if value else {})
                answer = values.get(key, "").encode()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(answer)
        except OSError:
            pass

    def log_message(self, *_):
        pass

ThreadingHTTPServer(("", 80), Handler).serve_forever()
"""

COMPOSE = """
x-node: &node
  build: .
  restart: on-failure
  command: [sh, -c, 'name=shop-store; exec python3 /server.py $$name']
services:
  db1: {<<: *node, container_name: shop-db1}
  db2: {<<: *node, container_name: shop-db2}
  coordinator: {build: ., container_name: shop-store, command: [python3, /server.py]}
  init: {build: ., command: [echo, prepared]}
  bench: {image: missing, profiles: [bench]}
"""

FAULTS = "[{at: 0s, fault: pause, nodes: coordinator, for: 300ms}]"


class Client(sunder.Client):
    """Uses only the names of the containers."""

    port = 80

    async def open(self, node: sunder.Node) -> None:
        self.host = f"shop-{node.name}"
        assert socket.gethostbyname(self.host) == node.address
        _, writer = await asyncio.open_connection(self.host, 80)
        writer.close()

    def read(self, key: str) -> str | None:
        with urlopen(f"http://{self.host}/{key}", timeout=2) as answer:
            return answer.read().decode() or None

    def write(self, key: str, value: int) -> None:
        self.read(f"{key}={value}")


class Shop(sunder.Database):
    client = Client
    deployment = sunder.Deployment(roles={"db*": "node"})


@pytest.mark.nightly
def test_faults_reach_every_role_but_clients_only_the_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setitem(DATABASES, "shop", Shop)
    Path("server.py").write_text(SERVER)
    Path("Dockerfile").write_text(f"FROM {node_image()}\nENTRYPOINT []\nCOPY server.py /\n")
    Path("compose.yaml").write_text(f"name: sunder-test-shop{COMPOSE}")
    Path("faults.yaml").write_text(FAULTS)
    words = (
        "run --system shop --compose compose.yaml --faults faults.yaml --time 3s --keys 2 --rate 20 --seed 1"
    )
    _, _, err = command(words.split())
    roles = "node (clients and faults): db1, db2; support (only faults): coordinator; other (no faults): init"
    assert roles in " ".join(err.split())
    history = read_journal(Path("runs/latest/history.jsonl.gz"))
    assert {op.node for op in history.client} == {"db1", "db2"}
    met = {each.name for each in judge(history).obligations if each.status == "met"}
    assert {"formation", "node:db1", "node:coordinator", "log:coordinator", "heal:pause"} <= met
    paused = history.nemesis[0].complete
    assert paused and paused.value["after"] == {"coordinator": "paused"}
    assert Path("runs/latest/nodes/init.log").read_text() == "prepared\n"
