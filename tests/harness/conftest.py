"""Fixtures for tests of commands. The tests run in an empty directory, without settings from the environment."""

import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import fake_runner
import pytest

from sunder.harness.cli.main import call
from sunder.harness.config import plugins
from sunder.harness.config.objects import make_settings
from sunder.harness.core import execution
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.test import Test
from sunder.harness.judging import verdicts
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import determinism
from sunder.nemeses.fault import FAMILY


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """An empty working directory. The environment contains no settings."""
    monkeypatch.chdir(tmp_path)
    for variable in os.environ:
        if variable.startswith("SUNDER_"):
            monkeypatch.delenv(variable)
    return tmp_path


@pytest.fixture
def fake(alone: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    def run(test: Test, **more: Any) -> Result:
        return fake_runner.run(make_settings(test), test.schedule, **more)

    monkeypatch.setattr(execution, "run", run)
    monkeypatch.setattr(determinism, "confirm_failure", lambda _test, result: result)  # it would run for real
    monkeypatch.setattr(verdicts, "judge", fake_runner.judge)
    return fake_runner


@pytest.fixture(scope="session")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    runs = tmp_path_factory.mktemp("recorded") / "runs"
    assert call(["run", "--preset", "quiet", "--time", "1s", "--seed", "1", "--runs", str(runs)]) == 0
    return runs


@pytest.fixture
def calm(recorded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of a short run without anomalies. The working directory contains nothing else."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(recorded, "runs", symlinks=True)
    return Path("runs/latest").resolve()


@pytest.fixture
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """An empty working directory. Plugins that the test loads are removed afterwards."""
    known = [(registry, set(registry)) for _, registry in plugins.KINDS.values()]
    known += [(registry, set(registry)) for registry in (plugins.COMMANDS, plugins.FORMATS, plugins.DEFAULTS)]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(plugins.VARIABLE, "")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ".state"))
    before = set(sys.modules)
    path, faults = list(sys.path), set(CUSTOM_FAULTS)
    yield tmp_path
    sys.path[:] = path
    for name in set(sys.modules) - before:
        if name.startswith("own_"):
            del sys.modules[name]
    for name in set(CUSTOM_FAULTS) - faults:
        if not CUSTOM_FAULTS[name].__module__.startswith("sunder."):
            del CUSTOM_FAULTS[name], FAMILY[name]
    for registry, names in known:
        for name in set(registry) - names:
            del registry[name]
