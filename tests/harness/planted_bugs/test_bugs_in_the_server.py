"""Only real nodes run the store's server, so its planted bugs run in lockstep."""

import pytest
from other_process import run_one

import sunder
from sunder.harness.config.configuration import resolve


def test_a_bug_in_the_server_runs_in_lockstep_unless_the_user_names_a_world():
    assert resolve({"planted_bug": "server-skips-fsync"}).world == "lockstep"
    assert resolve({"planted_bug": "server-skips-fsync", "world": "docker"}).world == "docker"
    assert resolve({"planted_bug": "no-dots"}).world == "sim"


@pytest.mark.slow
def test_a_node_that_restarts_empty_is_noticed_although_the_others_repair_it():
    faults = "- {at: 2.2s, for: 0.1s, fault: kill, nodes: n1}"
    usual = {"workload": "register", "nodes": 3, "time": "3s", "rate": 10, "seed": 1, "faults": faults}
    result = run_one(resolve({"planted_bug": "server-truncates-on-open", **usual}))
    assert result.fingerprints == ("restarts/forgotten-write",), result.message


@pytest.mark.slow
def test_a_restarted_node_is_asked_for_the_copies_that_a_repair_has_brought():
    faults = """
    - {at: 0.1s, for: 1s, fault: partition, between: [[n1], [n2, n3]]}
    - {at: 5.2s, for: 0.1s, fault: kill, nodes: n1}
    """
    usual = {"workload": "register", "nodes": 3, "time": "6s", "rate": 20, "keys": 1_000, "seed": 1}
    history = sunder.run(**usual, world="lockstep", faults=faults).history
    missed = {op.key for op in history.select("put") if op.node != "n1" and 0.1e9 < op.invoke.time < 1e9}
    after = next(op for op in history.select_observations("stored") if op.node == "n1" and op.end_ns > 5.3e9)
    assert any(after.value.get(key) for key in missed)
