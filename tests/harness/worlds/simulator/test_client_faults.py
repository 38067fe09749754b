"""Faults on the clients of the built-in databases, which have no processes."""

from typing import Any

import pytest

import sunder
from sunder.history.history import Operation


def operations(*faults: dict[str, Any], **more: Any) -> list[Operation]:
    """Returns the operations of clients in a simulated run with these faults."""
    result = sunder.run(workload="register", faults=[*faults], time="4s", seed=1, **more)
    assert result.verdict == "valid", result
    return [*result.history.client]


def test_a_paused_client_does_nothing() -> None:
    done = operations({"at": "1s", "fault": "pause-clients", "clients": [0, 3], "for": "2s"})
    during = [op for op in done if op.complete and 1.01e9 < op.complete.time < 3e9]
    assert {op.invoke.process for op in during}.isdisjoint({0, 3}) and len(during) > 100
    assert {0, 3} <= {op.invoke.process for op in done if op.type == "ok" and op.invoke.time > 3e9}


def test_another_client_replaces_a_killed_one_whose_request_may_take_effect() -> None:
    clients = {*range(8)}
    done = operations({"at": "1s", "fault": "kill-clients", "clients": [*clients]})
    killed = [op for op in done if "the client was killed" in str(op.complete)]
    assert {op.invoke.process for op in killed} == clients and len(killed) == len(clients)
    uncertain = {op.invoke.process for op in killed if op.type == "info"}
    later = {op.invoke.process for op in done if op.type == "ok" and op.invoke.time > 2.5e9}
    assert uncertain and later.isdisjoint(uncertain)
    assert later >= clients - uncertain


@pytest.mark.slow
def test_a_killed_client_is_replaced_even_if_it_was_reading() -> None:
    """Clients of this workload read first, and do nothing else if that fails."""
    killed = {"at": "1s", "fault": "kill-clients", "clients": [2]}
    done = sunder.run(workload="cart", faults=[killed], time="4s", seed=1).history.client
    later = [op for op in done if op.type == "ok" and 2e9 < op.invoke.time < 4e9]
    assert [op for op in later if isinstance(op.invoke.process, int) and op.invoke.process % 10 == 2]


def test_no_client_reaches_a_node_that_is_cut_off() -> None:
    fault = {"at": "1s", "fault": "cut-off-clients", "nodes": "n2", "for": "2s"}
    during = [op for op in operations(fault) if 1.01e9 < op.invoke.time < 2.9e9]
    answered = {op.invoke.node for op in during if op.type == "ok" and op.complete and op.complete.time < 3e9}
    assert answered == {"n1", "n3", "n4", "n5"}


@pytest.mark.slow
def test_a_run_with_faults_on_clients_repeats_exactly() -> None:
    first, second = (sunder.run(nemesis="client", time="5s", rate=30, seed=3) for _ in range(2))
    assert first.history.events == second.history.events
