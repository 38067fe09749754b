"""Faults and properties that users define in their client file."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from commands import environment, refused
from containers import node_image
from docker_nodes import docker_engine
from waiting import wait_for

import sunder
from sunder.harness.core.nemesis import nemesis
from sunder.harness.explain.run.fault_spans import read_faults
from sunder.harness.worlds.containers.engine import labels, new_run
from sunder.harness.worlds.containers.guards import GUARDS_LABEL
from sunder.harness.worlds.containers.reap import remove

SERVER = """
import pathlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    values = {}

    def answer(self, status, text=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def do_GET(self):
        self.answer(200, self.values.get(self.path, b""))

    def do_PUT(self):
        value = self.rfile.read(int(self.headers["Content-Length"]))
        if pathlib.Path("/tmp/read-only").exists():
            return self.answer(403)
        self.values[self.path] = value
        self.answer(200)

    def log_message(self, *_): ...

ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""

CLIENT = f'''
from http.client import HTTPConnection

import sunder


class Small(sunder.Database):
    packages = ("python3",)
    port = 8000
    timing = sunder.Timing(formation_seconds=0.2)  # the nodes share nothing, so waiting is useless
    checks = sunder.Checks(waived={{"formation": "the nodes share nothing"}})

    def command(self, node, nodes):
        return "python3 server.py"

    def files(self, node, nodes):
        return {{"server.py": {SERVER!r}}}


class ReadOnly(sunder.Fault):
    """The node refuses writes."""

    inject = "touch /tmp/read-only"
    heal = "rm -f /tmp/read-only"
    observe = "ls /tmp"


class Nothing(sunder.Fault):
    def inject(self, cluster, node):
        return None


class Broken(sunder.Fault):
    inject = "no-such-command"
    observe = "ls server.py"


class Endless(sunder.Fault):
    inject = "echo done"
    heal = "no-such-command"


class Refused(Exception):
    """The database refused the write."""


class Client(sunder.Client):
    definite = (Refused,)

    def open(self, node):
        self.http = HTTPConnection(node.address, node.port, timeout=2)
        self.http.connect()

    def ask(self, *request):
        self.http.request(*request)
        response = self.http.getresponse()
        text = response.read().decode()
        if response.status == 403:
            raise Refused("read only")
        return text

    def read(self, key):
        return self.ask("GET", "/" + key) or None

    def write(self, key, value):
        self.ask("PUT", "/" + key, str(value))

    @sunder.always
    def one_name(self):
        """All nodes agree on the first value."""
        return {{"first": self.http.host}}

    @sunder.sometimes
    def impossible(self):
        """Something impossible happened."""
        return False
'''


@pytest.fixture
def client(workdir: Path) -> Path:
    file = workdir / "small.py"
    file.write_text(CLIENT)
    return file


def properties(result: sunder.Result) -> sunder.Verdict:
    return next(each for each in result.checks if each.checker == "properties")


@pytest.mark.slow
def test_a_custom_fault_counts_only_if_it_takes_effect_and_ends(client: Path) -> None:
    schedule = [{"at": "500ms", "fault": "read-only", "nodes": "n1", "for": "1s"}]
    schedule += [{"at": "2s", "fault": name, "nodes": "n1"} for name in ("broken", "nothing")]
    result = sunder.run(
        client=str(client), world="lockstep", rate=20, nodes=1, faults=schedule, time="3s", seed=1
    )
    unmet = {each.name: each.text for each in result.obligations if each.status == "open"}
    assert result.verdict == "unknown" and unmet.keys() == {"fault:broken", "fault:nothing"}, unmet
    assert "`inject` failed on n1: RuntimeError" in unmet["fault:broken"]
    assert "`inject` returned no evidence on n1" in unmet["fault:nothing"]
    events = [event for event in result.history.nemesis if event.f in ("custom", "end-custom")]
    injected, ended = (event.complete for event in events[:2])
    assert injected is not None and ended is not None
    assert injected.value["verified"] and "read-only" in injected.value["after"]["n1"]
    assert "read-only" not in ended.value["after"]["n1"]
    refused = [op for op in result.history.operations if op.f == "put" and op.type == "fail"]
    assert refused and all(
        events[0].invoke.time < op.end_ns and op.invoke.time < ended.time for op in refused
    )
    assert properties(result).evidence["never"] == ["Something impossible happened"]


@pytest.mark.slow
def test_a_custom_fault_on_a_dead_node_ends_when_the_node_runs_again(client: Path) -> None:
    schedule = [
        {"at": "500ms", "fault": "read-only", "nodes": "n1", "for": "2s"},
        {"at": "1500ms", "fault": "kill", "nodes": "n1", "for": "3s"},
    ]
    result = sunder.run(
        client=str(client), world="lockstep", rate=10, nodes=1, faults=schedule, time="6s", seed=1
    )
    ends = [event.complete for event in result.history.nemesis if event.f == "end-custom"]
    dead, ended = (event.value for event in ends[:2] if event is not None)
    assert (dead["verified"], dead["after"]) == (False, {"n1": "dead", "unhealed": ["n1"]})
    assert ended["verified"] and ended["before"]["n1"] != ended["after"]["n1"]
    [fault] = [
        span for span in read_faults(result.history, result.history.operations) if span.family == "custom"
    ]
    assert fault.healed_ns is not None and fault.healed_ns > 4e9, "not before the node runs again"


@pytest.mark.nightly
@pytest.mark.docker
def test_a_run_says_which_heal_failed(client: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nemesis, "HEAL_NS_MAX", 0)
    schedule = [{"at": "500ms", "fault": "endless", "nodes": "n1"}]
    result = sunder.run(client=str(client), nodes=1, faults=schedule, time="1s", recovery_time="1s", seed=1)
    assert result.verdict == "unknown"
    assert "the fault endless is still active on n1: `heal` failed on n1: RuntimeError" in str(result)
    assert sum(op.f == "end-custom" for op in result.history.nemesis) > 1, "the heal is repeated"


@pytest.fixture
def running(tmp_path: Path) -> Iterator[str]:
    """A container with the database that somebody else has started."""
    run = new_run()
    name = f"small-{run}"
    with docker_engine() as engine:
        api: Any = engine.api
        api.create_network(name, labels=labels(run), internal=True)
        made = api.create_container(
            node_image(),
            ["-c", SERVER],
            entrypoint=["python3"],
            name=name,
            labels=labels(run),
            host_config=api.create_host_config(network_mode=name),
        )
        api.start(made)
        try:
            yield name
        finally:
            remove(engine, run)


@pytest.mark.docker
def test_a_run_has_its_containers_to_itself_and_its_faults_end_if_sunder_is_killed(
    client: Path, running: str
) -> None:
    def is_read_only() -> bool:
        with docker_engine() as engine:
            api: Any = engine.api
            return b"read-only" in api.exec_start(api.exec_create(running, ["ls", "/tmp"])["Id"])

    def guards() -> list[Any]:
        with docker_engine() as engine:
            return engine.api.containers(
                all=True, filters={"label": f"{GUARDS_LABEL}={engine.api.inspect_container(running)['Id']}"}
            )

    faults = client.with_name("faults.yaml")
    faults.write_text("- {at: 100ms, fault: read-only}\n")
    words = ["run", "--client", client, "--containers", running, "--faults", faults, "--time", "60s"]
    harness = subprocess.Popen(
        [sys.executable, "-m", "sunder", *words],
        cwd=client.parent,
        env=environment(),
    )
    try:
        wait_for(is_read_only, 40)
        second = sunder.run(client=str(client), containers=running, nemesis="none", time="1s")
        assert f"Another run tests {running}: wait until it ends" in str(second)
        assert is_read_only(), "the second run leaves the fault alone"
    finally:
        harness.send_signal(signal.SIGKILL)
        harness.wait()
    wait_for(lambda: not is_read_only() and not guards(), 60)


@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("class Backup(sunder.Fault):\n    inject = 'true'", "already has a fault 'backup'"),
        ("class Kill(sunder.Fault):\n    inject = 'true'", "already has a fault 'kill'"),
        ("class Odd(sunder.Fault):\n    heal = 'true'", "has no `inject`"),
    ],
)
def test_a_wrong_custom_fault_is_reported(tmp_path: Path, code: str, problem: str) -> None:
    file = tmp_path / f"wrong_{abs(hash(code))}.py"
    file.write_text(f"import sunder\n\n{code}\n")
    assert problem in refused(["run", "--plugin", str(file)])


@pytest.mark.nightly
def test_nodes_that_contradict_each_other_break_a_property(client: Path) -> None:
    result = sunder.run(
        client=str(client), world="lockstep", rate=20, nodes=2, nemesis="none", time="1s", seed=1
    )
    assert [(each.kind, each.key) for each in properties(result).anomalies] == [("contradiction", "one_name")]
