"""Processes share what their probes have found, unless it is a problem or old."""

import time

import pytest

from sunder.harness.worlds.containers import recent_probes


@pytest.fixture
def ask(monkeypatch, tmp_path):
    """Asks as a new process would. The probe would now find `truth`."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", "unix:///one.sock")

    def ask(truth):
        monkeypatch.setattr(recent_probes, "_own", {})
        return recent_probes.recall("fuse", lambda: truth, lambda answer: answer == "works")

    return ask


def test_a_problem_is_examined_again_and_a_success_is_not(ask):
    assert [ask("missing"), ask("works"), ask("not probed")] == ["missing", "works", "works"]


def test_an_answer_does_not_hold_for_another_engine(ask, monkeypatch):
    ask("works")
    monkeypatch.setenv("DOCKER_HOST", "unix:///other.sock")
    assert ask("missing") == "missing"


def test_an_answer_expires(ask, monkeypatch):
    ask("works")
    later = time.time() + recent_probes.FRESH_S + 1
    monkeypatch.setattr(time, "time", lambda: later)
    assert ask("missing") == "missing"
