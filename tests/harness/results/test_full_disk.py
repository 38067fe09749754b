"""If the disk is full, some files are missing, but there is always a verdict."""

import errno
import json
import resource
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from commands import printed

from sunder.harness.cli.main import call
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.judging import run_files
from sunder.harness.results import output, run_folder
from sunder.harness.results.recording import Recording

FILES = (
    run_files.RESULTS,
    run_files.SETTINGS,
    run_files.ENVIRONMENT,
    run_files.REPORT,
    "n1.log",
)


@contextmanager
def file_limit(size: int) -> Iterator[None]:
    """Makes writes fail beyond this file size, as on a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def fill_disk_after_run(fake: Any, monkeypatch: pytest.MonkeyPatch, *files: str) -> None:
    """Makes these files impossible to write once the run has ended."""
    run, put = fake.run, run_folder.write_file
    ended: list[bool] = []

    def ends(*arguments: Any, **more: Any) -> Any:
        outcome = run(*arguments, **more)
        ended.append(True)
        return outcome

    def full(path: Path, content: bytes | str) -> None:
        if ended and path.name in files:
            raise OSError(errno.ENOSPC, "No space left on device")
        put(path, content)

    monkeypatch.setattr(fake, "run", ends)
    monkeypatch.setattr(run_folder, "write_file", full)


@pytest.mark.parametrize("files", [[run_files.RESULTS], ["n1.log"], FILES], ids="+".join)
def test_a_red_verdict_survives_a_file_that_cannot_be_written(
    fake: Any, files: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_disk_after_run(fake, monkeypatch, *files)
    out, err = printed(["run", "--seed", str(fake.INVALID)], 1)
    assert out.startswith("INVALID")
    assert "Traceback" not in err
    assert err.count("No space left on device") == 1
    [folder] = Path("runs/cart").iterdir()
    expected = {run_files.RESULTS, run_files.SETTINGS, run_files.REPORT} - set(files)
    assert expected <= {path.name for path in folder.iterdir()}


def test_the_exit_code_survives_a_log_file_on_a_full_disk(
    fake: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with open("/dev/full", "w") as full:
        monkeypatch.setattr(sys, "stdout", full)
        assert call(["run", "--seed", str(fake.INVALID)]) == 1
        monkeypatch.undo()
    assert capsys.readouterr().err.count("the result could not be printed: No space left on device") == 1


def test_other_commands_report_a_full_disk_in_one_sentence(
    fake: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", "x.svg")

    assert call(["run", "--seed", "1"]) == 0
    monkeypatch.setattr(run_folder, "read_run", full)
    told = printed(["explain", "runs/latest"], 255).err
    assert told == ("sunder: the disk is full and x.svg was not written: free some space and try again\n")


def test_a_disk_that_is_full_before_the_run_is_reported_in_one_sentence(
    fake: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any, **__: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    assert call(["run", "--seed", "1"]) == 0
    latest = Path("runs/latest").resolve()
    monkeypatch.setattr(run_folder, "write_file", full)
    told = printed(["run", "--seed", "2"], 254).err
    assert "No space left on device: choose another folder with --runs" in told
    assert Path("runs/latest").resolve() == latest


def test_a_planted_bug_without_space_for_its_copy_of_the_store_is_reported_in_one_sentence() -> None:
    with file_limit(1_000):
        told = printed(["run", "--plant", "no-dots"], 255).err
    assert told.startswith("sunder: cannot copy the code of sunder ([Errno 27] File too large: ")
    assert told.endswith("free some space, or set TMPDIR to another folder\n") and told.count("\n") == 1


@pytest.mark.slow
def test_a_history_that_outgrows_the_disk_is_judged_completely(tmp_path: Path) -> None:
    settings = resolve({"workload": "register", "time": "14s", "seed": 5, "nemesis": "kill"})
    whole = run_settings(settings)
    with file_limit(50_000):
        cut = run_settings(settings, folder=tmp_path)
        recording = Recording(tmp_path, settings)
        recording.save(cut)
    assert "is incomplete (File too large)" in " ".join(recording.problems)
    assert (tmp_path / run_files.HISTORY).stat().st_size == 50_000
    assert cut.recorded.journal == whole.recorded.journal
    assert (cut.verdict, cut.message) == (whole.verdict, whole.message)
    saved = run_folder.read_run(tmp_path).result
    assert saved is not None
    assert output.project(saved, output.SAVED) == output.project(whole, output.SAVED)


class FillingConnection(sqlite3.Connection):
    """Its disk is full as soon as a job has begun."""

    is_full = False

    def execute(self, sql: str, *values: Any) -> sqlite3.Cursor:
        if self.is_full and sql.startswith("INSERT"):
            problem = sqlite3.OperationalError("database or disk is full")
            problem.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise problem
        self.is_full |= "INTO begun" in sql
        return super().execute(sql, *values)


@pytest.mark.slow
@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize(("words", "code"), [(["--plant", "lww-wall-clock"], 1), ([], 255)])
def test_a_campaign_on_a_full_disk_still_reports_the_last_job(
    words: list[str], code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=FillingConnection))
    Path("campaign.yaml").write_text("{seeds: [1], defaults: {nemesis: none, time: 1s, keys: 1, nodes: 3}}")
    err = printed(["campaign", "campaign.yaml", *words], code).err
    assert "free some disk space" in err and "--resume" in err and "Traceback" not in err
    [summary] = Path("runs").glob("*/summary.json")
    assert json.loads(summary.read_text())["jobs"] == {"invalid" if words else "valid": 1}
