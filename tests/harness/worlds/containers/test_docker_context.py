"""sunder uses the engine that `docker` uses."""

import json

import pytest
from docker import ContextAPI

from sunder.harness.worlds.containers.engine import LOCAL, NoEngine, engine, find_host


@pytest.fixture
def choose(monkeypatch, tmp_path):
    """Makes a context the current one. The context `rootless` exists, and nothing listens on its socket."""
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))

    def write(name):
        (tmp_path / "config.json").write_text(json.dumps({"currentContext": name}))

    write("default")
    ContextAPI.create_context("rootless", host=f"unix://{tmp_path}/own.sock")
    return write


def test_the_engine_is_that_of_the_current_context(choose, tmp_path):
    assert find_host() == LOCAL
    choose("rootless")
    with pytest.raises(NoEngine, match=f"answers at unix://{tmp_path}/own.sock"):
        engine()


def test_the_variable_wins_over_the_context(choose, monkeypatch):
    choose("rootless")
    monkeypatch.setenv("DOCKER_HOST", "unix:///other.sock")
    assert find_host() == "unix:///other.sock"


def test_a_missing_context_does_not_mean_the_default_engine(choose):
    choose("gone")
    with pytest.raises(NoEngine, match="context does not exist"):
        find_host()
