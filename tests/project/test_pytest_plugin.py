"""The plugin for pytest, as a user's project sees it."""

import re
import shlex
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest
from commands import ROOT, python, run_tests

from sunder.pytest_plugin import Runner

PLUGIN = "sunder.pytest_plugin"

TESTS = """
import pytest
import sunder
from sunder.databases import Dynamo
from sunder.workloads import REGISTER

WEAK = {"isolation": "read-committed", "guaranteed_isolation": "strict-serializable"}
SHORT = {"nemesis": "none", "time": "2s", "nodes": 3}

@pytest.mark.sunder_seeds([3, 8])
def test_green(sunder_run, sunder_seed):
    test = sunder.Test(database=Dynamo(), world=sunder.Simulator(nodes=3), workload=REGISTER, time_seconds=1)
    assert sunder_run(test).seed == sunder_seed

def test_red(sunder_run):
    sunder_run(workload="append", options=WEAK, keys=2, **SHORT)

def test_known_bug(sunder_run):
    sunder_run(workload="append", options=WEAK, keys=2, expect="invalid", **SHORT)

def test_own_assertion(sunder_run):
    assert not sunder_run(workload="bank", **SHORT).history.events

def test_typo(sunder_run):
    sunder_run(workload="regster")
"""


def session(*arguments: str, at: Path) -> subprocess.CompletedProcess[str]:
    (at / "test_store.py").write_text(TESTS)
    return run_tests("-p", PLUGIN, "--strict-markers", *arguments, at=at, COLUMNS="300")


@pytest.mark.nightly
def test_a_failure_shows_its_witness_and_only_failures_keep_their_folders(tmp_path: Path) -> None:
    out = session("--junitxml=junit.xml", at=tmp_path).stdout
    assert "3 failed, 3 passed" in out, out
    assert re.search(r"^invalid: transactions: ", out, re.MULTILINE), out
    assert re.search(r"client \d+ via n\d", out), out
    assert "sunder: unknown workload 'regster': did you mean 'register'?" in out
    kept = sorted((tmp_path / "runs").glob("*/*-1/report.html"))
    assert [each.parts[-3] for each in kept] == ["txdb-append", "txdb-bank"]
    assert not (tmp_path / "runs" / "register").exists()
    assert f"report   {kept[0]}\n" in out
    assert f"test_own_assertion[seed1]  {kept[1]}\n" in out
    assert f'name="sunder_report" value="{kept[0]}"' in (tmp_path / "junit.xml").read_text()
    repeat = shlex.split(re.findall(r"^repeat   pytest (.*)", out, re.MULTILINE)[0])
    assert session(*repeat, "--collect-only", at=tmp_path).stdout.startswith(
        "test_store.py::test_red[seed1]\n"
    )


@pytest.mark.nightly
def test_all_workers_get_the_same_new_seeds(tmp_path: Path) -> None:
    out = session("-n2", "-rp", "--setup-only", "-kgreen", "--sunder-seeds=3 new", "-vv", at=tmp_path)
    assert out.returncode == 0, out.stdout
    seeds = {int(seed) for seed in re.findall(r"test_green\[seed(\d+)\]", out.stdout)}
    assert len(seeds) == 3 and not seeds & {1, 3, 8}, out.stdout


def test_the_plugin_is_installed_and_loads_nothing_else(tmp_path: Path) -> None:
    points = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]
    assert points["pytest11"] == {PLUGIN: PLUGIN}
    loaded = python("-c", f"import sys, {PLUGIN}; print(*sys.modules)", at=tmp_path).stdout.split()
    assert [name for name in loaded if name.startswith("sunder.")] == [PLUGIN]


def test_the_fixture_suggests_no_option_that_it_would_refuse(tmp_path: Path) -> None:
    def refuse(option: str) -> str:
        options: dict[str, Any] = {option: "no-dots"}
        with pytest.raises(pytest.fail.Exception) as failure:
            Runner(1, tmp_path, "")(**options)
        return str(failure.value)

    assert "use `sunder run --plant no-dots`" in refuse("plant")
    assert "planted_bug" not in refuse("planted") and "'seed'" not in refuse("sed")
