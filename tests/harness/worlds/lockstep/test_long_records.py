"""A store whose recovery skips long records, as a user meets it."""

import json
from pathlib import Path

import pytest
from commands import python

RUN = (
    "run --client tiny_store.py --world lockstep --nodes 1 --concurrency 2 --keys 8 --rate 100 --seed 1 --time 1s "
    "--recovery-time 2s --faults faults.yaml"
)

CHANGES = {
    "if line.endswith(": "if len(line) < 2048 and line.endswith(",
    "port = PORT": "port, tolerance = PORT, sunder.Tolerance(value_bytes_max=5000)",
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
    sunder(f"{RUN} --large-values", 1)
    assert " bytes)" in sunder("shrink runs/latest --plugin tiny_store.py", 0)
    assert json.loads((tmp_path / "runs/latest/settings.json").read_text())["large_values"]
    assert "It needs large_values=true" in sunder("explain runs/latest --plugin tiny_store.py --budget 0", 1)
