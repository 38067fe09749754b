"""The others must accept writes while one node is away, or half alive, if the database declares that."""

from typing import Any

import pytest

from sunder.checkers.health.failover import find_missed_failovers
from sunder.history.history import History
from sunder.history.op import Header, Op

SECOND = 10**9
BOTH = ["deaf", "hung-disk"]
DEAF = "partition", {"blocked": [["n2", "n1"], ["n3", "n1"]]}
MUTE = "partition", {"blocked": [["n1", "n2"], ["n1", "n3"]]}
HUNG = "slow-fsync", {"nodes": ["n1"], "factor": 10**6}
SLOW = "slow-fsync", {"nodes": ["n1"], "factor": 60}
DEAD = "kill", {"nodes": ["n1"]}


def judge(fault: tuple[str, Any], declared: list[str], last: Any = "fail") -> list[str]:
    """Clients write through all nodes for 12 s after the fault. Only the `last` write may succeed."""
    guarantees = {"availability": {"failover_seconds_max": 10, "failover_if": declared}}
    events = [
        Op("nemesis", "invoke", fault[0], value=fault[1]),
        Op("nemesis", "ok", fault[0], value={"verified": True}),
    ]
    for at in range(1, 13):
        where = {"node": f"n{1 + at % 3}", "time": at * SECOND}
        events += [Op(0, each, "put", "k", at, **where) for each in ("invoke", last if at == 12 else "fail")]
    events += [Op("nemesis", each, "heal", time=13 * SECOND) for each in ("invoke", "ok")]
    history = History(Header(nodes=("n1", "n2", "n3"), guarantees=guarantees), events)
    return [each.message for each in find_missed_failovers(history)]


@pytest.mark.parametrize(("fault", "state"), [(DEAF, "deaf"), (HUNG, "hung-disk")])
def test_a_half_alive_node_counts_as_away_and_the_message_says_how_to_declare_less(
    fault: Any, state: str
) -> None:
    [message] = judge(fault, BOTH)
    assert f"`no_failover_if: [{state}]`" in message
    assert judge(fault, [each for each in BOTH if each != state]) == judge(fault, BOTH, last="ok") == []


def test_a_dead_node_needs_no_further_declaration() -> None:
    [message] = judge(DEAD, [])
    assert message.startswith("No failover: while only n1 was dead") and "no_failover_if" not in message


@pytest.mark.parametrize("fault", [MUTE, SLOW])
def test_other_faults_need_no_failover(fault: Any) -> None:
    assert judge(fault, BOTH) == []
