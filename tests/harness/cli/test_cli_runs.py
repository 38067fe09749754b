"""Tests complete runs in the simulator, started as users start them. Some are interrupted or killed."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml
from commands import count_lines, environment, python
from saved_runs import schedule_text

RED = ["run", "--plant", "no-dots", "--preset", "quiet", "--time", "3s", "--seed", "1"]


@pytest.fixture
def place(tmp_path: Path) -> Path:
    return tmp_path


def sunder(place: Path, *words: str, **more: str) -> subprocess.CompletedProcess[str]:
    return python("-m", "sunder", *words, at=place, **more)


def begin(place: Path, *words: str, **more: str) -> subprocess.Popen[str]:
    """Starts a long run and waits until it has written 500 events."""
    child = subprocess.Popen(
        [sys.executable, "-m", "sunder", *words],
        cwd=place,
        env=environment(**more),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    journal = place / "runs" / "latest" / "history.jsonl.gz"
    deadline = time.monotonic() + 600
    try:
        while not (journal.exists() and journal.stat().st_size > 10_000):
            assert child.poll() is None, "it ended before it was meant to"
            assert time.monotonic() < deadline, "it wrote too little"
            time.sleep(0.02)
    except AssertionError:
        child.kill()
        print(child.communicate())
        raise
    return child


def outcome(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    return json.loads(done.stdout)


@pytest.mark.slow
def test_a_seed_gives_the_same_bytes_whatever_the_hash_seed(place: Path) -> None:
    words = ["run", "--preset", "cart", "--time", "3s", "--seed", "4", "--json"]
    one = outcome(sunder(place, *words, PYTHONHASHSEED="1"))
    two = outcome(sunder(place, *words, PYTHONHASHSEED="2"))
    assert one["path"] != two["path"]
    for file in ("history.jsonl.gz", "results.json"):
        assert (place / one["path"] / file).read_bytes() == (place / two["path"] / file).read_bytes()


class Red(NamedTuple):
    """The result of a command that ran the store with a planted bug."""

    place: Path
    returncode: int
    stdout: str


@pytest.fixture(scope="module")
def red(tmp_path_factory: pytest.TempPathFactory) -> Red:
    place = tmp_path_factory.mktemp("red")
    (place / "tmp").mkdir()
    done = sunder(place, *RED, TMPDIR=str(place / "tmp"))
    return Red(place, done.returncode, done.stdout)


@pytest.mark.slow
def test_a_planted_bug_ends_red_with_a_witness_and_is_reproduced(red: Red) -> None:
    assert red.returncode == 1
    assert red.stdout.startswith("INVALID  siblings: ")
    witness = [
        line for line in red.stdout.splitlines() if line.startswith("    ") and "->" in line and "-" in line
    ]
    assert 1 <= len([line for line in witness if line.split()[0].isdigit()]) <= 8
    again = sunder(red.place, "replay", "runs/latest")
    assert again.returncode == 0
    assert again.stdout.startswith("REPRODUCED  byte for byte  ")


@pytest.mark.nightly
def test_a_run_continues_from_one_moment_with_several_seeds(red: Red) -> None:
    words = ["replay", str(red.place / "runs" / "latest"), "--until", "1s", "--branches"]
    done = sunder(red.place, *words, "2..3")
    assert done.returncode == 1
    assert done.stdout.endswith("2 of 2 branches are invalid\n")
    saved = [line.split()[-1] for line in done.stderr.splitlines() if line.startswith("sunder replay ")]
    assert len(saved) == 2
    again = sunder(red.place, "replay", saved[0])
    assert again.stdout.startswith("REPRODUCED  byte for byte  ")
    late = sunder(red.place, *words[:2], "--until", "3s", "--branches", "2")
    assert late.returncode == 254 and "choose an earlier time" in late.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("until", "told"),
    [
        ("1 s", "--until cannot be '1 s': write a duration such as"),
        ("1h", "choose a time between 0 and "),
        ("-1s", "choose more than 0s"),
    ],
)
def test_a_run_continues_only_from_a_moment_within_it(red: Red, until: str, told: str) -> None:
    wrong = sunder(red.place, "replay", "runs/latest", "--until", until, "--branches", "2")
    assert wrong.returncode == 254 and told in wrong.stderr


def test_a_run_that_fails_is_run_twice_and_its_folder_keeps_the_hash(red: Red) -> None:
    kept = red.place / "runs" / "latest"
    environment = json.loads((kept / "environment.json").read_bytes())
    assert environment["again"] == "same" and len(environment["trace"]) == 32


@pytest.mark.slow
def test_the_command_in_the_report_repeats_the_run(red: Red) -> None:
    report = red.place / re.findall("(?m)^report +(.*)", red.stdout)[0]
    [command] = re.findall("<code>(sunder run .*?)</code>", report.read_text())
    again = sunder(red.place, *command.split()[1:], "--runs", "others")
    assert again.stdout.splitlines()[0] == red.stdout.splitlines()[0]


@pytest.mark.slow
def test_a_red_run_ends_with_six_lines_and_one_command(red: Red) -> None:
    assert count_lines(re.split(r"\n(?=\S)", red.stdout, maxsplit=1)[1]) <= 6
    [command] = re.findall(" sunder (.*)", red.stdout)
    assert sunder(red.place, *command.split(), "--emit", "tests/regressions/test_it.py").returncode == 0
    [test] = (red.place / "tests" / "regressions").iterdir()
    assert "Found in the simulator by" in test.read_text()


def test_a_red_run_stays_red_when_its_saved_history_is_checked_by_the_clean_store(red: Red) -> None:
    assert sunder(red.place, "check", "runs/latest").returncode == 1


def test_a_planted_bug_leaves_no_copy_behind(red: Red) -> None:
    assert list((red.place / "tmp").iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_saves_its_history(place: Path, number: signal.Signals) -> None:
    child = begin(place, "run", "--time", "10m", "--seed", "1")
    child.send_signal(number)
    out, err = child.communicate(timeout=600)
    assert child.returncode == 130, err
    assert "Traceback" not in err
    assert "destroyed" not in err and "never awaited" not in err
    assert "Interrupted after" in out
    results = json.loads((place / "runs/latest/results.json").read_text())
    assert results["verdict"] in ("unknown", "invalid")
    if any(v["judged"] and v["valid"] == "valid" for v in results["results"]):
        assert "nothing was decided" not in out
    assert json.loads(schedule_text(place / "runs/latest"))["ops"]


@pytest.mark.slow
def test_an_interrupted_run_with_a_planted_bug_cleans_up(place: Path) -> None:
    (place / "tmp").mkdir()
    child = begin(
        place, "run", "--plant", "hint-pop-first", "--time", "10m", "--seed", "1", TMPDIR=str(place / "tmp")
    )
    child.send_signal(signal.SIGINT)
    child.communicate(timeout=600)
    assert child.returncode == 130
    assert list((place / "tmp").iterdir()) == []


@pytest.mark.slow
def test_the_history_of_a_run_that_was_killed_can_be_judged(place: Path) -> None:
    child = begin(place, "run", "--time", "10m", "--seed", "1")
    child.kill()
    child.communicate()
    judged = sunder(place, "check", "--json", "runs/latest")
    assert judged.returncode in (0, 1, 2), judged.stderr
    assert outcome(judged)["verdict"] == "unknown"


@pytest.mark.slow
def test_a_run_in_the_simulator_loads_no_docker(place: Path) -> None:
    script = (
        "import sys; from sunder.harness.cli.main import call; call(['run', '--time', '1s', '--nemesis', 'none', '--seed', '1'])\n"
        "print(sorted({'docker', 'requests'} & set(sys.modules)))"
    )
    assert python("-c", script, at=place).stdout.splitlines()[-1] == "[]"


@pytest.mark.slow
def test_dry_run_prints_the_faults_that_the_run_injects(place: Path) -> None:
    words = ["run", "--nemesis", "kill,pause", "--time", "10s", "--nemesis-interval", "2s", "--seed", "5"]
    plan = yaml.safe_load(sunder(place, *words, "--dry-run").stdout)
    assert not (place / "runs").exists()
    sunder(place, *words)
    schedule = json.loads(schedule_text(place / "runs/latest"))
    asked = [f["fault"]["fault"] for f in schedule["faults"]]
    heals = ("restart", "resume")  # the plan shows most of them as `for`
    assert [e["fault"] for e in plan if e["fault"] not in heals] == [tag for tag in asked if tag not in heals]
    assert len(plan) > 1


@pytest.mark.nightly
def test_a_campaign_in_the_simulator_finds_the_planted_bug_and_passes_the_clean_store(place: Path) -> None:
    (place / "campaign.yaml").write_text("{presets: quiet, seeds: 3, shrink: false, defaults: {time: 2s}}")
    for words, code in (([], 0), (["--plant", "no-dots"], 1)):
        done = sunder(place, "campaign", "campaign.yaml", *words)
        assert done.returncode == code, done.stdout + done.stderr
