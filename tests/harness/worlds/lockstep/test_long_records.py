"""A store whose recovery skips long records, as a user meets it."""

import json
from pathlib import Path

import pytest
from commands import python

from sunder.harness.judging.run_files import find_history
from sunder.history.journal import read_journal
from sunder.nemeses.schedule import describe_damaged_value, read_value_limit

RUN = (
    "run --client tiny_store.py --world lockstep --nodes 1 --concurrency 2 --keys 8 --rate 100 --seed 1 --time 1s "
    "--recovery-time 2s --faults faults.yaml"
)

CHANGES = {  # it also refuses a value beyond its limit
    "if line.endswith(": "if len(line) < 2048 and line.endswith(",
    "            if value:\n": "            if len(str(value)) > 20_000:\n                raise ValueError\n            if value:\n",
}


@pytest.mark.nightly
def test_only_large_values_find_the_bug_and_the_small_run_keeps_them(tmp_path: Path) -> None:
    def sunder(words: str, code: int) -> str:
        done = python("-m", "sunder", *words.split(), at=tmp_path, COLUMNS="500")
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    code = Path(__file__).with_name("tiny_store.py").read_text()
    for old, new in CHANGES.items():
        assert old in code
        code = code.replace(old, new)
    (tmp_path / "tiny_store.py").write_text(code)
    (tmp_path / "faults.yaml").write_text("- {at: 0.7s, fault: kill, nodes: n1, for: 0.1s}")
    sunder(RUN, 0)
    assert "Crash" not in sunder(f"{RUN} --set large_values=true", 1)
    assert " bytes)" in sunder("shrink runs/latest --plugin tiny_store.py", 0)
    assert json.loads((tmp_path / "runs/latest/schedule.json").read_text())["value_bytes_max"] == 16_384 // 3
    assert json.loads((tmp_path / "runs/latest/settings.json").read_text())["large_values"]
    assert "need large_values=true" in sunder("explain runs/latest --plugin tiny_store.py --budget 0", 1)


@pytest.mark.parametrize(
    ("sent", "limit"),
    [
        pytest.param("value[:5000] if isinstance(value, str) else value", 4_096 // 3, marks=pytest.mark.slow),
        pytest.param("int(value)", 0, marks=pytest.mark.nightly),
    ],
    ids=["cuts text", "takes only numbers"],
)
def test_a_run_stays_below_the_limit_that_its_trial_has_found(tmp_path: Path, sent: str, limit: int) -> None:
    code = Path(__file__).with_name("tiny_store.py").read_text()
    (tmp_path / "tiny_store.py").write_text(code.replace("key, value)\n\n", f"key, {sent})\n\n"))
    words = RUN.replace("--faults faults.yaml", "--nemesis none --set large_values=true").replace(
        "1s", "0.3s"
    )
    done = python("-m", "sunder", *words.split(), at=tmp_path)
    assert done.returncode == bool(limit), done.stdout + done.stderr
    history = read_journal(find_history(tmp_path / "runs/latest"))
    assert (read_value_limit(history), bool(describe_damaged_value(history))) == (limit, bool(limit))
    said = (
        "Damaged value: a trial with 8,192 bytes failed: the value was acknowledged, but came back cut to 5,000"
        if limit
        else "large values, because a trial with 2,048 bytes failed: "
    )
    assert said in " ".join(done.stdout.split())
    again = python("-m", "sunder", "replay", "runs/latest", "--plugin", "tiny_store.py", at=tmp_path)
    assert "byte for byte" in again.stdout, again.stdout + again.stderr
    (tmp_path / "tiny_store.py").write_text(code)
    mended = python("-m", "sunder", "replay", "runs/latest", "--plugin", "tiny_store.py", at=tmp_path)
    assert " valid: all checks passed" in " ".join(mended.stdout.split()), mended.stdout + mended.stderr


def change_values(place: Path, how: str) -> None:
    code = Path(__file__).with_name("tiny_store.py").read_text()
    sent = f"{how} if isinstance(value, str) else value"
    (place / "tiny_store.py").write_text(code.replace("key, value)\n\n", f"key, {sent})\n\n"))


@pytest.mark.nightly
def test_changed_bytes_are_a_failure_and_no_limit(tmp_path: Path) -> None:
    change_values(tmp_path, "value[:600] + value[600:].upper()")
    words = RUN.replace("--faults faults.yaml", "--nemesis none --set large_values=true")
    done = python("-m", "sunder", *words.split(), at=tmp_path)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "changed after 600 of its" in " ".join(done.stdout.split())


@pytest.mark.nightly
def test_a_campaign_fails_for_cut_values_and_names_a_crash_that_never_happened(tmp_path: Path) -> None:
    change_values(tmp_path, "value[:5000]")
    store = tmp_path / "tiny_store.py"
    store.write_text(store.read_text().replace("; python3", "; timeout 1d python3"))
    defaults = "system: tiny, world: lockstep, nodes: 1, time: 1s, nemesis: none, large_values: true, crashed_start: true"
    (tmp_path / "night.yaml").write_text(f"defaults: {{{defaults}}}\nworkloads: register\nseeds: 1\n")
    done = python("-m", "sunder", "campaign", "night.yaml", "--plugin", "tiny_store.py", at=tmp_path)
    assert done.returncode == 1, done.stdout + done.stderr
    summary = json.loads((tmp_path / "runs/night/summary.json").read_text())
    assert "To fix: Damaged value" in summary["text"]
    assert "a crash in the first start" in str(summary["never"])
    assert "value_bytes_max" in (tmp_path / "runs/night/index.html").read_text()
