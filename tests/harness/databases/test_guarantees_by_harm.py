"""The guarantees of the built-in store depend on what the faults can do, and not on their names."""

from typing import Any

import pytest

import sunder
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.fault import add_fault

pytestmark = pytest.mark.usefixtures("workdir")

HARMS = {
    "partition": ("cut",),
    "kill": ("down",),
    "clock": ("clock",),
    "wipe": ("down", "wiped"),
    "rollback": ("down", "rolled-back"),
    "rot": ("down", "damaged"),
    "fsync": ("disk-error",),
    "disk-full": ("disk-full",),
}
ONLY_HINTS = {"options": {"anti_entropy": False, "read_repair": "off"}}
LWW, UNRESTRICTED = {"options": {"mode": "lww"}}, {"unrestricted": True}


def list_guarantees(family: str, settings: Any) -> dict[str, Any]:
    test = make_test(Settings(nemesis=(family,), seed=1, **settings))
    return sunder.Checks.of(test.database).guarantees_by_checker(test.workload)


def define(*harm: str) -> str:
    """Adds a fault of the user, and returns its name."""
    add_fault(type("Mine", (sunder.Fault,), {"inject": "true", "heal": "true", "harm": harm}), "mine.py")
    return "mine"


@pytest.mark.parametrize("family", HARMS)
def test_a_fault_of_the_user_leaves_the_guarantees_that_a_built_in_one_with_its_harm_leaves(
    family: str,
) -> None:
    for settings in (ONLY_HINTS, LWW, UNRESTRICTED):
        assert list_guarantees(define(*HARMS[family]), settings) == list_guarantees(family, settings)


@pytest.mark.parametrize(
    ("harm", "keeps_copies", "after", "may_lose_writes"),
    [
        (["cut"], True, "handoff", False),
        (["down"], True, "delivery", False),
        (["disk-full"], False, "delivery", False),
        (["members"], False, "delivery", False),
        ([], False, "delivery", False),
        (["disk-error"], False, "delivery", True),
        (["wiped"], False, "delivery", True),
        (["rolled-back"], False, "delivery", True),
        (["damaged"], False, "delivery", True),
    ],
)
def test_each_harm_takes_away_only_the_guarantees_that_it_can_break(
    harm: list[str], keeps_copies: bool, after: str, may_lose_writes: bool
) -> None:
    found = list_guarantees(define(*harm), ONLY_HINTS | UNRESTRICTED)
    assert ("durability" in found, found["convergence"]["after"]) == (keeps_copies, after)
    assert ("lost_writes" not in found) == may_lose_writes


@pytest.mark.parametrize(("harm", "rule"), [("clock", "lww-skewed"), ("cut", "lww")])
def test_the_last_writer_may_lose_only_if_clocks_can_differ(harm: str, rule: str) -> None:
    assert list_guarantees(define(harm), LWW)["lost_writes"] == rule
