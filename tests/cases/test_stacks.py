"""Tests the stacks of `sunder explain` on real programs, and where `sunder debug` stops."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from commands import ROOT, python

JOURNAL, RAFT = Path(__file__).parent / "inputs/one-journal", ROOT / "tests/benchmarks/raft"

RUN = "run --seed 1 --rate 40 --concurrency 3 --keys 1 --time 1.5s --recovery-time 1s"
KILL = "[{at: 1s, fault: kill, nodes: n1, for: 0.1s}]"
FAILED_SYNC = "[{at: 0.3s, fault: error-at-failpoint, nodes: n1, failpoint: 'before *sync *', for: 0.2s}]"
EXPLAIN = "explain runs/latest --budget 0"
TRUNCATION = "load (server.c:25) ← main (server.c:68)"


def sunder(place: Path, words: str, *more: str, **variables: str) -> str:
    done = python("-m", "sunder", *words.split(), *more, at=place, COLUMNS="500", **variables)
    assert "Traceback" not in done.stderr, done.stderr
    return done.stderr + done.stdout


def copy_journal(place: Path, form: str) -> None:
    """Provides the server in C. It is built only once, so that a test can replace it."""
    shutil.copytree(JOURNAL, place, dirs_exist_ok=True)
    project = place / "sunder.yaml"
    project.write_text(re.sub("build: .*\n", "", project.read_text()).replace("correct", form))
    build(place, "-g")


def fail(place: Path, form: str, faults: str) -> Path:
    copy_journal(place, form)
    assert "INVALID" in sunder(place, RUN, "--faults", faults)
    return place


def build(place: Path, flag: str) -> None:
    subprocess.run(["cc", flag, "-O0", "-pthread", "-o", "server", "server.c"], cwd=place, check=True)


@pytest.mark.slow
def test_the_stack_needs_a_debugger_and_symbols_and_is_taken_once(tmp_path: Path) -> None:
    fail(tmp_path, "forgets", KILL)
    told = sunder(tmp_path, EXPLAIN, PATH=str(hide_gdb(tmp_path)))
    assert "No stack:\n    gdb is not installed: install the package gdb.\n" in told and "truncated" in told

    build(tmp_path, "-s")
    assert "server has no symbols: build it with -g, and do not strip it." in sunder(tmp_path, EXPLAIN)

    build(tmp_path, "-g")
    assert re.search(
        rf"Stack of server on n1 at \S+ s:\n +{re.escape(TRUNCATION)}\n", sunder(tmp_path, EXPLAIN)
    )
    again = sunder(tmp_path, EXPLAIN, "--json")
    assert [each["function"] for each in json.loads(again)["stacks"]["frames"]] == ["load", "main"]
    for name in ("why.txt", "report.html"):
        assert TRUNCATION in (tmp_path / "runs/latest" / name).read_text()


def hide_gdb(place: Path) -> Path:
    """Returns a folder with all other programs."""
    (folder := place / "programs").mkdir()
    programs = {each.name: each for path in os.get_exec_path()[::-1] for each in Path(path).glob("*")}
    for name in programs.keys() - {"gdb"}:
        (folder / name).symlink_to(programs[name])
    return folder


@pytest.mark.nightly
def test_gdb_stops_at_the_decisive_event_and_a_capsule_runs_only_if_asked(tmp_path: Path) -> None:
    fail(tmp_path, "forgets", KILL)
    (tmp_path / "script").write_text("backtrace")
    told = sunder(tmp_path, "debug runs/latest --script script")
    assert "in the thread that truncates /var/lib/sunder/journal" in told
    assert "in load () at server.c:25" in told and "byte for byte" in told

    sunder(tmp_path, "capsule runs/latest -o bug.sunder")
    told = sunder(tmp_path, "explain bug.sunder --budget 0")
    assert "replaying" not in told and "is repeated only if you ask for it" in told


@pytest.mark.nightly
def test_a_replay_that_goes_another_way_gives_no_stack(tmp_path: Path) -> None:
    source = fail(tmp_path, "forgets", KILL) / "server.c"
    source.write_text(source.read_text().replace("!fsync(file);", "!fsync(file) && !fsync(file);"))
    build(tmp_path, "-g")
    assert "No stack:\n    The replay has gone another way" in sunder(tmp_path, EXPLAIN)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("form", "line"),
    [
        ("keeps-lock", r"\d+ x waits for a lock: \w+ \(server.c:\d+\) ← serve \(server.c:\d+\)"),
        ("asserts-later", r"put \(server.c:35\) ← serve \(server.c:5[78]\)"),
    ],
)
def test_a_hang_and_a_crash_in_c_have_their_stacks(tmp_path: Path, form: str, line: str) -> None:
    assert re.search(f"(?m)^ +{line}$", sunder(fail(tmp_path, form, FAILED_SYNC), EXPLAIN))


@pytest.mark.nightly
def test_explain_prefers_the_small_run(tmp_path: Path) -> None:
    fail(tmp_path, "forgets", KILL)
    whole = str((tmp_path / "runs/latest").resolve())
    sunder(tmp_path, "shrink runs/latest --budget 20s")
    told = sunder(tmp_path, "explain --budget 0", whole)
    assert re.search(r"(?m)^This explains the small run runs/\S+-small/", told) and TRUNCATION in told
    assert "small run" not in sunder(tmp_path, "explain --budget 0 --anomaly 1", whole)


@pytest.mark.nightly
def test_a_campaign_shows_the_stack_of_each_bug_that_it_has_shrunk(tmp_path: Path) -> None:
    copy_journal(tmp_path, "forgets")
    settings = f"{{time: 1.5s, rate: 40, concurrency: 3, keys: 1, faults: {KILL}}}"
    (tmp_path / "campaign.yaml").write_text(f"name: night\nseeds: 1\nworkers: 1\nsettings: {settings}")
    sunder(tmp_path, "campaign campaign.yaml --plugin sunder.yaml")
    assert f"<code>{TRUNCATION}</code>" in (tmp_path / "runs/night/index.html").read_text()
    [saved] = tmp_path.glob("runs/night/**/stacks.json")
    assert TRUNCATION in saved.with_name("report.html").read_text()
    told = sunder(tmp_path, "explain --budget 0", str(saved.parent.parent))
    assert TRUNCATION in told and "replaying" not in told


def patch_raft(place: Path, patch: str) -> None:
    shutil.copytree(RAFT, place, dirs_exist_ok=True)
    subprocess.run(["patch", "--silent", "-p1", "-i", patch], cwd=place, check=True)


@pytest.mark.nightly
def test_the_stack_in_go_has_the_function_that_destroyed_the_copy(tmp_path: Path) -> None:
    patch_raft(tmp_path, "bugs/log-rewritten-in-place.patch")
    recipe = yaml.safe_load((RAFT / "bugs/log-rewritten-in-place.yaml").read_text())
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(recipe["defaults"] | recipe["settings"][0]))
    assert "INVALID" in sunder(tmp_path, "run --plugin sunder.yaml --config run.yaml --seed 2")
    told = sunder(tmp_path, f"{EXPLAIN} --plugin sunder.yaml")
    assert re.search(r"at \S+ s:\n +Disk.ReplaceLog \(disk.go:135\) ← Raft\.", told)


@pytest.mark.nightly
def test_the_holder_of_a_lock_in_go_stands_among_all_that_wait_for_it(tmp_path: Path) -> None:
    patch_raft(tmp_path, "health/failed-sync-keeps-lock.patch")
    sunder(tmp_path, f"{RUN} --nodes 3 --time 4s --recovery-time 4s --faults", FAILED_SYNC)
    told = sunder(tmp_path, EXPLAIN)
    assert re.search(r"\d\d x waits for a lock: Raft.onAppend \(raft.go:\d+\)", told)
    assert re.search(r" 1 x waits forever: Disk.Sync \(disk.go:145\) ← Raft.onAppend", told)
