"""What a disk budget deletes, in which order, and what the pages say afterwards."""

import shutil
import sqlite3
import zlib
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import timedelta
from pathlib import Path

import click
import many_runs
import msgspec
import pytest
from campaign_scenes import LOST, PANIC, STALE
from commands import printed, refused
from kept_folders import list_dead_links, measure, read_rows, restore_old_nights
from tiny_projects import POWER_LOSSES, Project

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, evidence, log, render, retention, run_tree
from sunder.harness.campaign.disk_budget import DiskBudget
from sunder.harness.campaign.job import Job, name_run
from sunder.harness.campaign.old_runs import close_entry
from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.campaign.triage import triage
from sunder.harness.cli.options import FILE
from sunder.harness.common.errors import UsageError
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_folder import read_run

RUNS, FOLDER = Path("runs"), Path("runs/nightly")


@pytest.fixture(autouse=True)
def _work_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    FOLDER.mkdir(parents=True)


def make_plan(disk: str = "1GB") -> config.Plan:
    return config.plan({"seeds": 1, "disk": disk}, name="nightly", source="night.yaml")


def add_job(opened: log.Log, number: int, *failures: Failure) -> Path:
    verdict = Valid.INVALID if failures else Valid.VALID
    run = many_runs.one(FOLDER, number, verdict=verdict, nodes=3 + number % 5)
    (run / "capture.msgpack.gz").write_bytes(b"x" * 100_000)
    shown = tuple((each, each.kind) for each in failures)
    settings, name = Settings(seed=number, nodes=3 + number % 5), name_run(str(run))
    opened.append(Outcome(configuration="a", settings=settings, verdict=verdict, failures=shown, run=name))
    return run


def add_night(*jobs: list[Failure], base: str = "") -> list[Path]:
    """Adds a campaign with these failures in its jobs, and writes its page."""
    with log.open_log(FOLDER) as opened:
        at = many_runs.BEGAN + timedelta(minutes=(first := 100 * opened.campaign))
        opened.append(Started(name="nightly", at=at, first_seed=1, base=base), begins_campaign=True)
        runs = [add_job(opened, number, *each) for number, each in enumerate(jobs, first + 1)]
        opened.append((summary := triage(FOLDER, opened.records, {}, at)).report)
        render.write_progress(make_plan(), summary, "")
    return runs


def prune_all() -> list[Path]:
    return [each.path.relative_to(Path.cwd()) for each in retention.clean(RUNS, budget_bytes=0).deleted]


def test_passing_runs_go_first_then_closed_ones_and_never_the_last_evidence() -> None:
    old, closed, passed = add_night([LOST], [PANIC], [])
    close_entry(closed, PANIC, [PANIC])
    example, spare, last = add_night([LOST], [LOST], [])
    assert prune_all() == [passed, last, closed, FOLDER / "campaign-1.html", old, spare]
    assert example.is_dir()


def test_a_budget_deletes_no_more_than_it_must() -> None:
    runs = add_night([LOST], [LOST], [], [], [])
    budget = measure(RUNS) - 150_000
    printed(["prune", "--disk", f"{budget // 1000}KB", "--yes"])
    assert ([each.is_dir() for each in runs], measure(RUNS) <= budget) == (
        [True, True, False, False, True],
        True,
    )


def test_keep_counts_jobs_with_other_drawn_settings_together() -> None:
    runs = add_night([], [], [], [])
    with log.open_log(FOLDER) as opened:  # the end of the budget has stopped the last job
        stopped = name_run(str(many_runs.one(FOLDER, 9)))
        opened.append(Outcome(configuration="a", settings=Settings(seed=9), verdict=None, run=stopped))
    printed(["prune", "--keep", "1", "--yes"])
    assert [each.is_dir() for each in runs] == [False, False, False, True]


def test_a_failure_that_only_came_beside_another_keeps_a_run() -> None:
    *_, spare = add_night([LOST], [LOST, STALE], [LOST])
    assert prune_all() == [spare]


def test_the_check_of_a_pull_request_leaves_the_evidence_of_the_nights() -> None:
    runs = add_night([LOST]) + add_night([STALE], base="main")
    prune_all()
    assert all(each.is_dir() for each in runs)


def test_a_budget_that_is_too_small_says_so_and_keeps_the_runs_of_the_user() -> None:
    mine = [many_runs.one(each, 50, verdict=Valid.INVALID) for each in (RUNS, FOLDER)]
    mine.append(many_runs.one(RUNS, 51).rename(RUNS / "cart" / "my-baseline"))
    runs = add_night([LOST])
    said = printed(["prune", "--keep", "0", "--disk", "1KB", "--yes"]).err
    assert "more than its budget of 1.0 kB. sunder keeps the last evidence" in " ".join(said.split())
    assert all(each.is_dir() for each in (*mine, *runs))


def test_the_files_and_links_of_the_user_stay_with_their_runs() -> None:
    noted, with_link, small, linked, moved, plain, deep = add_night(*[[]] * 7)
    (deep / "nodes").mkdir(exist_ok=True)
    (small / "lost-0a1b2c").mkdir()
    (plain / "lost-0a1b2c").mkdir()
    page = '<a href="gone.html">mine</a>'
    files = [noted / "notes.md", small / "lost-0a1b2c/fix.patch", FOLDER / "campaign-0.html"]
    files += [RUNS / "index.html", FOLDER / "cart/notes.md", deep / "nodes/n1.md"]
    for each in files:
        each.write_text(page)
    (with_link / "nodes").symlink_to("/nowhere")
    (RUNS / "baseline").symlink_to(linked.absolute() / "report.html")
    (FOLDER / "mine").mkdir()
    moved = moved.rename(FOLDER / "mine" / moved.name)
    said = " ".join(printed(["prune", "--disk", "1KB", "--yes"]).err.split())
    assert "it has your notes.md" in said
    assert [each.is_dir() for each in (with_link, linked, moved, plain)] == [True, True, True, False]
    assert {each.read_text() for each in files} == {page}


@pytest.mark.parametrize("name", ["nodes/gdb.log", "client/todo.txt", "debug/notes.txt", ".notes-2027"])
def test_a_file_that_only_looks_like_one_of_sunder_is_the_user_s(name: str) -> None:
    [run] = add_night([])
    saved = read_run(run)
    (run / "client").mkdir()
    (run / "client/client.py.txt").touch()
    Recording(run, saved.settings, saved.environment).save(saved.result, {"nodes/db.log": b""})
    assert run_tree.find_own_file(run) is None
    (run / name).parent.mkdir(exist_ok=True)
    (run / name).touch()
    printed(["prune", "--disk", "1KB", "--yes"])
    assert (run / name).exists()


def test_a_file_that_the_run_has_written_is_not_the_user_s() -> None:
    saved = read_run(run := many_runs.one(RUNS, 1))
    Recording(run, saved.settings).save(saved.result, {"graph.dot": b""})
    assert prune_all() == [run]


def test_a_killed_prune_leaves_no_half_run_and_the_next_one_finishes(monkeypatch: pytest.MonkeyPatch) -> None:
    passed, example = add_night([], [LOST])

    def delete_one_file(folder: Path) -> None:
        (folder / "settings.json").unlink()
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(shutil, "rmtree", delete_one_file)
        prune_all()
    assert not passed.exists()
    printed(["prune", "--yes"])
    assert ([*example.parent.iterdir()], list_dead_links(FOLDER)) == ([example], [])


def test_a_campaign_and_another_prune_wait_for_a_prune() -> None:
    runs = add_night([], [])

    def begin_campaign() -> None:
        with log.lock(FOLDER):
            pass

    for command in (begin_campaign, prune_all):
        with ThreadPoolExecutor() as threads:
            with log.lock(FOLDER, is_brief=True):
                waiting = threads.submit(command)
                assert not wait([waiting], 0.1).done
            waiting.result()
    assert not any(each.exists() for each in runs)


def test_a_deleted_job_that_an_older_cache_brings_back_goes_again() -> None:
    restore_old_nights()
    with log.open_log(folder := RUNS / "tiny") as opened:
        job = folder / opened.select(Outcome)[-1].run
    forgotten, by_hand = job.with_name(f"{job.name}-2"), job.with_name("20280101T000000Z-1")
    for each in (forgotten, by_hand):
        shutil.copytree(job, each)
    prune_all()
    assert (forgotten.is_dir(), by_hand.is_dir()) == (False, True)


@pytest.mark.parametrize("small", ["", "lost-0a1b2c"])
def test_a_run_stays_until_a_campaign_has_recorded_the_new_failure_of_its_attempt(small: str) -> None:
    restore_old_nights()
    _, known, new = add_night([LOST], [LOST], [LOST])
    failed = next(RUNS.glob("tiny/tiny-register/*-3"))
    attempt = Path(shutil.copytree(failed, new / small / "attempts/cart" / failed.name))
    (attempt / "results.json").touch()
    prune_all()
    assert (known.is_dir(), new.is_dir()) == (False, True)


def test_older_pages_say_what_is_gone_and_have_no_dead_link() -> None:
    add_night([])
    add_night([LOST], [])
    add_night([LOST], [])
    printed(["prune", "--keep", "0", "--yes"])
    assert "(its run was deleted)" in read_rows(FOLDER / "campaign-1.html")[0]["result"]
    shutil.rmtree(next(FOLDER.glob("cart/*-101")))
    (FOLDER / "campaign-1.html").unlink()
    assert list_dead_links(FOLDER)
    printed(["prune", "--yes"])
    assert list_dead_links(FOLDER) == []
    page = (FOLDER / "campaign-2.html").read_text()
    assert all(each in page for each in ("Report (deleted)", "Its run was deleted.", "its page was deleted"))
    assert "deleted." not in (FOLDER / "index.html").read_text()


def test_a_run_stays_while_a_command_uses_it() -> None:
    used, other = add_night([], [])
    with click.Context(click.Command("replay")) as context:
        FILE.convert(str(used / "results.json"), None, context)
        assert "another command is using it" in " ".join(
            printed(["prune", "--keep", "0", "--yes"]).err.split()
        )
        assert (used.is_dir(), other.is_dir()) == (True, False)
    assert prune_all() == [used]


def test_nothing_goes_from_a_running_campaign_or_from_one_of_a_newer_release() -> None:
    add_night([], [])
    with log.lock(FOLDER):
        assert prune_all() == []
    with sqlite3.connect(FOLDER / log.FILE) as connection:
        row = zlib.compress(msgspec.msgpack.encode({"version": 99}))
        connection.execute("INSERT INTO record VALUES (1, 0, ?)", [row])
    connection.close()
    before = (FOLDER / log.FILE).read_bytes()
    assert (prune_all(), (FOLDER / log.FILE).read_bytes()) == ([], before)


def test_a_campaign_keeps_its_budget_after_each_job_and_leaves_other_runs_alone() -> None:
    mine = many_runs.one(RUNS, 1)
    add_night([LOST])
    with log.lock(FOLDER), log.open_log(FOLDER) as opened:
        (budget := DiskBudget(make_plan("1500KB"), opened)).begin()
        shrunk, running = add_job(opened, 2, LOST), many_runs.one(FOLDER, 3)
        opened.begin(Job(settings=Settings(), folder=str(running)))
        for number in range(4, 30):
            folder = (
                FOLDER / "cart" / f"{many_runs.BEGAN + timedelta(minutes=number):%Y%m%dT%H%M%SZ}-{number}"
            )
            budget.watch([str(shrunk), str(folder)])
            assert add_job(opened, number, *[LOST][: number % 2]) == folder
            assert measure(FOLDER) <= 1_500_000
    assert all(each.is_dir() for each in (mine, shrunk, running))


@pytest.mark.parametrize("runs", [RUNS, FOLDER], ids=["beside", "inside"])
def test_a_campaign_neither_counts_nor_deletes_the_runs_of_another(runs: Path) -> None:
    theirs = [*add_night([LOST], [LOST], []), *add_night([]), FOLDER / "campaign-1.html"]
    plan = config.plan({"seeds": 1, "disk": "200KB"}, name="quick", source="quick.yaml", runs=str(runs))
    mine = many_runs.one(plan.folder, 1)
    with log.open_log(plan.folder) as opened:
        (budget := DiskBudget(plan, opened)).begin()
    assert all(each.exists() for each in (*theirs, mine))
    assert budget.describe_deleted() == ""


def test_a_campaign_says_what_it_has_deleted(capsys: pytest.CaptureFixture[str]) -> None:
    add_night([LOST], [LOST], [], [])
    add_night([LOST])
    with log.open_log(FOLDER) as opened:
        (budget := DiskBudget(make_plan("10KB"), opened)).begin()
    said = "2 runs without a failure, 1 page, 2 further runs of open failures ("
    assert budget.describe_deleted().startswith(said)
    assert f"to keep runs/nightly within 10.0 kB, deleted {said}" in " ".join(capsys.readouterr().err.split())


def test_a_campaign_makes_room_for_its_first_jobs() -> None:
    runs = add_night(*[[]] * 10)
    with log.open_log(FOLDER) as opened:
        (budget := DiskBudget(make_plan("2MB"), opened)).begin()
        assert runs[0].is_dir()
        assert budget.watch(str(FOLDER / f"cart/{each}") for each in range(8))
    assert measure(FOLDER) + 8 * measure(runs[-1]) <= 2_000_000


@pytest.mark.parametrize("size", ["500", "much", "-1GB", ""])
def test_a_budget_needs_a_number_and_a_unit(size: str) -> None:
    assert "write a size with its unit" in refused(["prune", f"--disk={size}"])
    with pytest.raises(UsageError, match="write a size with its unit"):
        make_plan(size)


def test_a_log_from_elsewhere_restores_nothing_outside_its_folder() -> None:
    (outside := Path("outside")).mkdir()
    (FOLDER / "link").symlink_to(outside.absolute())
    with log.open_log(FOLDER) as opened:
        runs = "../../outside", str(outside.absolute()), "link/run", "cart/run"
        opened.replace_copies({each: {"faults.yaml": b"", "../../../../outside/x": b""} for each in runs})
        evidence.restore_copies(opened)
    assert [*outside.iterdir()] == []


def test_a_copied_folder_uses_the_notes_of_the_project_in_the_working_directory() -> None:
    Path("sunder.yaml").touch()
    with log.open_log(FOLDER) as opened:
        opened.append(
            Started(name="a", at=many_runs.BEGAN, first_seed=1, notes_file="../../sunder.bugs.json")
        )
    with log.open_log(shutil.copytree(FOLDER, Path("downloads/sunder/nightly"))) as opened:
        assert opened.find_notes() == Path("sunder.bugs.json")


@pytest.mark.slow
def test_the_log_alone_repeats_an_open_failure_on_another_build(tmp_path: Path) -> None:
    keys = POWER_LOSSES | {"seeds": 1, "shrink": False, "again": 0, "self_test": 0, "disk": "10KB"}
    project = Project(tmp_path, "tiny", "no-sync", keys)
    assert "more than its budget of 10.0 kB" in project.campaign(code=1).said
    kept = (project.results / log.FILE).read_bytes()
    shutil.rmtree(project.results)
    project.results.mkdir()
    (project.results / log.FILE).write_bytes(kept)
    project.configure(nightly=keys | {"defaults": {"nemesis": "none"}})
    project.commit("Change something else", "no-sync stale-never")
    assert "Its run still fails" in project.campaign(code=1).said
    assert (project.results / project.entries[0]["report"]).is_file()
    assert list_dead_links(project.results) == []
