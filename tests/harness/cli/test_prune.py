"""Tests that `sunder prune` deletes old valid runs, but never failed runs or files behind links."""

from pathlib import Path

import many_runs
import pytest
from commands import printed, refused
from failures import make_failure

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.old_runs import close_entry
from sunder.harness.cli.main import call
from sunder.harness.judging import run_files


@pytest.fixture(autouse=True)
def runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return Path("runs")


def test_without_yes_prune_deletes_nothing(runs: Path) -> None:
    old, *_ = [many_runs.one(runs, number) for number in range(3)]
    out = printed(["prune", "--keep", "2"]).out.splitlines()
    assert out[0].startswith(f"would delete {old}  ")
    assert out[-1].endswith(": add --yes to do it")
    assert old.is_dir()
    assert call(["prune", "--keep", "2", "--yes"]) == 0
    assert not old.exists()
    assert len(list((runs / "cart").iterdir())) == 2


def test_failures_and_the_newest_valid_runs_are_kept(runs: Path) -> None:
    failed = [
        many_runs.one(runs, number, verdict=verdict)
        for number, verdict in enumerate((Valid.INVALID, Valid.UNKNOWN, Valid.HARNESS_ERROR))
    ]
    running = many_runs.one(runs, 3)
    (running / run_files.REPORT).unlink()
    passed = [
        many_runs.one(runs, number, nodes=4 + w) for w in (1, 2) for number in range(10 * w, 10 * w + 3)
    ]
    assert call(["prune", "--keep", "1", "--yes"]) == 0
    assert [p.exists() for p in passed] == [False, False, True] * 2
    assert all(p.is_dir() for p in (*failed, running))


def test_runs_that_cannot_be_read_are_kept(runs: Path) -> None:
    strange, old, _ = [many_runs.one(runs, number) for number in range(3)]
    (strange / run_files.SETTINGS).write_text('{"a":' * 90_000)
    assert call(["prune", "--keep", "1", "--yes"]) == 0
    assert (strange.exists(), old.exists()) == (True, False)


def test_invalid_runs_are_deleted_only_if_they_had_a_planted_bug(runs: Path) -> None:
    folder = runs / "nightly"
    planted = [many_runs.one(folder, n, verdict=Valid.INVALID, planted_bug="no-dots") for n in range(3)]
    real = many_runs.one(folder, 9, verdict=Valid.INVALID)
    assert call(["prune", "--keep", "1", "--yes"]) == 0
    assert [p.exists() for p in planted] == [False, False, True]
    assert real.is_dir()


def test_failures_of_a_campaign_are_deleted_only_if_all_their_bugs_are_closed(runs: Path) -> None:
    folder = runs / "nightly"
    lost, both, unknown = (many_runs.one(folder, number, verdict=Valid.INVALID) for number in range(3))
    loss, panic = (
        make_failure("dynamo", "lost_writes", "lost"),
        make_failure("dynamo", "logs", "crash", "ring.Add"),
    )
    many_runs.add_campaign(folder, {lost: [loss], both: [loss, panic]})
    assert call(["prune", "--keep", "0", "--yes"]) == 0
    assert [run.is_dir() for run in (lost, both, unknown)] == [True, True, True]
    assert close_entry(lost, loss, [loss]) == ("lost", [])
    assert call(["prune", "--keep", "0", "--yes"]) == 0
    assert [run.is_dir() for run in (lost, both, unknown)] == [False, True, True]


def test_files_behind_links_are_not_deleted(runs: Path, tmp_path: Path) -> None:
    outside = [many_runs.one(tmp_path / "precious", number) for number in range(3)]
    runs.mkdir()
    (runs / "cart").symlink_to(tmp_path / "precious" / "cart")
    (runs / "nightly").mkdir()
    (runs / "nightly" / "cart").symlink_to(tmp_path / "precious" / "cart")
    linking, killed = (many_runs.one(runs, number, workload="set") for number in (1, 2))
    for each in (linking, killed):
        (each / "nodes").mkdir()
    (linking / "nodes" / "n1.log").symlink_to(tmp_path / "precious")
    (killed / "nodes" / ".n1.log-4711").touch()
    assert call(["prune", "--keep", "0", "--yes"]) == 0
    assert (linking.exists(), killed.exists()) == (True, False)
    assert all((each / run_files.RESULTS).is_file() for each in outside)


def test_a_missing_folder_is_reported_in_one_sentence() -> None:
    assert "there is no directory nowhere" in refused(["prune", "nowhere"])
