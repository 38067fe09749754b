"""The others must accept writes while one node is away, or half alive, if the database declares that."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from test_episodes import FAILED, call, start, step, tell

from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.failover import find_missed_failovers, list_untested_states
from sunder.checkers.running import run_checker
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.guarantees import collect
from sunder.history.alarms import Exit, Processes
from sunder.history.errors import UNCHANGED
from sunder.history.history import History
from sunder.history.op import Header, Op

SECOND = 10**9
BOTH = ["deaf", "hung-disk"]
DEAF = "partition", {"blocked": [["n2", "n1"], ["n3", "n1"]]}
MUTE = "partition", {"blocked": [["n1", "n2"], ["n1", "n3"]]}
HUNG = "slow-fsync", {"nodes": ["n1"], "factor": 10**6}
SLOW = "slow-fsync", {"nodes": ["n1"], "factor": 60}
DEAD = "kill", {"nodes": ["n1"]}


def record(
    fault: tuple[str, Any],
    declared: list[str],
    last: Any = "fail",
    before: Sequence[Op] = (),
    first: Sequence[Op] = (),
) -> History:
    """Clients write through all nodes for 12 s after the fault. Only the `last` write may succeed."""
    guarantees = {"availability": {"failover_seconds_max": 10, "failover_if": declared}}
    events = [
        Op("nemesis", "invoke", fault[0], value=fault[1], time=10),
        Op("nemesis", "ok", fault[0], value={"verified": True}, time=10),
        *first,
    ]
    for at in range(1, 13):
        where = {"node": f"n{1 + at % 3}", "time": at * SECOND}
        events += [Op(0, each, "put", "k", at, **where) for each in ("invoke", last if at == 12 else "fail")]
    events += [Op("nemesis", each, "heal", time=13 * SECOND) for each in ("invoke", "ok")]
    return History(Header(nodes=("n1", "n2", "n3"), guarantees=guarantees), [*before, *events])


def judge(*words: Any, **more: Any) -> list[str]:
    history = record(*words, **more)
    return [each.message for each in find_missed_failovers(history, Excuses(history))]


def pair(process: str, f: str, value: Any, time: int, **more: Any) -> list[Op]:
    return [Op(process, each, f, value=value, time=time, **more) for each in ("invoke", "ok")]


def test_a_crash_in_the_first_start_leaves_the_cluster_settled_for_the_first_fault() -> None:
    crash = pair("nemesis", "kill-in-first-start", {"nodes": ["n2"]}, 0, meta={"family": "first-start"})
    assert judge(HUNG, BOTH, before=crash)


@pytest.mark.parametrize(("fault", "state"), [(DEAF, "deaf"), (HUNG, "hung-disk")])
def test_a_half_alive_node_counts_as_away_and_the_message_says_how_to_declare_less(
    fault: Any, state: str
) -> None:
    [message] = judge(fault, BOTH)
    assert f"`no_failover_if: [{state}]`" in message
    assert judge(fault, [each for each in BOTH if each != state]) == judge(fault, BOTH, last="ok") == []


def test_the_witness_proves_a_missed_failover_even_if_the_run_stops_there() -> None:
    whole = record(DEAD, [])
    [found] = find_missed_failovers(whole, Excuses(whole))
    kept = [event for op in whole.at(found.witness) for event in (op.invoke, op.complete) if event]
    part = History(whole.header, [msgspec.structs.replace(each, index=-1) for each in kept])
    assert [each.kind for each in find_missed_failovers(part, Excuses(part))] == ["no-failover"]


def test_an_early_write_through_the_absent_node_is_no_failover_unless_only_its_disk_hangs() -> None:
    first = [Op(1, each, "put", "k", 0, node="n1", time=20) for each in ("invoke", "ok")]
    assert judge(DEAF, BOTH, first=first) and not judge(HUNG, BOTH, first=first)


def test_a_cas_that_finds_another_value_is_no_failover() -> None:
    asked = Op(1, "invoke", "cas", "k", [1, 2], node="n2", time=20)
    assert judge(
        HUNG, BOTH, first=[asked, asked.complete_as("fail", error=UNCHANGED, error_class="unchanged")]
    )


def test_a_dead_node_needs_no_further_declaration() -> None:
    [message] = judge(DEAD, [])
    assert message.startswith("No failover: while only n1 was dead") and "no_failover_if" not in message


@pytest.mark.parametrize("fault", [MUTE, SLOW])
def test_other_faults_need_no_failover(fault: Any) -> None:
    assert judge(fault, BOTH) == []


def test_an_exit_excuses_a_missed_failover_only_until_its_node_is_back() -> None:
    ended = Exit(node="n2", how="exit status 1", running_ns=1, at_ns=1)
    seen = pair("probe", "processes", msgspec.to_builtins(Processes(exits=(ended,))), 1)
    restart = pair("nemesis", "restart", {"verified": True, "before": {"n2": "dead"}}, 2)
    settle = pair("nemesis", "settle", {"verified": True}, 3)
    assert not judge(DEAF, BOTH, before=[*seen, *settle]) and judge(
        DEAF, BOTH, before=[*seen, *restart, *settle]
    )


def test_a_declared_state_that_no_fault_has_caused_is_named() -> None:
    [untested] = list_untested_states(record(DEAF, BOTH))
    assert "(hung-disk)" in untested and not list_untested_states(record(HUNG, ["hung-disk"]))


def test_a_run_that_cannot_test_a_declared_failover_says_so() -> None:
    def list_untested(*, dense: bool) -> list[str]:
        settings = Settings(
            system="etcd", world="lockstep", workload="register", nodes=3, nemesis=("kill",), dense=dense
        )
        test = make_test(settings)
        return list_untested_states(History(Header(guarantees=collect(test.database, test.workload)), []))

    assert "--dense" in list_untested(dense=False)[0] and "--dense" not in "".join(list_untested(dense=True))


def refuse(*times: float, f: str = "put", clients: Sequence[int] = (1, 2)) -> list[Op]:
    """Returns operations that fail. By default, they go through n2 and n3 in turn."""
    return [e for n, at in enumerate(times) for e in call(at, f, "no leader", clients[n % len(clients)])]


def garble(at: float) -> list[Op]:
    asked, _ = call(at, client=1)
    return [asked, msgspec.structs.replace(asked, type="fail", error="odd", error_class="garbled")]


KILL, FIVE = step(9, "kill", "n1", takes=1), refuse(11, 12, 13, 16, 21)
SETTLE_WITH_START = [
    msgspec.structs.replace(e, key=None) for e in step(1, "settle", takes=2) + start(2, "n2")
]

FAILOVERS = {
    "five writes fail": (5, KILL, FIVE),
    "four writes fail": (0, KILL, refuse(11, 12, 16, 21)),
    "the fifth goes through the absent node": (0, KILL, refuse(11, 12, 16, 21), refuse(13, clients=[0])),
    "the last write fails at the limit": (0, KILL, refuse(11, 12, 13, 16, 20)),
    "a node is last asked at half of the time": (0, KILL, refuse(11, 12, 13, 15, 21)),
    "a node is last asked just after that": (5, KILL, refuse(11, 12, 13, 15.001, 21)),
    "the kill has missed": (0, step(9, "kill", "n1", takes=1, seen=FAILED), FIVE),
    "two nodes are dead": (0, step(9, "kill", "n1", "n2", takes=1), FIVE),
    "the round before has settled": (5, step(1, "settle"), KILL, FIVE),
    "a node was started while it settled": (5, SETTLE_WITH_START, KILL, FIVE),
    "the round before has not settled": (0, step(1, "settle", seen=FAILED), KILL, FIVE),
    "another fault comes first": (0, step(1, "pause", "n2"), KILL, FIVE),
    "maintenance comes between": (5, KILL, step(14, "custom", "n2", family="maintenance"), FIVE),
    "a write succeeds": (0, KILL, FIVE, call(22, client=1)),
    "a write gets a garbled answer": (0, KILL, FIVE, garble(22)),
    "a write succeeds that began during the kill": (5, KILL, FIVE, call(9.5, client=4, takes=1)),
    "a write succeeds only after the restart": (5, KILL, FIVE, call(22, client=1, takes=9)),
    "a write never completes": (5, KILL, FIVE, call(22, client=1)[:1]),
    "a read succeeds": (5, KILL, FIVE, call(22, "get", client=1)),
    "reads fail": (0, KILL, refuse(11, 12, 13, 16, 21, f="get")),
    "the dead node may hold the lock": (0, KILL, refuse(11, 12, 13, 16, 21, f="acquire")),
    "the lock may have been lost": (0, KILL, refuse(11, 12, 13, 16, 21, f="release")),
    "a request fails inside a larger write": (6, KILL, FIVE, call(22, "add", "no leader", 1, 2), refuse(23)),
}  # fmt: skip


@pytest.mark.parametrize("name", FAILOVERS)
def test_a_failover_is_missed_only_if_the_other_nodes_have_refused_enough_writes_for_long_enough(
    name: str,
) -> None:
    """The node is dead from 10 s to 30 s, and the failover is due at 20 s."""
    count, *steps = FAILOVERS[name]
    history = tell(*steps, start(30, "n1"), guarantees={"availability": {"failover_seconds_max": 10}})
    found = [each.message.partition(" writes")[0] for each in run_checker("availability", history).anomalies]
    message = f"No failover: while only n1 was dead, the other nodes accepted none of {count}"
    assert found == ([message] if count else [])
