"""Compiled code is cached in a writable folder, and reused."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from commands import python

from sunder.history import compiled

NEW = "kernels-00000000000000ff"

KERNELS = """
import sys
import numpy as np
from sunder.history import compiled
from sunder.history.compiled import kernel

compiled.report = print

@kernel
def inner(number, of):
    return number + of[0]

@kernel
def outer(of, narrow):
    return inner(0, of) + inner(8, of) + inner(len(of), of) + inner(narrow[0], of)

print(outer(np.ones(3, np.int64), np.ones(3, np.int32)))
"""


def run(tmp_path: Path, before: str = "", **places: str) -> list[str]:
    script = tmp_path / "kernels.py"
    script.write_text(before + KERNELS)
    done = subprocess.run(
        [sys.executable, "-B", "-W", "error", str(script)],
        env={k: v for k, v in os.environ.items() if k != "NUMBA_CACHE_DIR"}
        | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        | places,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


def test_without_a_writable_folder_code_is_not_cached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").write_text("")
    heard: list[str] = []
    monkeypatch.setattr(compiled, "report", heard.append)
    assert compiled.prepare_folder(tmp_path / "file", NEW) is None
    assert len(heard) == 1 and compiled.UNCACHED in heard[0]


@pytest.mark.nightly
def test_kernels_work_on_a_full_disk(tmp_path: Path) -> None:
    limit = "import resource\nresource.setrlimit(resource.RLIMIT_FSIZE, (2_000, 2_000))\n"
    unkept, compiling, result = run(tmp_path, limit, XDG_CACHE_HOME=str(tmp_path / "cache"))
    assert compiling == compiled.COMPILING
    assert f"(File too large): {compiled.UNCACHED}" in unkept
    assert result == run(tmp_path, XDG_CACHE_HOME=str(tmp_path / "other"))[-1]


@pytest.mark.parametrize(
    ("events", "cached", "kernels"),
    [
        (24_000, True, False),  # too small: loading numba would take longer than it saves
        (200_000, True, True),
        (200_000, False, False),  # too small: compiling would take longer than it saves
        (1_000_000, False, True),
    ],
)
def test_kernels_are_chosen_when_they_cost_less_than_plain_code(
    monkeypatch: pytest.MonkeyPatch, events: int, cached: bool, kernels: bool
) -> None:
    monkeypatch.setattr(compiled, "has_cached_kernels", lambda: cached)
    assert compiled.worthwhile(events) is kernels


def test_the_cache_counts_as_filled_when_it_has_a_kernel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compiled, "_cache_directory", lambda: tmp_path)
    assert not compiled.has_cached_kernels()
    (tmp_path / "checkers").mkdir()
    (tmp_path / "checkers" / "kernels.by_key-40.py311.nbi").write_bytes(b"")
    assert compiled.has_cached_kernels()


@pytest.mark.slow
def test_numba_cache_dir_is_respected(tmp_path: Path) -> None:
    room = tmp_path / "numba"
    first, again = (run(tmp_path, NUMBA_CACHE_DIR=str(room)) for _ in range(2))
    assert first == [compiled.COMPILING, "16"]
    assert again == ["16"]  # loaded from the cache: nothing is compiled
    assert [folder.name.rpartition("-")[0] for folder in room.iterdir()] == ["kernels"]


WITHOUT_NUMBA = """
import sys
sys.modules["numba"] = None
from sunder.history import compiled
from sunder.__main__ import main
compiled.worthwhile = lambda events: True
sys.exit(main())
"""


def test_without_numba_a_large_history_is_judged_and_names_the_extra(tmp_path: Path) -> None:
    steps = [["append", "x", 1], ["append", "x", 2], ["r", "x", [2, 2]]]
    events = [
        {"process": 0, "type": kind, "f": "txn", "value": [s]} for s in steps for kind in ("invoke", "ok")
    ]
    (tmp_path / "history.json").write_text(json.dumps(events))
    done = python("-c", WITHOUT_NUMBA, "check", "history.json", at=tmp_path)
    assert done.stdout.startswith("INVALID"), done.stdout + done.stderr
    assert done.stderr.count("-m pip install 'numba") == 1
