"""The examples on the first page of the documentation work with `import sunder`."""

from __future__ import annotations

import pydoc
import subprocess
import sys

import pytest

import sunder


def operations(read: int) -> list[dict[str, object]]:
    """One client writes 1, then reads."""
    asked = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read", None), ("ok", "read", read)]
    return [{"process": 0, "type": kind, "f": f, "value": value} for kind, f, value in asked]


def test_a_run_returns_its_verdict_and_can_be_replayed() -> None:
    result = sunder.run(seed=1, time="5s", nemesis="kill", nemesis_interval="1s", rate=20)
    assert result.verdict == "valid", result
    assert sunder.replay(result.schedule).history.events == result.history.events


def test_a_replay_keeps_the_recorded_options_that_the_caller_does_not_change() -> None:
    result = sunder.run(
        seed=1, time="1s", nemesis="none", nodes=5, rate=20, options={"n": 4, "r": 1, "w": 3}, keys=1
    )
    again = sunder.replay(result.schedule, options={"w": 2}).history.header.config["options"]
    assert {name: again[name] for name in ("n", "r")} == {"n": 4, "r": 1}
    assert again.get("w", 2) == 2


def test_a_list_of_operations_is_judged() -> None:
    assert sunder.check(operations(read=1)).verdict == "valid"
    impossible = sunder.check(operations(read=2))
    assert impossible.verdict == "invalid"
    assert len(impossible.anomalies) == 1 and "shows 2" in str(impossible)


def test_the_caller_can_say_what_registers_held_at_first() -> None:
    events = [*operations(read=7)[2:], *operations(read=1)]
    assert sunder.check(events).verdict == "unknown"
    assert sunder.check(events, initial=7).verdict == "valid"
    assert sunder.check(events, initial=None).verdict == "invalid"


@pytest.mark.parametrize("name", [name for names in sunder.PUBLIC.values() for name in names])
def test_every_public_name_has_a_help_text(name: str) -> None:
    described = getattr(sunder, name)
    assert described.__doc__
    text = pydoc.plain(pydoc.render_doc(described))
    assert "docs/" not in text, "name `sunder docs PAGE` instead, because a wheel has no folder `docs`"


def test_judging_loads_no_world_no_runner_no_command_line_and_no_yaml() -> None:
    judge = f"import sys, sunder; sunder.check({operations(read=1)}); print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", judge], capture_output=True, text=True, check=True)
    modules = set(loaded.stdout.split())
    assert "sunder.harness.judging.histories" in modules
    needless = ("cli", "config.settings", "run.runner", "run.plugins", "systems", "worlds")
    assert modules.isdisjoint({"asyncio", "click", "numpy", "yaml", "sunder.nemeses", "sunder.store"})
    assert modules.isdisjoint(f"sunder.harness.{name}" for name in needless)


class Frame:
    """A substitute for the data frames of pandas, with only the necessary methods."""

    def __init__(self, rows: list[dict[str, object]]) -> None:
        self._rows = rows

    def to_dict(self, orient: str) -> list[dict[str, object]]:
        assert orient == "records"
        return self._rows


def test_a_data_frame_is_judged_and_missing_values_become_none() -> None:
    rows = [{**row, "value": float("nan") if row["value"] is None else row["value"]} for row in operations(2)]
    assert sunder.check(Frame(rows), model="register").verdict == "invalid"


def test_an_invalid_history_is_refused_with_one_sentence() -> None:
    with pytest.raises(sunder.UsageError, match="completes :read, which it has not invoked"):
        sunder.check(operations(1)[3:])


def test_every_public_name_can_be_used() -> None:
    for names in sunder.PUBLIC.values():
        assert all(getattr(sunder, name) is not None for name in names)


def test_importing_the_package_loads_nothing_heavy() -> None:
    script = "import sys, sunder; print(sorted({'msgspec', 'numpy', 'docker', 'asyncio'} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.parametrize("preset", ["read-repair-only", "append", "set"])
def test_a_run_that_was_interrupted_at_any_moment_accuses_nobody(preset: str) -> None:
    history = sunder.run(preset=preset, time="3s", seed=11).history
    for end in range(2, len(history.events), len(history.events) // 40):
        begun = sunder.History(history.header, history.events[:end])
        assert sunder.check(begun).verdict != "invalid", end
