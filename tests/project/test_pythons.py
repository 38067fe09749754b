"""sunder works with the Python of conda-forge, which lacks some functions of `os`."""

import os
import subprocess
from pathlib import Path

import pytest
from commands import ROOT, TESTS, environment

from sunder.harness.common import exits

RUN = "run --client tiny_store.py --world lockstep --nodes 2 --rate 20 --keys 4 --time 3s --seed 1"


@pytest.mark.nightly
def test_the_first_commands_work(tmp_path: Path) -> None:
    prefix = tmp_path / "conda"
    variables = environment(PATH=f"{prefix}/bin:{os.environ['PATH']}", COLUMNS="500")

    def call(*words: str | Path, code: int = exits.VALID) -> str:
        done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == code and "Warning" not in done.stderr, done.stdout + done.stderr
        return done.stdout

    def sunder(words: str, code: int = exits.VALID) -> str:
        return call("python", "-m", "sunder", *words.split(), code=code)

    call("micromamba", "create", "-y", "-q", "-p", prefix, "-c", "conda-forge", "python>=3.14", "pip")
    call("python", "-m", "pip", "install", "--no-compile", "-e", ROOT)
    sunder("run --seed 1 --time 8s")
    assert "Too few copies" in sunder("run --plant hint-pop-first --seed 1", exits.INVALID)
    assert "ptrace work" in sunder("doctor --world lockstep")
    (tmp_path / "tiny_store.py").write_bytes((TESTS / "harness/worlds/lockstep/tiny_store.py").read_bytes())
    sunder(f"{RUN} --nemesis kill,power,client")
    assert "byte for byte" in sunder("replay runs/latest --plugin tiny_store.py")
