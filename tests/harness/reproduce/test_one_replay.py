"""The Python API runs and replays as the commands do, also in the world of a plugin."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import printed

import sunder
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging import run_files
from sunder.harness.results import next_steps
from sunder.nemeses.fault import Kill
from sunder.nemeses.schedule import Schedule, encode_schedule
from sunder.nemeses.target import LEADER

SHORT: dict[str, Any] = {"time": "1s", "seed": 1, "nemesis": "none"}


@pytest.mark.slow
def test_the_api_writes_the_same_run_folder_as_the_command(alone: Path) -> None:
    printed(["run", "--time", "1s", "--seed", "1", "--nemesis", "none", "--runs", "command"])
    folder, other = sunder.run(runs="api", **SHORT).folder, Path("command/latest")
    assert folder is not None and folder.resolve() == Path("api/latest").resolve()
    assert {file.name for file in folder.iterdir()} == {file.name for file in other.iterdir()}
    for name in (run_files.HISTORY, run_files.RESULTS):
        assert (folder / name).read_bytes() == (other / name).read_bytes()
    assert sunder.replay(folder).reproduced


def test_paths_below_the_working_directory_are_shown_relative_to_it(alone: Path) -> None:
    words = ["run", "--time", "0.1s", "--seed", "1", "--nemesis", "none", "--runs", str(alone / "runs")]
    assert "report   runs/" in printed(words).out
    assert next_steps.make_command("replay", alone / "runs/latest", Settings()) == "sunder replay runs/latest"


@pytest.mark.slow
def test_without_a_directory_for_runs_no_file_is_written(alone: Path) -> None:
    result = sunder.run(**SHORT)
    again = sunder.replay(result, times=2)
    assert again.attempts is not None
    assert (again.attempts.times, again.attempts.matched, again.attempts.is_identical) == (2, 2, True)
    assert sunder.replay(result.schedule).reproduced is None
    assert (result.folder, again.folder, [*alone.iterdir()]) == (None, None, [])


@pytest.mark.slow
def test_on_real_nodes_the_api_and_the_command_keep_the_order_and_aim_at_the_leader(
    alone: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = sunder.run(
        time="3s", rate=30, seed=1, faults="- {at: 1s, for: 1s, fault: kill, nodes: n1}", runs="runs"
    )
    assert result.folder is not None
    file = result.folder / run_files.SCHEDULE
    saved = result.schedule
    assert not any(event.after for event in saved.events)
    kill = msgspec.structs.replace(saved.faults[0], aim=LEADER)
    file.write_bytes(encode_schedule(msgspec.structs.replace(saved, faults=(kill, *saved.faults[1:]))))
    played: list[Schedule | None] = []

    def run(test: sunder.Test, **_: object) -> sunder.Result:
        played.append(test.schedule)
        return result

    monkeypatch.setattr(execution, "run", run)
    assert sunder.replay(result.folder, world="docker").reproduced
    printed(["replay", str(result.folder), "--world", "docker"])
    of_api, of_command = played
    assert of_api is not None and of_api == of_command
    assert of_api.faults[0].after and any(op.after for op in of_api.ops)
    assert of_api.faults[0].fault == Kill((LEADER,))
    sunder.replay(of_api, world="docker")  # the folder of a replay keeps this schedule
    assert played[-1] == of_api


def test_a_saved_result_cannot_name_another_folder(calm: Path) -> None:
    from sunder.harness.results.run_folder import read_run

    file = calm / run_files.RESULTS
    file.write_bytes(
        msgspec.json.encode(msgspec.json.decode(file.read_bytes()) | {"path": "/", "again": "same"})
    )
    result = read_run(calm).result
    assert result is not None and (result.folder, result.again) == (calm, None)
