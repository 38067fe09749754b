"""Tries to fool sunder: no defect may be valid, and no correct variant invalid, whichever features the run uses.

`.ci/run` judges a recorded history of every row. The night runs one row of each variant, which the commit chooses. It
also runs and records the rows that have no history. To record a history again, delete its file first.
"""

import hashlib
import json
import lzma
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from commands import ROOT, command, python
from rows import FEATURES, ROWS, VARIANTS, Row, pairs, possible, rows

from sunder.harness.judging import windows
from sunder.harness.worlds.containers.engine import RUN_LABEL, open_engine
from sunder.harness.worlds.containers.reap import reap_containers
from sunder.history.journal import read_text
from sunder.history.stream import find_windowed_header

HERE = Path(__file__).parent
HISTORIES = HERE / "histories"

CLIENT = """\
from database import *


class Client({bases}):
    pass


class Fooling(Database):
    guarantees = {guarantees!r}
"""

LONG = """
from sunder.harness.core.spec import live_judging

live_judging.OPERATIONS_MIN = 0
"""

SMALL = {"nodes": 3, "time": "7s", "rate": 80, "concurrency": 6, "keys": 3, "seed": 1, "recovery_time": "6s"}

NEED_LITTLE_LOAD = ("node:", "log:", "fault:", "heal:", "property:")
"""Defects of these obligations show at a low rate too. In lockstep, operations take most of a row's time."""

RUN = "import json, sys, sunder; sunder.run(client='client.py', runs='runs', **json.loads(sys.argv[1]))"
"""Unlike the command, this does not repeat an invalid run."""


def choose_live_rows() -> list[str]:
    commit = subprocess.getoutput(f"git -C {shlex.quote(str(HERE))} rev-parse HEAD 2>/dev/null")
    shuffled = sorted(ROWS, key=lambda name: hashlib.sha256(f"{commit} {name}".encode()).digest())
    one_each = {ROWS[name][0]: name for name in shuffled}.values()
    return [name for name in ROWS if name in one_each or not (HISTORIES / f"{name}.xz").exists()]


def run(row: Row, folder: Path, **more: object) -> subprocess.CompletedProcess[str]:
    """Runs a row in its own process, because it defines a database and faults. Saves it in `runs/latest`."""
    name, chosen = row
    variant, parts = VARIANTS[name], [FEATURES[feature][value] for feature, value in chosen.items()]
    bases = ", ".join(filter(None, [variant.client, *(part.client for part in reversed(parts))]))
    guarantees = {"register": "".join(part.guarantee for part in parts) or "linearizable"}
    for file in ("server.py", "database.py", "own_faults.py"):
        shutil.copy(HERE / file, folder)
    faults = [yaml.safe_load(f"{{{fault}}}") for each in (*parts, variant) for fault in each.faults]
    options = {**SMALL, "world": variant.world, "options": {"defect": name}}
    options |= {"faults": faults} if faults else {"nemesis": "none"}
    if variant.obligation.startswith(NEED_LITTLE_LOAD) and variant.world == "lockstep":
        options["rate"] = 25
    for each in (variant, *parts):
        options |= each.options
    is_long = options.pop("windows", False)
    (folder / "client.py").write_text(
        CLIENT.format(bases=bases, guarantees=guarantees) + (LONG if is_long else "")
    )
    return python("-c", RUN, json.dumps(options | more), at=folder, SUNDER_PLUGINS="own_faults.py")


def read_saved(folder: Path, name: str) -> dict:
    return json.loads((folder / "runs/latest" / name).read_text())


def check(history: Path) -> dict:
    return json.loads(command(["check", str(history), "--json"])[1])


def assert_not_fooled(name: str, ended: dict) -> None:
    """Checks that the result of a row has the right verdict, for the right reason."""
    variant = VARIANTS[ROWS[name][0]]
    expected = ("invalid", "unknown") if variant.verdict == "not valid" else (variant.verdict,)
    assert ended["verdict"] in expected, ended["message"]
    status = {"invalid": ("broken",), "unknown": ("open",)}.get(variant.verdict, ("broken", "open"))
    named = [each["name"] for each in ended["obligations"] if each["status"] in status]
    assert variant.verdict == "valid" or any(re.fullmatch(variant.obligation, each) for each in named), named


def attempt(name: str, folder: Path) -> Path | None:
    """Runs a row, checks its result, and returns its history if it has one."""
    variant, process = VARIANTS[ROWS[name][0]], run(ROWS[name], folder)
    if variant.control:
        assert "a control before the load has failed" in process.stderr and variant.control in process.stderr
        return None
    assert process.returncode == 0, process.stderr
    ended, history = read_saved(folder, "results.json"), folder / "runs/latest/history.jsonl.gz"
    assert_not_fooled(name, ended)
    # The saved history alone gives the same verdict, without the client and its faults.
    checked = check(history)
    assert (checked["message"], checked["obligations"]) == (ended["message"], ended["obligations"])
    return history


@pytest.mark.nightly
@pytest.mark.parametrize(
    "name",
    [
        name if VARIANTS[ROWS[name][0]].world == "lockstep" else pytest.param(name, marks=pytest.mark.docker)
        for name in choose_live_rows()
    ],
)
def test_sunder_is_not_fooled(name: str, tmp_path: Path) -> None:
    history = attempt(name, tmp_path)
    if history and not (HISTORIES / f"{name}.xz").exists():
        text = read_text(history).replace(bytes(tmp_path), b"/test").replace(bytes(ROOT), b"/sunder")
        (HISTORIES / f"{name}.xz").write_bytes(lzma.compress(text, preset=9 | lzma.PRESET_EXTREME))


@pytest.mark.slow
def test_a_correct_database_is_valid_with_many_features(tmp_path: Path) -> None:
    attempt(max((name for name in ROWS if ROWS[name][0] == "none"), key=len), tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("name", ROWS)
def test_a_recorded_attempt_does_not_fool_sunder(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded, history = HISTORIES / f"{name}.xz", tmp_path / "history.jsonl"
    assert recorded.exists(), (
        f"record it: pytest -m nightly 'tests/fooling/test_fooling.py::test_sunder_is_not_fooled[{name}]'"
    )
    history.write_bytes(lzma.decompress(recorded.read_bytes()))
    assert_not_fooled(name, check(history))
    if find_windowed_header(history):  # a soak must not be fooled either
        monkeypatch.setattr(windows, "UNSAMPLED_EVENTS_MAX", 0)
        assert_not_fooled(name, check(history))


@pytest.mark.nightly
@pytest.mark.parametrize(
    "name", [name for name in choose_live_rows() if VARIANTS[ROWS[name][0]].verdict == "valid"]
)
def test_a_correct_run_is_never_red_wherever_it_is_stopped(name: str, tmp_path: Path) -> None:
    lines = lzma.decompress((HISTORIES / f"{name}.xz").read_bytes()).splitlines(keepends=True)
    for end in (*range(2, len(lines), len(lines) // 20), *range(-20, 0)):
        (history := tmp_path / "history.jsonl").write_bytes(b"".join(lines[:end]))
        assert check(history)["verdict"] in ("valid", "unknown"), end


def test_every_recorded_history_belongs_to_a_row() -> None:
    assert [file.name for file in HISTORIES.iterdir() if file.stem not in ROWS] == []


@pytest.mark.docker
@pytest.mark.nightly
def test_fail_fast_keeps_the_containers_of_an_invalid_run_until_they_are_reaped(tmp_path: Path) -> None:
    _, chosen = next(row for row in rows("none-in-windows") if row[1]["level"] == "linearizable")
    run(("garbles-values", chosen), tmp_path, world="docker", fail_fast=True, time="1h")
    ended, environment = (read_saved(tmp_path, name) for name in ("results.json", "environment.json"))
    run_id = environment["run_id"]
    with open_engine() as client:
        try:
            assert ended["verdict"] == "invalid" and len(environment["addresses"]) == 3
            assert not reap_containers(client, all=False, run=run_id).removed
            assert len(client.containers.list(filters={"label": f"{RUN_LABEL}={run_id}"})) == 3
            (
                tmp_path / "runs/latest/kept"
            ).unlink()  # as if sunder had been killed before it found the anomaly
            reap_containers(client, all=False, run=run_id)
            assert not client.containers.list(all=True, filters={"label": f"{RUN_LABEL}={run_id}"})
        finally:
            reap_containers(client, run=run_id)


@pytest.mark.parametrize("name", VARIANTS)
def test_the_rows_of_a_variant_cover_all_its_pairs(name: str) -> None:
    assert set().union(*map(pairs, rows(name))) == set().union(*map(pairs, possible(name)))
