"""Tests replays of schedules that users have edited."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import printed, refused
from failures import make_anomaly
from saved_runs import schedule_text

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.build import run_settings
from sunder.harness.core import execution
from sunder.harness.reproduce import inputs
from sunder.history.journal import read_text
from sunder.nemeses.fault import FAMILY_OF

KILLED = {"time": 400_000_000, "fault": {"fault": "kill", "nodes": ["n1", "n2"]}, "order": 9_000}
CUT_OFF = {
    "time": 400_000_000,
    "fault": {"fault": "partition", "shape": "halves", "blocked": [["n1", "n2"], ["n2", "n1"]]},
    "order": 9_000,
}


def edited(folder: Path, change: Callable[[dict[str, Any]], object], file: Path) -> Path:
    content = json.loads(schedule_text(folder))
    change(content)
    file.write_text(json.dumps(content))
    return file


@pytest.mark.parametrize("fault", [KILLED, CUT_OFF], ids=["kill", "partition"])
def test_faults_added_to_a_schedule_by_hand_are_healed_before_the_verdict(
    calm: Path, fault: dict[str, Any]
) -> None:
    file = edited(calm, lambda s: s["faults"].append(fault), Path("hand.json"))
    whole = inputs.read(file)
    outcome = run_settings(inputs.plan_replay(whole, {}, "sim").settings, whole.schedule)
    assert outcome.verdict == "valid", outcome.message
    assert outcome.history.header.families == (FAMILY_OF[fault["fault"]["fault"]],)


def test_the_schedule_in_a_run_folder_is_replayed(calm: Path) -> None:
    file = edited(calm, lambda s: s.update(ops=s["ops"][:1]), calm / "edited.json")
    assert len(inputs.read(file).schedule.ops) == 1
    assert inputs.read(calm / "history.jsonl.gz").folder == calm


@pytest.mark.parametrize(
    ("command", "name"),
    [("replay", "schedule.json"), ("check", "history.jsonl.gz"), ("report", "results.json")],
)
def test_a_file_of_another_format_version_is_refused(calm: Path, command: str, name: str) -> None:
    (calm / "schedule.json").write_text(schedule_text(calm))
    file = calm / name
    file.write_bytes(re.sub(rb'"version": ?\d', b'"version": 0', read_text(file), count=1))
    assert re.search(f"{name}: the \\w+ has format version 0, but", refused([command, str(calm)]))


@pytest.mark.parametrize("words", [["--times", "2"], ["--time", "5s"]], ids=lambda words: words[0])
def test_options_without_effect_are_refused_with_until(calm: Path, words: list[str]) -> None:
    assert "--until does not repeat the whole run" in refused(["replay", str(calm), "--until", "1s", *words])


def test_a_run_of_a_world_that_is_gone_is_judged_but_not_replayed(calm: Path) -> None:
    for file in (calm / "settings.json", calm / "history.jsonl.gz"):
        text, count = re.subn(rb'("world": ?)"sim"', rb'\1"vm"', read_text(file))
        assert count, file
        file.write_bytes(text)
    printed(["check", str(calm)])
    printed(["report", str(calm)])
    assert "no world 'vm'" in refused(["replay", str(calm)])


def _invalid(*kinds: str) -> dict[str, Any]:
    """An invalid result with one anomaly of each kind."""
    verdicts = [
        Verdict(
            checker=kind,
            valid=Valid.INVALID,
            anomalies=(make_anomaly(kind, kind=kind, message=f"{kind} of k1"),),
        )
        for kind in kinds
    ]
    return {"verdict": Valid.INVALID, "message": f"{kinds[0]} of k1", "checks": verdicts}


@pytest.mark.parametrize("now", ["lost", "diverged"])
def test_a_replay_quotes_what_it_found_and_names_what_is_gone(
    calm: Path, now: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The saved run has two anomalies. In the replay, one of them is gone, as after an incomplete fix. The worse one decides."""
    saved = json.loads((calm / "results.json").read_text())
    both = _invalid("lost", "diverged")
    saved |= {
        "verdict": "invalid",
        "message": both["message"],
        "results": msgspec.to_builtins(both["checks"]),
    }
    (calm / "results.json").write_text(json.dumps(saved))
    run = execution.run
    monkeypatch.setattr(
        execution, "run", lambda *a, **k: msgspec.structs.replace(run(*a, **k), **_invalid(now))
    )
    told = printed(["replay", str(calm)], 0 if now == "lost" else 1).out
    gone = {"lost": "diverged", "diverged": "lost"}[now]
    assert told.startswith("REPRODUCED" if now == "lost" else "NOT REPRODUCED")
    assert f"{now} of k1" in told
    assert f"no longer shown: {gone}/{gone}" in told
    assert "diverged of k1" not in told or now == "diverged"


def test_a_replay_that_breaks_down_does_not_look_like_a_fix(
    calm: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, broken = (
        execution.run,
        {"verdict": Valid.HARNESS_ERROR, "message": "harness-error: n1 does not answer"},
    )
    monkeypatch.setattr(execution, "run", lambda *a, **k: msgspec.structs.replace(run(*a, **k), **broken))
    told = printed(["replay", str(calm)], 255).out
    assert "n1 does not answer" in told and "REPRODUCED" not in told
