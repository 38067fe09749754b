"""The failure stories in examples pass, and fail with the planted bugs that their page names."""

from typing import Any

import pytest
import yaml
from commands import ROOT
from other_process import run_one

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve

CAMPAIGNS = {"dynamo-campaign"}
STORIES = {file.stem: file for file in (ROOT / "examples").glob("*.yaml") if file.stem not in CAMPAIGNS}
LONG = {"second-failure"}


def story(name: str) -> dict[str, Any]:
    return yaml.safe_load(STORIES[name].read_text())


@pytest.mark.parametrize(
    "name", [pytest.param(s, marks=pytest.mark.nightly) if s in LONG else s for s in sorted(STORIES)]
)
def test_every_story_is_valid(name: str) -> None:
    outcome = run_settings(resolve({"seed": 1}, file=story(name)))
    assert outcome.verdict is Valid.VALID, outcome.message


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("name", "planted_bug", "checker"),
    [
        ("primary-replica-failure", "never-unsuspect", "convergence"),
        ("stale-rejoin", "lww-wall-clock", "lost_writes"),
        ("hot-key", "lww-wall-clock", "set_full"),
    ],
)
def test_a_planted_bug_fails_its_story(name: str, planted_bug: str, checker: str) -> None:
    result = run_one(resolve({"seed": 1, "planted_bug": planted_bug}, file=story(name)))
    assert result.verdict is Valid.INVALID, result.error
    assert any(f.startswith(f"{checker}/") for f in result.fingerprints), result.fingerprints
