"""The limit for faults that destroy data, and how users can remove it."""

from typing import Any

import pytest
from building import declared_by, faults_of

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.nemeses.fault import Quiesce, Rollback, Rot, Wipe


@pytest.mark.parametrize(
    ("said", "message"),
    [
        (
            {"nemesis": "wipe", "options": {"w": 1}},
            "the only copy of a write that one node acknowledged: raise w, or add --set unrestricted=true",
        ),
        (
            {"nemesis": "rot", "workload": "sessions"},
            "one node acknowledged: choose a workload other than sessions, or add --set unrestricted=true",
        ),
        ({"nemesis": "rollback", "options": {"reap_after": "1s"}}, "if its tombstone was already removed"),
        ({"options": {"value_bytes": -1}}, "value_bytes cannot be -1: choose at least 0"),
        ({"options": {"log_segment_bytes": 3}}, "log_segment_bytes cannot be 3: choose at least 512"),
    ],
)
def test_faults_that_no_store_could_survive_are_rejected(said: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        resolve(said)


def test_the_option_unrestricted_lifts_the_budget_and_the_guarantees() -> None:
    kept = resolve({"nemesis": "wipe", "workload": "register"})
    lifted = resolve(
        {"nemesis": "wipe,rollback", "workload": "register", "options": {"w": 1}, "unrestricted": True}
    )
    assert declared_by(kept)["lost_writes"] == "causal"
    assert not {"lost_writes", "resurrection", "set_full", "cart"} & declared_by(lifted).keys()


def test_one_part_of_a_plan_destroys_one_node_unless_it_is_unrestricted() -> None:
    def hit(**more: Any) -> list[set[str]]:
        """The nodes that each part of the plan destroys."""
        settings = resolve({"nemesis": "wipe,rollback,rot", "workload": "register", **more})
        parts: list[set[str]] = [set()]
        for timed in faults_of(settings, 7):
            match timed.fault:
                case Quiesce():
                    parts.append(set())
                case Wipe(nodes) | Rollback(nodes) | Rot(nodes):
                    parts[-1] |= set(nodes)
                case _:
                    pass
        return parts

    assert [len(part) for part in hit()] == [1, 1]
    assert [len(part) for part in hit(options={"w": 3})] == [2, 2]
    assert [len(part) for part in hit(time="20s")] == [1]
    assert len(set[str]().union(*hit(unrestricted=True))) > 2


@pytest.mark.slow
def test_lost_writes_of_an_unrestricted_run_are_counted_but_not_invalid() -> None:
    wipe = "- {at: 1s, fault: wipe, nodes: all, for: 0.1s}"
    result = sunder.run(workload="register", faults=wipe, unrestricted=True, keys=100, time="2s", seed=1)
    losses = next(v for v in result.checks if v.checker == "lost_writes")
    assert not losses.judged and losses.evidence["lost_total"] > 0
