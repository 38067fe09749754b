"""Tests complete runs in the simulator, started as users start them. Some are interrupted."""

import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from commands import environment, printed, python, refused
from saved_runs import schedule_text

RED = ["run", "--plant", "no-dots", "--preset", "quiet", "--time", "3s", "--seed", "1"]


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


@pytest.mark.slow
def test_a_planted_bug_ends_red_with_a_witness_and_is_reproduced(alone: Path) -> None:
    (alone / "tmp").mkdir()
    red = sunder(alone, *RED, TMPDIR=str(alone / "tmp"))
    assert red.returncode == 1 and red.stdout.startswith("INVALID  siblings: ")
    assert 1 <= len(re.findall(r"(?m)^ +\d+ .*->", red.stdout)) <= 8
    assert list((alone / "tmp").iterdir()) == [], "the copy with the bug is left"
    assert json.loads(Path("runs/latest/environment.json").read_bytes())["again"] == "same"
    assert "as siblings" in Path("runs/latest/why.txt").read_text()
    printed(["check", "runs/latest"], 1)
    assert sunder(alone, "replay", "runs/latest").stdout.startswith("REPRODUCED  byte for byte  ")


@pytest.mark.nightly
def test_a_run_continues_from_one_moment_with_several_seeds(alone: Path) -> None:
    sunder(alone, *RED)
    words = ["replay", str(alone / "runs" / "latest"), "--until", "1s", "--branches"]
    done = sunder(alone, *words, "2..3")
    assert done.returncode == 1
    assert done.stdout.endswith("2 of 2 branches are invalid\n")
    saved = [line.split()[-1] for line in done.stderr.splitlines() if line.startswith("sunder replay ")]
    assert len(saved) == 2
    again = sunder(alone, "replay", saved[0])
    assert again.stdout.startswith("REPRODUCED  byte for byte  ")
    late = sunder(alone, *words[:2], "--until", "3s", "--branches", "2")
    assert late.returncode == 254 and "choose an earlier time" in late.stderr


@pytest.mark.parametrize(("until", "told"), [("1 s", "a duration"), ("1h", "between 0"), ("-1s", "than 0s")])
def test_a_run_continues_only_from_a_moment_within_it(calm: Path, until: str, told: str) -> None:
    assert told in refused(["replay", str(calm), "--until", until, "--branches", "2"])


@pytest.mark.slow
def test_an_interrupted_run_saves_its_history(alone: Path) -> None:
    (temporary := alone / "tmp").mkdir()
    child = begin(
        alone, "run", "--plant", "hint-pop-first", "--time", "10m", "--seed", "1", TMPDIR=str(temporary)
    )
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=600)
    assert child.returncode == 130, err
    assert "Traceback" not in err
    assert "destroyed" not in err and "never awaited" not in err
    results = json.loads((alone / "runs/latest/results.json").read_text())
    assert results["verdict"] in ("unknown", "invalid")
    if any(v["judged"] and v["valid"] == "valid" for v in results["results"]):
        assert "nothing was decided" not in out
    assert json.loads(schedule_text(alone / "runs/latest"))["ops"]
    assert list(temporary.iterdir()) == [], "the copy with the bug is left"
