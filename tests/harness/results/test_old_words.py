"""Files that say `mutant` and `point` keep their planted bug and their faults.

The commit 52b379f3 wrote the archive: a run in lockstep, with its capsule and its schedule. Never rewrite it.
"""

import json
import shlex
import subprocess
from pathlib import Path

import pytest
from commands import printed, python

import sunder
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.config.project.file import read_project
from sunder.harness.core.spec.planning import plan_faults
from sunder.harness.reproduce import inputs, series
from sunder.harness.reproduce.attempts import Original
from sunder.harness.results import run_folder
from sunder.history.journal import read_journal
from sunder.history.op import PROBE
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import tag_of
from sunder.nemeses.schedule import Schedule

FAULTS = [("kill-at-failpoint", "before write log-#"), ("hold-at-failpoint", "before write log-#")]


@pytest.fixture(autouse=True)
def _among_old_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    subprocess.run(["tar", "-xf", Path(__file__).with_name("frozen_words") / "52b379f3.tar.xz"], check=True)


def list_failpoints(schedule: Schedule) -> list[tuple[str, str]]:
    faults = (each.fault for each in schedule.faults)
    return [(tag_of(each), each.failpoint) for each in faults if isinstance(each, AtFailpoint)]


@pytest.mark.parametrize("name", ["run", "capsule.sunder", "schedule.json", "history.jsonl.gz"])
def test_an_old_file_keeps_its_planted_bug_and_its_faults(name: str) -> None:
    Path("history.jsonl.gz").hardlink_to("run/history.jsonl.gz")
    source = inputs.read(Path(name))
    assert source.settings.planted_bug == "lww-wall-clock"
    assert (source.settings.nemesis, source.settings.failpoints) == (("failpoint",), ("before *",))
    assert list_failpoints(source.schedule) == FAULTS


def test_the_schedule_of_an_old_regression_test_keeps_its_faults() -> None:
    source = inputs.of_schedule(json.loads(Path("schedule.json").read_text()))
    assert list_failpoints(source.schedule) == FAULTS


def test_an_old_history_keeps_the_status_of_each_obligation() -> None:
    saved, again = run_folder.read_run(Path("run")).result, sunder.check(Path("run"))
    assert saved is not None
    statuses = {each.name: each.status for each in again.obligations}
    assert statuses == {each.name: each.status for each in saved.obligations}
    assert (statuses["fault:failpoint"], statuses["heal:failpoint"]) == ("waived", "met")


def test_an_old_history_says_why_no_canary_was_written() -> None:
    lines = [
        {"format": "sunder-history", "version": 1},
        {"process": PROBE, "type": "invoke", "f": "formation", "index": 0},
        {"process": PROBE, "type": "ok", "f": "formation", "value": {"unmarked": "one queue"}, "index": 1},
    ]
    history = read_journal("".join(f"{json.dumps(each)}\n" for each in lines).encode())
    assert [op.value for op in history.select_observations("formation")] == [{"canary_error": "one queue"}]


def test_old_attempts_have_tested_the_same_failpoints_as_new_ones() -> None:
    attempt = {"number": 1, "outcome": "failed", "tested": ["the point `before write log-#`"]}
    Path("run", series.FILE).write_text(json.dumps({"build": "old", "key": "old", "attempt": attempt}))
    [old] = series.read_series(Path("run"))["old"].attempts.values()
    assert old.tested == Original((), (), None).judge(1, sunder.check(Path("run"))).tested


def test_the_command_that_repeats_an_old_run_plans_its_faults() -> None:
    words = shlex.split(run_folder.repeating(run_folder.read_run(Path("run"))))[1:]
    at = words.index("--plant")  # a planted bug needs its own process
    assert "kill-at-failpoint" in printed([*words[:at], *words[at + 2 :], "--dry-run"]).out


@pytest.mark.slow
def test_an_old_run_replays_with_its_planted_bug_and_its_faults(tmp_path: Path) -> None:
    done = python("-m", "sunder", "replay", "run", at=tmp_path)
    replayed = sunder.check(Path("runs/latest"))
    assert "set_full/lost" in replayed.fingerprints, done.stdout + done.stderr
    assert [op.f for op in replayed.history.nemesis if "failpoint" in op.f] == [name for name, _ in FAULTS]


def test_an_old_seed_plans_the_same_failpoints() -> None:
    """Lockstep replays a run from its seed. The expected steps are those of 52b379f3."""
    settings = resolve(
        {"world": "lockstep", "nodes": 3, "time": "40s", "seed": 2, "nemesis": "kill,failpoint"}
    )
    steps = [(each.time // 10**6, tag_of(each.fault)) for each in plan_faults(build_test(settings))]
    assert steps[:4] == [(1431, "kill-at-failpoint"), (6431, "restart"), (6431, "settle"), (7740, "kill")]


def test_the_project_file_of_an_old_commit_can_be_read() -> None:
    Path("sunder.yaml").write_text("name: kv\nclient: ./client\nnight: {budget: 2h}\n")
    assert read_project(Path("sunder.yaml")).content.nightly == {"budget": "2h"}
