"""Test templates of Antithesis run unchanged, under sunder's faults."""

from __future__ import annotations

import io
import shutil
import tarfile
from importlib.metadata import files
from itertools import combinations
from pathlib import Path

import pytest
from commands import command
from containers import needs_compose, node_image
from docker_nodes import ROOT, docker_engine

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.history.op import TEST_COMMAND
from sunder.nemeses.schedule import Schedule

BASE = "sunder-test-antithesis"


def test_only_a_compose_project_has_a_template() -> None:
    with pytest.raises(UsageError, match="add --system antithesis"):
        resolve({"workload": "template"})
    with pytest.raises(UsageError, match="add --compose FILE"):
        resolve({"system": "antithesis"})


def build_base() -> str:
    """Builds an image with Python and the SDK, because the example's own base cannot be pulled here."""
    context, text = io.BytesIO(), f"FROM {node_image()}\nCOPY sdk /opt/sunder/site\n".encode()
    with tarfile.open(fileobj=context, mode="w") as tar:
        for file in files("antithesis") or ():
            if file.suffix != ".pyc":
                tar.add(file.locate(), f"sdk/{file}")
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(text)
        tar.addfile(entry, io.BytesIO(text))
    context.seek(0)
    with docker_engine() as client:
        client.images.build(fileobj=context, custom_context=True, tag=BASE, rm=True)
    return BASE


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_the_report_shows_the_assertion_that_finds_a_planted_bug(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copytree(ROOT / "examples/antithesis", tmp_path / "antithesis")
    monkeypatch.chdir(tmp_path / "antithesis")
    monkeypatch.setenv("BASE", build_base())
    monkeypatch.setenv("BUG", "1")
    Path("kill.yaml").write_text("- {at: 0s, fault: kill, nodes: db1, for: 200ms}")
    words = (
        "run --system antithesis --compose compose.yaml --faults kill.yaml --time 2s --concurrency 2 --seed 1"
    )
    status, out, err = command(words.split())
    assert status == 1, out + err
    assert "Failed assertion: client logged" in out
    assert "not true: Acknowledged numbers are never lost" in Path("runs/latest/report.html").read_text()


ASSERT = '{"antithesis_assert": {"hit": true, "assert_type": "always", "condition": false, "message": "Of a script"}}'

SCRIPTS = {
    "first_prepare": '"$ANTITHESIS_STOP_FAULTS" 0 && touch /tmp/prepared',
    "parallel_driver_work": "test -e /tmp/prepared",
    "serial_driver_alone": "sleep 0.2",
    # It asks for a quiet period as soon as the node is paused. Then the node must answer. It never ends.
    "anytime_rest": "ask() { timeout $1 bash -c 'read -r </dev/tcp/db/7000'; }; while ask 1; do sleep 0.1; done; "
    '"$ANTITHESIS_STOP_FAULTS" 1000; ask 2 || exit 9; sleep 1000',
    "eventually_fail": f"echo '{ASSERT}' >>$ANTITHESIS_OUTPUT_DIR/sdk.jsonl; echo the reason; exit 3",
    "helper_ignored": "exit 1",
}

SERVER = (
    "import socket\nserver = socket.create_server(('', 7000))\nwhile True: server.accept()[0].sendall(b'\\n')"
)

COMPOSE = """
services:
  db: {{image: "{image}", entrypoint: [python3, /server.py], volumes: ["./server.py:/server.py:ro"]}}
  workload:
    image: "{image}"
    user: nobody
    entrypoint: [bash, -c, 'until read -r </dev/tcp/db/7000; do sleep 0.1; done 2>/dev/null;
      echo ''{{"antithesis_setup": {{"status": "complete"}}}}'' >>$$ANTITHESIS_OUTPUT_DIR/sdk.jsonl; exec sleep infinity']
    volumes: ["./scripts:/opt/antithesis/test/v1/scripts:ro"]
"""


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_each_kind_of_command_runs_at_its_time(tmp_path: Path) -> None:
    (tmp_path / "scripts").mkdir()
    for name, script in SCRIPTS.items():
        (tmp_path / "scripts" / name).write_text(f"#!/bin/bash\n{script}\n")
        (tmp_path / "scripts" / name).chmod(0o755)
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "compose.yaml").write_text(COMPOSE.format(image=node_image()))
    result = sunder.run(
        system="antithesis",
        compose=str(tmp_path / "compose.yaml"),
        faults=[{"at": "0s", "fault": "pause", "nodes": "db", "for": "1000s"}],
        time="5s",
        recovery_time="1s",
        concurrency=3,
        rate=5,
        seed=1,
    )
    history, phases = result.history, result.history.phases
    first, *drivers, last = history.select(TEST_COMMAND)
    assert (first.key, first.type, last.key) == ("first_prepare", "ok", "eventually_fail")
    assert first.end < phases["safety"] and phases["final"] < last.index
    [anytime] = [op for op in drivers if op.key == "anytime_rest"]
    assert anytime.complete and anytime.complete.meta["stopped"]
    drivers.remove(anytime)
    assert {(op.key, op.type) for op in drivers} <= {
        ("parallel_driver_work", "ok"),
        ("serial_driver_alone", "ok"),
    }
    for earlier, later in combinations(drivers, 2):
        assert earlier.end < later.index or earlier.key == later.key == "parallel_driver_work"
    assert history.nemesis[0].f == "pause"
    broken = {each.name: each.text for each in result.obligations if each.status == "broken"}
    assert broken.keys() == {"commands", "log:workload"}
    assert "eventually_fail on workload exited with status 3" in broken["commands"]
    assert broken["commands"].endswith("the reason") and "not true: Of a script" in broken["log:workload"]
    assert not Schedule.from_history(history).ops, "a replay must not start the commands twice"
