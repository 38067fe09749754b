"""What a Mac lacks: /proc, some functions of `os`, and a route to containers. Linux can hide all of these."""

import json
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import docker.errors
import pytest
from commands import ROOT, SOURCE, environment
from containers import PYTHON_STAND_IN, build_python_stand_in, needs_compose, node_image
from docker_nodes import docker_engine
from waiting import wait_for

from sunder.harness.common import own_processes
from sunder.harness.config import plugins
from sunder.harness.worlds.containers import base_image, image
from sunder.harness.worlds.containers.building import NoImage
from sunder.harness.worlds.containers.controller import outside
from sunder.harness.worlds.containers.engine import OWNER_LABEL, DockerProblem
from sunder.history.journal import read_text

WITHOUT_PROC = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh")
WITHOUT_ROUTE = ("unshare", "--net")

can_hide = pytest.mark.skipif(
    not shutil.which("unshare") or bool(subprocess.run([*WITHOUT_PROC, "true"], check=False).returncode),
    reason="hiding /proc needs root",
)


SITE = f"""
import os
del os.sched_getaffinity, os.fdatasync
os.process_cpu_count = os.cpu_count
if "WITH_STAND_IN" in os.environ:
    from sunder.harness.worlds.containers import base_image
    base_image.CONTROLLER_BASE = "{PYTHON_STAND_IN}"
"""


def start(*arguments: str, at: Path, hide: tuple[str, ...], **variables: str) -> subprocess.Popen[str]:
    """Starts a command of sunder. It and its workers lack the functions that Python has only on Linux."""
    (at / "site").mkdir(exist_ok=True)
    (at / "site/sitecustomize.py").write_text(SITE)
    return subprocess.Popen(
        [*hide, sys.executable, "-m", "sunder", *arguments],
        cwd=at,
        env=environment(PYTHONPATH=f"{SOURCE}:{at / 'site'}", COLUMNS="300", **variables),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def run(
    command: str, code: int = 0, *, at: Path, hide: tuple[str, ...] = WITHOUT_PROC, **variables: str
) -> str:
    process = start(*command.split(), at=at, hide=hide, **variables)
    printed, _ = process.communicate()
    assert (process.returncode, "\nTraceback" in f"\n{printed}") == (code, False), printed
    return printed


@pytest.mark.nightly
@can_hide
def test_planted_bugs_checks_and_campaigns_need_no_proc(tmp_path: Path) -> None:
    found = run("run --plant hint-pop-first --seed 1 --time 8s --nemesis-interval 1s", 1, at=tmp_path)
    assert "INVALID" in found
    run("check runs/latest", 1, at=tmp_path)
    (tmp_path / "campaign.yaml").write_text(
        "workloads: register\nnemeses: [kill]\nseeds: 2\ndefaults: {time: 3s, nemesis_interval: 500ms}\n"
    )
    run("campaign campaign.yaml", at=tmp_path)
    assert "lockstep needs Linux" in run("doctor --world lockstep", 255, at=tmp_path)


def test_without_proc_a_living_process_never_seems_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    with_proc = own_processes.unique_id()
    with monkeypatch.context() as patch, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        patch.setattr(own_processes, "has_proc", lambda: False)
        without = own_processes.unique_id(child.pid)
        assert own_processes.is_alive(without) and own_processes.is_alive(with_proc)
        child.communicate()
        assert not own_processes.is_alive(without)
    assert own_processes.is_alive(without)  # a process with /proc may be on another machine


def test_images_get_packages_for_the_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = SimpleNamespace(info=lambda: {"Architecture": platform.machine()})
    assert image._find_other_machine(engine) is None
    monkeypatch.setattr(sys, "platform", "darwin")
    assert image._find_other_machine(engine) == platform.machine()


@pytest.fixture
def controller_image(monkeypatch: pytest.MonkeyPatch) -> str:
    """Builds the image here, because a process without a network cannot download packages."""
    monkeypatch.setenv(plugins.VARIABLE, "")
    monkeypatch.setenv("WITH_STAND_IN", "1")
    monkeypatch.setattr(base_image, "CONTROLLER_BASE", build_python_stand_in())
    with docker_engine() as client:
        return outside.build_image(client)


def test_the_controller_needs_the_image_of_the_users_python() -> None:
    def refuse(name: str) -> None:
        raise docker.errors.NotFound(name, SimpleNamespace(status_code=404), "no registry")

    engine = SimpleNamespace(images=SimpleNamespace(get=refuse, pull=refuse))
    wanted = (
        rf"needs python:3\.{sys.version_info.minor}-slim, which could not be pulled \(no registry\): pull"
    )
    with pytest.raises(NoImage, match=wanted):
        base_image.provide_controller_base(engine, print)


TELLS_VERSIONS = """
import sys, urllib.request, sunder

VALUES = {}

class Client(sunder.Client):
    def open(self, node):
        urllib.request.urlopen(f"http://{node.address}:8000/?controller=3.{sys.version_info.minor}").close()

    def read(self, key):
        return VALUES.get(key)

    def write(self, key, value):
        VALUES[key] = value

class Server(sunder.Database):
    client, port = Client, 8000

    def command(self, node, nodes):
        return "python3 --version; exec python3 -m http.server 8000"
"""


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.usefixtures("controller_image")
@can_hide
def test_the_controller_has_sunders_python_and_the_nodes_have_the_oldest(tmp_path: Path) -> None:
    (tmp_path / "server.py").write_text(TELLS_VERSIONS)
    command = "run --client server.py --world docker --nodes 1 --nemesis none --time 1s"
    printed, _ = start(*command.split(), at=tmp_path, hide=WITHOUT_ROUTE).communicate()
    log = (tmp_path / "runs/latest/nodes/n1.log").read_text()
    assert "Python 3.11." in log and f"controller=3.{sys.version_info.minor} " in log, printed


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.usefixtures("controller_image")
@can_hide
@needs_compose
def test_a_compose_project_is_tested_without_a_route_to_it(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "examples/lost-update", tmp_path, dirs_exist_ok=True)
    command = (
        "run --client client.py --compose compose.yaml --nemesis none --time 3s --keys 1 --rate 300 --json"
    )
    printed = run(command, 1, at=tmp_path, hide=WITHOUT_ROUTE, PYTHON=node_image())
    result = json.loads(printed.splitlines()[-1])
    assert result["results"]["counter"]["valid"] == "invalid"
    assert (tmp_path / result["report"]).is_file()
    assert "POST /k0" in (tmp_path / "runs/latest/nodes/counter1.log").read_text()


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.usefixtures("controller_image")
@can_hide
def test_the_controller_in_the_engine_removes_the_nodes_if_sunder_is_killed(tmp_path: Path) -> None:
    arguments = ("run", "--world", "docker", "--nodes", "3", "--nemesis", "none", "--time", "1h")
    history = tmp_path / "runs/latest/history.jsonl.gz"
    with docker_engine() as client, start(*arguments, at=tmp_path, hide=WITHOUT_PROC) as process:
        try:
            wait_for(
                lambda: process.poll() is not None or (history.exists() and b'"ok"' in read_text(history))
            )
            own: Any = {"label": f"{OWNER_LABEL}=pid/{process.pid}"}
            running = len(client.api.containers(filters=own))
        finally:
            process.kill()
        assert running == 4, process.communicate()[0]
        wait_for(lambda: not client.api.containers(all=True, filters=own))
        assert not client.api.networks(filters=own)
    for left in Path(os.environ.get("TMPDIR", "/tmp")).glob(f"sunder-controller-pid.{process.pid}-*"):
        shutil.rmtree(left)


@pytest.mark.nightly
@pytest.mark.docker
def test_a_folder_that_the_engine_does_not_see_is_named(controller_image: str, tmp_path: Path) -> None:
    # This machine lists a file that the engine does not have.
    class Unseen(type(tmp_path)):
        def iterdir(self) -> Any:
            return iter([self / "only-here"])

    with docker_engine() as client, pytest.raises(DockerProblem, match=r"does not see .*only-here"):
        outside._run_container(client, controller_image, tmp_path, [Unseen(tmp_path)], print)
