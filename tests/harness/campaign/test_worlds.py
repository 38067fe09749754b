"""A campaign builds its images first, and does not count that time."""

import time

import pytest

from sunder.harness.campaign import config
from sunder.harness.campaign.budget import Budget
from sunder.harness.campaign.worlds import prepare_worlds
from sunder.harness.common.errors import MachineProblem
from sunder.harness.worlds.containers.world import Docker


@pytest.fixture
def no_registry(monkeypatch):
    def fail(_world, _database):
        raise MachineProblem("no registry answers")

    monkeypatch.setattr(Docker, "prepare", fail)
    monkeypatch.setattr(Docker, "why_unavailable", lambda: "")


def plan(*, optional):
    parts = [{"worlds": "sim"}, {"worlds": "docker", "optional": optional}]
    return config.plan({"parts": parts}, name="night", source="night.yaml")


def test_an_optional_world_whose_image_cannot_be_built_is_left_out(no_registry):
    said = []
    assert {each.world for each in prepare_worlds(plan(optional=True), said.append).configurations} == {"sim"}
    assert said == ["no job of dynamo runs in containers: no registry answers"]


def test_a_world_that_the_user_has_asked_for_is_not_left_out(no_registry):
    with pytest.raises(MachineProblem, match="no registry answers"):
        prepare_worlds(plan(optional=False), print)


def test_the_clock_stands_still_during_a_build(monkeypatch):
    now = 10.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    budget = Budget(now, 100)
    left = budget.end.seconds_left
    with budget.paused():
        now += 70
        assert budget.describe().startswith("[0s of")
    assert budget.end.seconds_left == left
