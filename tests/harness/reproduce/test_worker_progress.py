"""A run adds its round to the progress line, also from a worker process."""

from contextlib import closing
from pathlib import Path

import pytest
from commands import printed

import sunder
from sunder.harness.campaign.job import Job
from sunder.harness.common import progress
from sunder.harness.common.progress import Row
from sunder.harness.config.configuration import resolve
from sunder.harness.reproduce.executor import Build, Executor


def test_a_run_shows_each_of_its_rounds_and_keeps_its_history() -> None:
    def run() -> bytes:
        return sunder.run(nemesis="kill", rounds=2, time="2s", rate=10, nodes=3, seed=1).recorded.journal

    rows: list[Row] = []
    with progress.redirect(rows.append), progress.line() as show:
        show(lambda: "attempt 7")
        watched = run()
    places = [each.detail.partition(",")[0] for each in rows if each.step == "attempt 7"]
    assert places.index("round 1") < places.index("round 2") < places.index("judging")
    assert rows[-1] == Row() and watched == run()


@pytest.mark.slow
def test_the_parent_sees_the_round_of_a_worker(tmp_path: Path) -> None:
    job, rows = (
        Job(settings=resolve({"time": "1h", "nodes": 3, "seed": 1})).with_folder(tmp_path),
        list[Row](),
    )

    def has_moved() -> bool:
        return len({each for each in rows if each.detail.startswith("round ")}) > 1

    with closing(executor := Executor(1, watch=lambda: rows.extend(executor.list_rows()))):
        [*executor.run_all([job], Build(), has_moved)]
    assert has_moved() and {each.step for each in rows} == {str(job)}


@pytest.mark.nightly
def test_the_log_of_a_campaign_and_of_fixed_has_the_phase_and_the_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "PLAIN_SECONDS", 0)
    monkeypatch.setattr(progress, "BEAT_SECONDS", 0.01)
    (file := tmp_path / "campaign.yaml").write_text(
        "seeds: 1\ndefaults: {workload: cart, time: 3s, nodes: 3}"
    )
    words = ["campaign", str(file), "--plant", "lww-wall-clock", "--no-shrink", "--runs", str(tmp_path)]
    assert "searching; cart seed 1: round 1, " in printed(words, 1).err
    said = printed(["fixed", str(next(tmp_path.glob("*/latest"))), "--times=5", "--variations=0"], 0).err
    assert "repeating the failure on the current build; the run with the original seed: round 1, " in said
