"""The checkers find every anomaly that is put into a valid history. The valid histories come from the simulator."""

from functools import cache
from random import Random
from typing import Any

import pytest
from mutations import MUTATIONS, Mutation

from sunder.checkers import running
from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.history.history import History

SETTINGS: dict[str, dict[str, Any]] = {
    "register": {"nemesis": "partition,kill,pause"},
    "deletes": {"nemesis": "partition,pause"},
    "sessions": {"nemesis": "partition,pause", "options": {"sloppy": False, "pr": 2, "pw": 2}},
    "set": {"nemesis": "partition,kill,pause"},
    "cart": {"nemesis": "partition,kill,pause"},
}
PLACES = 12
"""The maximum number of changed histories that are tested for each mutation and seed."""


@cache
def valid_history(workload: str, seed: int) -> History:
    """Returns the history of a short run with faults. It depends only on the arguments."""
    plain = {"time": "4s", "nemesis_interval": "1s", "rate": 50, "keys": 6}
    more = SETTINGS[workload]
    outcome = run_settings(resolve({**plain, **more, "workload": workload, "seed": seed}))
    return outcome.history


def kinds(name: str, mutation: Mutation, seed: int) -> int:
    """Applies the mutation in several places, and checks that each anomaly is found. Returns the number of places."""
    history = valid_history(mutation.of, seed)
    before = running.run_checker(mutation.checker, history)
    if before.valid is not Valid.VALID:
        return 0
    cases = list(mutation.make(history))
    tried = Random(f"{name} {seed}").sample(cases, min(PLACES, len(cases)))
    for case in tried:
        verdict = running.run_checker(mutation.checker, case.history)
        if mutation.checker == "faults":
            assert (verdict.valid, verdict.reason[:10]) == (Valid.UNKNOWN, "not tested")
            continue
        assert verdict.valid is Valid.INVALID, (name, case.key, case.id, verdict)
        found = [a for a in verdict.anomalies if a.kind in mutation.kind.split() and a.key == case.key]
        assert found, (name, case.key, case.id, verdict)
        if case.id is not None:
            assert any(str(case.id) in a.message for a in found), (name, case.key, case.id, found)
        if mutation.alone:
            assert len(verdict.anomalies) == len(found) == 1, (name, case.key, case.id, verdict)
    return len(tried)


@pytest.mark.parametrize("name", MUTATIONS)
def test_a_change_in_a_valid_history_is_found(name: str) -> None:
    assert kinds(name, MUTATIONS[name], 3)
