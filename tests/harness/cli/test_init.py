"""`sunder init` writes files that work once their gaps are filled."""

import re
import runpy
import shutil
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

import pytest
import yaml
from commands import ROOT, printed, python, refused

from sunder import Node

EXAMPLE = ROOT / "examples/go-store"
WORKFLOW = ".github/workflows/sunder.yml"


@pytest.mark.parametrize(
    ("present", "key", "value"),
    [
        ("go.mod", "client", "./bin/sunder-client"),
        ("Cargo.toml", "build", "cargo build --release"),
        ("pom.xml", "files", ["target/TODO.jar"]),
        ("docker-compose.yml", "compose", "docker-compose.yml"),
        ("server.py", "client", "sunder_client.py"),
    ],
)
def test_it_guesses_from_the_files_of_the_repository(
    workdir: Path, present: str, key: str, value: object
) -> None:
    Path(present).touch()
    printed(["init"])
    assert yaml.safe_load(Path("sunder.yaml").read_text())[key] == value
    assert "line 5: `port` still has a TODO" in refused(["run"])


def test_it_overwrites_nothing(workdir: Path) -> None:
    Path("sunder_client.py").write_text("mine")
    assert "kept     sunder_client.py" in printed(["init"]).out
    assert "sunder.yaml exists already" in refused(["init"])
    assert Path("sunder_client.py").read_text() == "mine"


def test_the_client_does_not_confirm_a_write_that_a_redirect_has_dropped(workdir: Path) -> None:
    class Follower(SimpleHTTPRequestHandler):
        def do_PUT(self) -> None:
            self.rfile.read(1)
            self.send_response(302)
            self.send_header("Location", "/")
            self.end_headers()

    printed(["init"])
    client = runpy.run_path("sunder_client.py")["Client"]()
    with HTTPServer(("127.0.0.1", 0), Follower) as server:
        Thread(target=lambda: [server.handle_request() for _ in range(2)], daemon=True).start()
        client.open(Node("n1", "127.0.0.1", server.server_port))
        with client.http, pytest.raises(RuntimeError, match="redirect"):
            client.write("k", 1)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("language", "client", "old", "new"),
    [
        ("go", "sunder-client/main.go", '"/"+key', '"/kv/"+key'),
        ("python", "sunder_client.py", "/{key}", "/kv/{key}"),
    ],
)
def test_the_files_test_a_database(workdir: Path, language: str, client: str, old: str, new: str) -> None:
    shutil.copytree(EXAMPLE / "server", "server")
    shutil.copy(EXAMPLE / "go.mod", ".")
    printed(["init", "--language", language])
    assert Path(WORKFLOW).read_text() == (EXAMPLE / WORKFLOW).read_text()
    text = Path("sunder.yaml").read_text().replace("port: TODO", "port: 8000").replace("TODO", "server")
    Path("sunder.yaml").write_text(re.sub("--id.*", "$DATA $PEERS", text))
    Path(client).write_text(Path(client).read_text().replace(old, new))
    done = python("-m", "sunder", "try", at=workdir)
    assert "ready  sunder run\n" in done.stdout, done.stdout + done.stderr
