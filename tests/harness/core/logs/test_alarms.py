"""Exits and alarms of real processes make a run invalid. Each node of the test's database has another defect."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
import yaml
from containers import node_image

import sunder
from sunder.harness.core.spec.fault import CUSTOM_FAULTS, add_fault
from sunder.nemeses.fault import FAMILY

SERVER = """
import http.server, json, os, sys, threading, time, urllib.request

first, defect = sys.argv[1:]
is_restart = os.path.exists("/tmp/started")
open("/tmp/started", "w").close()
values = {}
sdk = open(os.environ["ANTITHESIS_SDK_LOCAL_OUTPUT"], "w", buffering=1)

def claim(message, kind, hit):
    said = {"message": message, "assert_type": kind, "hit": hit, "condition": False}
    print(json.dumps({"antithesis_assert": said}), file=sdk)

def replay_log():
    raise KeyError("a gap")

def misbehave():
    while not values.get("serving"):
        time.sleep(0.05)
    time.sleep(1.5)
    if defect == "alarms":
        claim("The log has no gaps", "always", True)
        replay_log()
    if defect == "exits":
        os._exit(3)
    while defect == "fenced":
        before = time.monotonic()
        time.sleep(0.05)
        if time.monotonic() - before > 0.9:
            print("my lease has expired")
            print(json.dumps({"level": "fatal", "msg": "a long story, " * 50 + "and so my lease has expired"}), flush=True)
            os._exit(1)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        key, _, value = self.path.partition("=")
        values["serving"] = values.get("serving") or key == "/k0"
        if first != "-":
            body = urllib.request.urlopen(f"http://{first}:8000{self.path}", timeout=2).read()
        else:
            body = (values.__setitem__(key, value) or value if value else values.get(key, "")).encode()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

claim("The log has no gaps", "always", False)
claim("A snapshot was sent", "sometimes", False)
if not is_restart:
    threading.Thread(target=misbehave, daemon=True).start()
elif defect == "recovery":
    replay_log()
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""

LOAD: dict[str, Any] = {"rate": 20, "keys": 1, "seed": 1}


class Client(sunder.Client):
    port = 8000

    def open(self, node: sunder.Node) -> None:
        self.url = f"http://{node.address}:{node.port}/"

    def read(self, key: str) -> str | None:
        with urlopen(self.url + key, timeout=2) as answer:
            return answer.read().decode() or None

    def write(self, key: str, value: int) -> None:
        urlopen(f"{self.url}{key}={value}", timeout=2).close()


class Defective(sunder.Database):
    client = Client
    tolerance = sunder.Tolerance(
        expected_exits=(sunder.ExpectedExit("pause", "lease has expired", after_seconds=3),),
    )

    def command(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> str | Mapping[str, str]:
        defect = {"n2": "recovery", "n3": "alarms", "n4": "exits", "n5": "fenced"}.get(node.name)
        command = f"exec python3 server.py {nodes[0].address if defect else '-'} {defect}"
        return {"server": command, "idler": "sleep 1000"} if defect == "exits" else command

    def files(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> Mapping[str, str]:
        return {"server.py": SERVER}


class Bounce(sunder.Fault):
    def inject(self, cluster: sunder.Cluster, node: sunder.Node) -> str:
        cluster.stop(node)
        cluster.start(node)
        return "restarted"


def broken(result: sunder.Result) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for each in result.anomalies:
        if each.obligation.startswith(("node:", "log:")):
            found.setdefault(each.obligation, []).append(each.origin or each.message.partition(" at ")[0])
    return found


@pytest.mark.parametrize(
    "world",
    [
        pytest.param("lockstep", marks=pytest.mark.slow),
        pytest.param("docker", marks=[pytest.mark.nightly, pytest.mark.docker]),
    ],
)
def test_crashes_and_alarms_count_but_exits_that_sunder_causes_or_expects_do_not(
    world: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if world == "docker":
        node_image()
    monkeypatch.setitem(CUSTOM_FAULTS, "bounce", Bounce)
    monkeypatch.setitem(FAMILY, "bounce", FAMILY["kill"])  # only so that both entries are removed afterwards
    add_fault(Bounce, "test")
    schedule = [
        {"at": "1s", "fault": "kill", "nodes": "n2", "for": "500ms"},
        {"at": "3s", "fault": "pause", "nodes": "n5", "for": "2s"},
        {"at": "6s", "fault": "bounce", "nodes": "n3"},
    ]
    result = sunder.run(system=Defective, world=world, nodes=5, faults=schedule, time="8s", **LOAD)
    assert broken(result) == {
        "node:n2": ["crash/replay_log, <module>"],
        "node:n4": ["Crash: server on n4 exited"],
        "log:n3": ["assertion/The log has no gaps", "thread/replay_log, misbehave"],
    }
    assert "KeyError: 'a gap' (server.py:" in result.message
    crashes, logs = (next(v for v in result.checks if v.checker == name) for name in ("crashes", "logs"))
    assert [each.obligation for each in crashes.proofs if each.is_met] == ["node:n1", "node:n3", "node:n5"]
    assert crashes.evidence["expected"] == ['an exit of n5, expected under pause with "lease has expired"']
    assert logs.evidence["never"] == ["A snapshot was sent"]


@pytest.mark.nightly
@pytest.mark.docker
def test_a_container_crashes_although_the_engine_starts_it_again(tmp_path: Path) -> None:
    def service(*words: str) -> dict[str, Any]:
        return {"image": node_image(), "restart": "always", "entrypoint": ["python3", "-c", SERVER, *words]}

    services = {"a": service("-", "none"), "b": service("a", "exits"), "c": service("a", "alarms")}
    for name, defect, script in (
        ("d", "exits", 'while :; do "$$@"; done'),
        ("e", "alarms", '"$$@" 2>/tmp/errors'),
    ):
        services[name] = service("a", defect)
        services[name]["entrypoint"][:0] = ["sh", "-c", script, "sh"]
    (tmp_path / "compose.yaml").write_text(yaml.safe_dump({"services": services}))
    # c must raise its alarms before the kill, 1.5 s after its first request.
    schedule = [{"at": "5s", "fault": "kill", "nodes": "c", "for": "500ms"}]
    client = type("Restarted", (Client,), {})  # other tests in this process register a system named `client`
    result = sunder.run(
        client=client, compose=str(tmp_path / "compose.yaml"), faults=schedule, time="7s", **LOAD
    )
    assert broken(result) == {
        "node:b": ["Crash: b exited"],
        "node:d": ["Crash: d exited"],
        "log:e": ["assertion/The log has no gaps", "thread/KeyError: 'a gap'"],
        "log:c": ["assertion/The log has no gaps", "thread/KeyError: 'a gap'"],
    }
