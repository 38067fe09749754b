"""Run folders: their files, their unique names, and reading them back."""

import shlex
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType
from xml.etree import ElementTree

import msgspec
import pytest
from commands import printed

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.campaign.render import junit
from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import list_failures
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording, create_folder, discard_folder
from sunder.harness.results.run_folder import SavedRun

NOON = datetime(2024, 5, 6, 12, 0, 0, tzinfo=UTC)


def finished(fake: ModuleType, seed: int, runs: str = "runs") -> tuple[Path, Settings]:
    settings = resolve({"seed": seed, "runs": runs})
    folder = create_folder(Path(runs), settings.title, seed, NOON)
    Recording(folder, settings, {"revision": "abc"}).save_all(fake.run(settings))
    return folder, settings


def test_a_finished_run_leaves_these_files_and_no_others(fake: ModuleType) -> None:
    folder, _ = finished(fake, 7)
    assert sorted(p.name for p in folder.iterdir()) == [
        "environment.json",
        "history.jsonl.gz",
        "nodes",
        "report.html",
        "results.json",
        "settings.json",
        "why.txt",
    ]
    assert (folder / "nodes" / "n1.log").read_text() == "started\n"


def test_two_runs_of_one_second_and_seed_get_two_folders(fake: ModuleType) -> None:
    first, _ = finished(fake, 7)
    second, _ = finished(fake, 7)
    assert second.name == f"{first.name}-2"
    assert (first / "history.jsonl.gz").read_bytes() == (second / "history.jsonl.gz").read_bytes()
    assert Path("runs/latest").resolve() == second.resolve()


def test_a_folder_reads_back_as_it_was_written(fake: ModuleType) -> None:
    folder, settings = finished(fake, 7)
    saved = run_folder.read_run(Path("runs/latest"))
    assert isinstance(saved, SavedRun)
    assert saved.settings == msgspec.structs.replace(settings, runs="runs")
    assert saved.result is not None
    assert saved.result.verdict is Valid.INVALID
    assert saved.result.fingerprints == ("lost_writes/lost",)
    assert saved.result.checks[0].anomalies[0].witness == (0, 2)
    assert saved.environment["duration_seconds"] == 0.25
    assert run_folder.read_run(folder / "history.jsonl.gz").folder == folder


def test_an_unfinished_run_folder_has_no_results(fake: ModuleType) -> None:
    assert run_folder.read_run(Recording.begin(resolve({"seed": 1})).folder).result is None


def test_a_run_with_a_fault_that_this_release_cannot_schedule_is_still_readable(fake: ModuleType) -> None:
    folder, _ = finished(fake, 1)
    settings = msgspec.json.decode((folder / "settings.json").read_bytes())
    schedule = "- {at: 1s, fault: crash-loop, nodes: n1}"
    (folder / "settings.json").write_bytes(msgspec.json.encode({**settings, "faults": schedule}))
    assert run_folder.read_run(folder).settings.faults == schedule


@pytest.mark.parametrize("file", ["settings.json", "results.json", "environment.json"])
def test_a_damaged_run_folder_is_refused_in_one_sentence(fake: ModuleType, file: str) -> None:
    folder, _ = finished(fake, 1)
    (folder / file).write_bytes(b"\x00{")
    with pytest.raises(UsageError, match=f"{file} cannot be read"):
        run_folder.read_run(folder)


def test_the_fault_schedule_is_saved_with_its_run(fake: ModuleType, tmp_path: Path) -> None:
    text = "# mine\n- {at: 1s, fault: kill, nodes: n1}\n"
    (tmp_path / "mine.yaml").write_text(text)
    out = printed(["run", "--verbose", "--faults", "mine.yaml", "--seed", "7"], 1).out
    saved = run_folder.read_run(Path("runs/latest").resolve())
    (tmp_path / "mine.yaml").unlink()
    command = next(line.split(maxsplit=1)[1] for line in out.splitlines() if line.startswith("repeat"))
    name = saved.folder.relative_to(tmp_path.resolve()) / "faults.yaml"
    assert command == f"sunder run --nemesis kill --faults {name} --seed 7"
    assert name.read_text() == text
    assert call(shlex.split(command)[1:]) == 1
    assert run_folder.read_run(Path("runs/latest")).settings == saved.settings


def test_a_file_is_written_atomically(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "results.json"
    run_folder.write_file(file, "old")

    def full(path: Path, mode: int) -> None:
        raise OSError("no space left on device")

    monkeypatch.setattr(Path, "chmod", full)
    with pytest.raises(OSError, match="no space"):
        run_folder.write_file(file, "new")
    assert file.read_text() == "old"
    assert [p.name for p in tmp_path.iterdir()] == ["results.json"]


def test_discarding_a_run_restores_the_link_latest(fake: ModuleType) -> None:
    first, _ = finished(fake, 1)
    second = create_folder(Path("runs"), "cart", 2, NOON)
    discard_folder(second)
    assert not second.exists()
    assert Path("runs/latest").resolve() == first.resolve()


def test_a_file_called_latest_is_left_alone(fake: ModuleType) -> None:
    Path("runs").mkdir()
    Path("runs/latest").write_text("mine")
    finished(fake, 1)
    assert Path("runs/latest").read_text() == "mine"


def test_an_unwritable_runs_directory_is_reported_in_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "runs").write_text("a file")
    with pytest.raises(UsageError, match="choose another folder with --runs"):
        create_folder(tmp_path / "runs", "cart", 1, NOON)


def test_a_fingerprint_is_checker_anomaly_and_system() -> None:
    bad = Verdict(checker="siblings", valid=Valid.INVALID)
    measured = Verdict(checker="cart", valid=Valid.INVALID, judged=False)
    for system, name in (("dynamo", "siblings/invalid"), ("redis", "siblings/invalid/redis")):
        assert [each.fingerprint for each in list_failures(system, [bad, measured])] == [name]


def test_junit_distinguishes_failures_errors_and_skipped_tests() -> None:
    cases = [junit.Case(group="g", name=v, verdict=v, message=f"why {v}") for v in Valid]
    suite = ElementTree.fromstring(junit.render("campaign", cases))[0]
    assert {k: suite.get(k) for k in ("tests", "failures", "errors", "skipped")} == {
        "tests": "4",
        "failures": "1",
        "errors": "1",
        "skipped": "1",
    }
    tags = {case.get("name"): [child.tag for child in case] for case in suite}
    assert tags == {"valid": [], "invalid": ["failure"], "unknown": ["skipped"], "harness-error": ["error"]}


def test_junit_survives_text_that_xml_cannot_hold() -> None:
    page = junit.render(
        "a\x00b", [junit.Case(group="<&>", name="\ud800", verdict=Valid.INVALID, text="\x1b[31m")]
    )
    suite = ElementTree.fromstring(page)[0]
    assert (suite.get("name"), suite[0].get("classname"), suite[0][0].text) == (
        r"a\x00b",
        "<&>",
        r"\x1b[31m",
    )


def test_results_contain_no_times_and_no_paths(fake: ModuleType) -> None:
    one, _ = finished(fake, 7, runs="one")
    two, _ = finished(fake, 7, runs="two")
    for file in ("history.jsonl.gz", "results.json"):
        assert (one / file).read_bytes() == (two / file).read_bytes()
