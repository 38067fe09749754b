"""Tests the whole way from a planted bug to the generated test."""

import ast
import json
import re
from collections import defaultdict
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from commands import printed, python, refused, run_tests
from msgspec.structs import replace
from saved_runs import schedule_text

import sunder
from sunder.harness.core import execution
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce import shrinking
from sunder.harness.reproduce.emitting import TEST, in_docstring
from sunder.harness.reproduce.regression import replay_in_test


@pytest.mark.slow
def test_a_planted_bug_becomes_a_test_that_only_this_bug_fails(tmp_path: Path) -> None:
    command = ["-P", "-m", "sunder"]
    python(*command, "run", "--plant", "hint-pop-first", "--seed", "1", at=tmp_path)
    told = python(*command, "shrink", "runs/latest", "--emit", "test_hint.py", at=tmp_path).stdout
    assert " to 2 operations and faults" in told
    assert re.search(r"client \d+ of n\d: put k\d+ \d+", told)
    assert "without it the failure disappears" in told
    test = tmp_path / "test_hint.py"
    test.write_text(test.read_text().replace("variations=30", "variations=1"))
    clean = run_tests("test_hint.py", at=tmp_path)
    assert clean.returncode == 0, clean.stdout
    with apply.copy_with_bug(PLANTED_BUGS["hint-pop-first"]) as variant:
        planted = run_tests("test_hint.py", at=tmp_path, **variant.environment({}))
    assert planted.returncode == 1, planted.stdout
    assert "too-few-copies" in planted.stdout


@pytest.mark.slow
def test_an_emitted_test_accepts_faults_that_never_had_an_effect(calm: Path) -> None:
    content = json.loads(schedule_text(calm))
    content["faults"] = [{"time": 10**9, "fault": {"fault": "fail-fsync", "nodes": ["n1"]}, "order": 9_000}]
    content["ops"] = []
    with pytest.raises(AssertionError, match=r"^fault 1, a fail-fsync, had no effect"):
        replay_in_test(content, failed=5, times=5)
    assert not replay_in_test(content, failed=5, times=5, ineffective=(1,), variations=0).failures
    # A power loss that finds everything synced is what a mended fsync looks like, so it needs no excuse.
    content["faults"][0]["fault"]["fault"] = "power-loss"
    assert not replay_in_test(content, failed=5, times=5, variations=0).failures


@pytest.mark.parametrize("there", ["a directory", "a file"])
def test_an_unwritable_test_file_is_reported_before_shrinking(tmp_path: Path, there: str) -> None:
    file = tmp_path / "test_it.py"
    file.mkdir() if there == "a directory" else file.write_text("precious")
    told = refused(["shrink", "nowhere", "--emit", str(file)])
    assert "exists already" in told


@pytest.mark.parametrize(
    "said",
    [
        '"""\nraise SystemExit("ran")\n"""',
        "\\",
        "\\x",
        'a "quoted" key',
        "\0\r\n",
        "\ud800",
        '"""' * 3 + "\\" * 3,
    ],
)
def test_an_emitted_test_contains_foreign_values_only_as_data(said: str) -> None:
    fields = dict.fromkeys(("message", "title", "planted"), in_docstring(f"{said}."))
    code = {"schedule": {}, "slug": "a", "failure": ("c", "k", said), "failures": "failures"}
    text = TEST.format_map(defaultdict(str, fields | code))
    kinds = [type(node).__name__ for node in ast.parse(text.encode()).body]
    assert kinds == ["Expr", "ImportFrom", "Assign", "FunctionDef"]


@pytest.fixture
def red(alone: Path) -> sunder.Result:
    faults = "- {at: 0.5s, fault: partition, between: [[n1], [n2, n3, n4, n5]]}"
    return sunder.run(time="1s", seed=1, faults=faults, convergence_max="1ms", runs="runs")


@pytest.mark.usefixtures("red")
def test_an_interrupt_before_the_first_confirmed_step_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "w=9 answers cannot come" in refused(["shrink", "runs/latest", "--option", "w=9"])
    monkeypatch.setattr(execution, "run", Mock(side_effect=KeyboardInterrupt))
    assert "before a smaller schedule was confirmed" in printed(["shrink", "runs/latest"], 130).err


def test_a_run_that_kept_its_size_is_not_called_shrunk(
    red: sunder.Result, monkeypatch: pytest.MonkeyPatch
) -> None:
    def give_up(source: Any, *_: Any, **__: Any) -> Any:
        return source.settings, shrinking.Shrunk(
            schedule=source.schedule, attempts=3, result=red, anomaly=red.anomalies[0]
        )

    monkeypatch.setattr(shrinking, "shrink", give_up)
    assert "NOT SHRUNK" in printed(["shrink", "runs/latest"], 2).out


@pytest.mark.parametrize(
    ("left", "said"),
    [(0, "to none in 1 attempt; the failure shows without any"), (1, "to 1 in 1 attempt; it is needed")],
)
def test_the_answer_makes_sense_if_one_event_is_left_or_none(
    red: sunder.Result, monkeypatch: pytest.MonkeyPatch, left: int, said: str
) -> None:
    def keep_few(source: Any, *_: Any, **__: Any) -> Any:
        schedule = replace(source.schedule, ops=source.schedule.ops[:left], faults=())
        return source.settings, shrinking.Shrunk(
            schedule=schedule, attempts=1, result=red, anomaly=red.anomalies[0], minimal=True
        )

    monkeypatch.setattr(shrinking, "shrink", keep_few)
    assert said in " ".join(printed(["shrink", "runs/latest"]).out.split())
