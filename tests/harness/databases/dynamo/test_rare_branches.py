"""Constants of the store that vary between seeds."""

import re
from pathlib import Path

import msgspec
import pytest

from sunder import store
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import build_test, run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import read_tuning
from sunder.harness.databases.dynamo import rare_branches
from sunder.store import exchange
from sunder.store.config import Config

SHORT = {"preset": "register", "time": "2s", "seed": 5}


def test_each_seed_changes_some_constants_within_their_ranges() -> None:
    known = rare_branches.constants()
    draws = [rare_branches.draw_constants(seed) for seed in range(200)]
    seen = {name: {drawn.get(name) for drawn in draws} for name in known}
    for name, constant in known.items():
        values = seen[name] - {None}
        assert max(constant.low, rare_branches.DRAWN_MIN.get(name, 0)) in values | {constant.default}
        assert all(constant.low <= value <= constant.high for value in values), name
        assert len(seen[name]) > 1, name
    assert all(5 < len(known) - len(drawn) < len(known) for drawn in draws)


def test_changed_constants_get_their_defaults_back() -> None:
    before = exchange.PAGE_BYTES
    with pytest.raises(ZeroDivisionError), rare_branches.changed_constants({"exchange.PAGE_BYTES": 1}):
        assert exchange.PAGE_BYTES == 1
        raise ZeroDivisionError
    assert before == exchange.PAGE_BYTES == rare_branches.constants()["exchange.PAGE_BYTES"].default


def test_no_file_copies_a_constant_that_may_change() -> None:
    names = {name.split(".")[1] for name in rare_branches.constants() if not name.startswith("config.")}
    copied = [
        (path.name, name)
        for path in Path(store.__path__[0]).glob("*.py")
        for words in re.findall(r"from sunder\.store\.\w+ import (\([^)]*\)|.*)", path.read_text())
        for name in re.findall(r"\w+", words)
        if name in names
    ]
    assert copied == []


@pytest.mark.slow
def test_a_replay_uses_the_recorded_constants_and_not_those_of_the_seed() -> None:
    first = run_settings(resolve({**SHORT, "options": {"exchange.PAGE_BYTES": 256}}))
    recorded = read_tuning(first.schedule)
    assert recorded["exchange.PAGE_BYTES"] == 256
    assert len(recorded) > 1
    assert run_settings(resolve(SHORT), first.schedule).recorded.journal == first.recorded.journal
    config = {k: v for k, v in first.schedule.config.items() if k != "options"}
    old = run_settings(resolve(SHORT), msgspec.structs.replace(first.schedule, config=config))
    assert read_tuning(old.schedule) == {}


def test_constants_can_stay_at_their_defaults() -> None:
    outcome = run_settings(resolve({**SHORT, "options": {"draw_constants": False}}))
    assert read_tuning(outcome.schedule) == {}


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"options": "exchange.PAGE_BITES=1"}, "did you mean 'exchange.PAGE_BYTES'"),
        ({"options": "exchange.PAGE_BYTES=1"}, "choose at least 32"),
        ({"options": "exchange.PAGE_BYTES=x"}, "whole number"),
        ({"options": "exchange.PAGE_BYTES=256", "world": "docker"}, "no effect in the world docker"),
    ],
)
def test_a_wrong_constant_is_refused(more: dict[str, str], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        resolve({"preset": "strict", **more})


def test_real_nodes_get_the_constants_of_their_configuration() -> None:

    settings = resolve({"preset": "actors", "world": "docker", "seed": 1})
    assert build_test(settings).database.config("n1", {"n1": ""}) == msgspec.structs.replace(
        build_test(resolve({"preset": "actors", "options": {"draw_constants": False}})).database.config(
            "n1", {"n1": ""}
        )
    )
    assert build_test(settings).database.config("n1", {"n1": ""}).clock_entries_max == 6
    assert Config(node="", peers={}).clock_entries_max == 10
