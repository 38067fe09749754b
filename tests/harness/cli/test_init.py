"""`sunder init` writes files that work once their gaps are filled."""

import re
import runpy
import shutil
import subprocess
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

import pytest
import yaml
from commands import ROOT, printed, python, refused

from sunder import Node
from sunder.harness.cli.commands.init import CLIENTS
from sunder.harness.config.registry import WORLDS

EXAMPLE = ROOT / "examples/go-store"
WORKFLOW = ".github/workflows/sunder.yml"

SERVER = """
import json, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
table = {}
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        key, _, context = self.path.partition("?context=")
        values = table.setdefault(key.partition("?")[0].removeprefix("/local"), [])
        written = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if self.command != "GET":
            replaced = int(context or 0) if "siblings" in sys.argv else len(values)
            values[:] = [""] * replaced + values[replaced:] + [written]
        found = {"values": [each for each in values if each], "context": str(len(values))}
        answer = json.dumps(found) if "siblings" in sys.argv else "".join(values)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'["n1"]' if key.startswith("/replicas") else answer.encode())
    do_PUT = do_DELETE = do_GET
HTTPServer(("", 8000), Handler).serve_forever()
"""
"""One node with the requests that the templates for a store without a leader send."""


@pytest.fixture(autouse=True)
def quick_wheel(monkeypatch: pytest.MonkeyPatch) -> None:
    """A real wheel takes seconds. test_init_workflow.py builds and installs it."""

    def pack(folder: Path) -> Path:
        (wheel := folder / "sunder_db-1-py3-none-any.whl").touch()
        return wheel

    monkeypatch.setattr("sunder.harness.cli.commands.init.pack_sunder", pack)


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
    [wheels] = re.findall(r"pip install (\S+)", Path(WORKFLOW).read_text())
    assert len([*Path().glob(wheels)]) == 1
    assert ("setup-java" in Path(WORKFLOW).read_text()) == (present == "pom.xml")
    assert "line 5: `port` still has a TODO" in refused(["run"])


def test_the_example_has_the_workflow_of_today(workdir: Path) -> None:
    Path("go.mod").touch()
    printed(["init"])
    assert Path(WORKFLOW).read_text() == (EXAMPLE / WORKFLOW).read_text()


def test_the_workflow_uses_lockstep_although_this_machine_cannot(
    workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WORLDS["lockstep"], "why_unavailable", lambda: "this is a Mac")
    assert "only the workflow uses lockstep, which cannot run here: this is a Mac" in " ".join(
        printed(["init"]).err.split()
    )
    assert yaml.safe_load(Path("sunder.yaml").read_text())["defaults"]["world"] == "docker"
    assert re.findall(r"run: sunder campaign --world (\w+)", Path(WORKFLOW).read_text()) == ["lockstep"] * 2


def test_all_workflows_name_one_version_of_each_action(workdir: Path) -> None:
    Path("pom.xml").touch()
    printed(["init", "--language", "go"])
    texts = [each.read_text() for each in (Path(WORKFLOW), *ROOT.glob(".github/workflows/*"))]
    assert {each for text in texts for each in re.findall(r"uses: actions/([\w-]+)\S*@v(\d+)", text)} == {
        ("cache", "6"),
        ("checkout", "7"),
        ("setup-go", "7"),
        ("setup-java", "6"),
        ("setup-python", "7"),
        ("upload-artifact", "7"),
    }


def test_a_wheel_that_exists_is_kept(workdir: Path) -> None:
    Path(".github").mkdir()
    Path(".github/sunder_db-0-py3-none-any.whl").touch()
    printed(["init"])
    assert [each.name for each in Path(".github").glob("*.whl")] == ["sunder_db-0-py3-none-any.whl"]


@pytest.mark.parametrize("language", ["python", "go"])
@pytest.mark.parametrize("conflicts", ["last-write-wins", "siblings"])
def test_the_files_for_a_store_without_a_leader_mention_none(
    workdir: Path, conflicts: str, language: str
) -> None:
    printed(["init", "--leaderless", conflicts, "--language", language])
    described, client = Path("sunder.yaml").read_text(), Path(CLIENTS[language]).read_text()
    assert not re.search(r"\bleader\b|\belect|@[a-z]", described + client)
    assert [*yaml.safe_load(described)["timing"]] == ["repair", "hint_window", "grace"]
    assert "read_replica" in client and ("context" in client) == (conflicts == "siblings")


@pytest.mark.nightly
@pytest.mark.parametrize("language", ["python", "go"])
@pytest.mark.parametrize(
    ("conflicts", "workloads"),
    [("last-write-wins", "register, deletes"), ("siblings", "register, deletes, cart, set")],
)
def test_the_files_test_a_store_without_a_leader(
    workdir: Path, conflicts: str, workloads: str, language: str
) -> None:
    Path("server.py").write_text(SERVER)
    printed(["init", "--leaderless", conflicts, "--language", language])
    text = Path("sunder.yaml").read_text().replace("port: TODO", "port: 8000").replace(": TODO", ": 1s")
    text = re.sub("command:.*", f"command: python3 -S server.py {conflicts}", text).replace(
        "TODO", "server.py"
    )
    Path("sunder.yaml").write_text(text)
    done = python("-m", "sunder", "try", "--nodes", "1", at=workdir)
    assert f"workloads: {workloads}." in " ".join(done.stdout.split()), done.stdout + done.stderr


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
    text = Path("sunder.yaml").read_text().replace("port: TODO", "port: 8000").replace("TODO", "server")
    Path("sunder.yaml").write_text(re.sub("--id.*", "$DATA $PEERS", text))
    Path(client).write_text(Path(client).read_text().replace(old, new))
    done = python("-m", "sunder", "try", at=workdir)
    assert "ready  sunder run\n" in done.stdout, done.stdout + done.stderr


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint is not installed")
@pytest.mark.parametrize("language", ["python", "go"])
@pytest.mark.parametrize(
    "present", ["go.mod", "Cargo.toml", "pom.xml", "gradlew", "Makefile", "compose.yaml", "server.py"]
)
def test_the_workflows_pass_actionlint(workdir: Path, present: str, language: str) -> None:
    Path(present).touch()
    printed(["init", "--language", language])
    subprocess.run(["actionlint", WORKFLOW, *ROOT.glob(".github/workflows/*")], check=True)
