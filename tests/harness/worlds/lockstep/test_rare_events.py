"""The events that hardly ever happen by chance: each takes effect, and is judged."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from commands import python

from sunder.harness.common import exits
from sunder.history import capture
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.timeline.steps import seen_after

pytestmark = pytest.mark.slow

RUN = "run --client tiny_store.py --world lockstep --concurrency 3 --keys 1 --seed 1 --recovery-time 2s"
MS = 1_000_000


def run(
    place: Path, words: str, *faults: dict[str, Any], verdict: int = exits.VALID, padding: int = 0
) -> tuple[History, str]:
    store = Path(__file__).with_name("tiny_store.py").read_text()
    (place / "tiny_store.py").write_text(store.replace("line = json", f"line = b' ' * {padding} + json"))
    plan = ("--faults", json.dumps(faults)) if faults else ()
    done = python("-m", "sunder", *f"{RUN} {words}".split(), *plan, at=place, COLUMNS="500")
    assert done.returncode == verdict, done.stdout + done.stderr
    return read_journal((place / "runs/latest/history.jsonl.gz").read_bytes()), done.stdout


def at_failpoint(outcome: str, at_s: float, failpoint: str, **more: Any) -> dict[str, Any]:
    when = {"at": f"{at_s}s", "for": "0.01s"}
    return {"fault": f"{outcome}-at-failpoint", "nodes": "n1", "failpoint": failpoint, **when, **more}


def test_a_node_may_give_up_at_a_file_error_and_is_stopped_at_a_failpoint(tmp_path: Path) -> None:
    history, printed = run(
        tmp_path,
        "--nodes 1 --rate 30 --time 3s",
        at_failpoint("stop", 0.2, "after write log"),
        at_failpoint("error", 1, "before read *", starting=True, skip=1, kills=True),
        at_failpoint("error", 2, "before write *"),
    )
    assert [seen_after(op)["injection"] for op in history.nemesis if op.f.endswith("failpoint")] == [
        "stopped, with a thread held after `write log` for 100 ms",
        "`read log` fails once with EIO while starting; killed 30 ms later",
        "`write log` fails once with EIO",
    ]
    assert "an exit of n1, excused as `gives-up-" in printed


def test_one_refused_write_proves_that_disks_are_full_and_the_capture_shows_it(tmp_path: Path) -> None:
    fill = {"at": "0.1s", "fault": "fill-disk", "nodes": ["n1", "n2"], "for": "0.5s"}  # n2 never writes
    history, _ = run(tmp_path, "--nodes 2 --rate 20 --time 0.7s", fill, verdict=exits.INVALID, padding=5000)
    assert history.nemesis[0].value["verified"]
    events = capture.read(tmp_path / "runs/latest/capture.msgpack.gz")
    assert any(each.content.startswith(b"the full disk takes ") for each in events)


def test_held_messages_and_a_hung_sync_complete_at_their_heals(tmp_path: Path) -> None:
    history, _ = run(
        tmp_path,
        "--nodes 2 --rate 100 --time 1s",
        {"at": "0.3s", "fault": "slow-fsync", "nodes": "n1", "factor": 10**6, "for": "0.2s"},
        {"at": "0.45s", "fault": "partition", "blocked": ["n1>n2"], "mode": "hold", "for": "0.15s"},
    )
    heals_ns = {op.f: op.invoke.time for op in history.nemesis}
    slow = [op for op in history.client if op.type == "ok" and op.end_ns - op.invoke.time > 100 * MS]
    for node, heal in (("n1", "mend-disk"), ("n2", "heal-partition")):
        assert 0 < min(op.end_ns for op in slow if op.node == node) - heals_ns[heal] < 10 * MS


def test_a_dense_run_knocks_counts_messages_and_ends_with_a_crash(tmp_path: Path) -> None:
    words = "--nodes 3 --dense --nemesis kill,pause --nemesis-interval 0.5s --time 1s --seed 8"
    history, _ = run(tmp_path, words)
    assert any(op.invoke.meta.get("aim") == "last sender" for op in history.nemesis)
    assert [(op.f, len(op.invoke.value.get("nodes", ()))) for op in history.nemesis[-3:]] == [
        ("kill", 3),
        ("restart", 3),
        ("settle", 0),
    ]
    reads = [op for op in history.client if op.f == "get"]
    knocked = [
        any(
            0 < op.invoke.time - restart.invoke.time < 10 * MS
            for op in reads
            if op.node in restart.invoke.value["nodes"]
        )
        for restart in history.nemesis
        if restart.f == "restart"
    ]
    assert {*knocked[:-1]} == {True, False}


@pytest.mark.parametrize(("opening", "is_spared"), [("pass", True), ("ask(self.name, 'hello')", False)])
def test_checks_that_only_connect_leave_an_idle_node_alone(tmp_path, opening, is_spared) -> None:
    store = Path(__file__).with_name("tiny_store.py").read_text()
    store = store.replace("timeout=0.5).close()", f"timeout=0.5).close(); {opening}")
    noting = "def handle(self):\n            print('called at', __import__('time').monotonic(), flush=True)"
    (tmp_path / "tiny_store.py").write_text(store.replace("def handle(self):", noting))
    python("-m", "sunder", *f"{RUN} --nodes 1 --rate 0.001 --time 9s --nemesis none".split(), at=tmp_path)
    log = (tmp_path / "runs/latest/nodes/n1.log").read_text()
    first, *later = map(float, re.findall(r"called at (\S+)", log))
    assert any(first + 3 < each < first + 8 for each in later) is not is_spared
