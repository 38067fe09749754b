"""After the heal, a user's database is read through every node until the nodes agree. The time is measured and judged."""

import asyncio
from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from building import open_cluster, open_run
from run_ends import read_final_state, recover
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.figures.convergence import read_agreement
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.results.report import agreement
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.schedule import Schedule
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options

WEAK = "no lost writes, converges within 10 s"

Answers = Callable[[str, float], Any]
"""Takes a node and the seconds since the heal. Returns the node's value of the key, or the error that it raises."""


class Client(sunder.Client):
    port = 1
    answer: ClassVar[Callable[[str], Any]]

    async def open(self, node: sunder.Node) -> None:
        self.node = node.name

    async def leader(self) -> bool:
        return self.node == "n1"

    async def read(self, key: str) -> Any:
        found = type(self).answer(self.node)
        if isinstance(found, Exception):
            raise found
        return found

    async def write(self, key: str, value: int) -> None: ...


class Formed(sunder.Database):
    async def formed(self, cluster: sunder.Cluster) -> bool:
        return True


def ended(answers: Answers, guarantee: str, **more: Any) -> dict[str, Verdict]:
    return check_data(end_run(answers, guarantee, **more))


def check_data(history: History) -> dict[str, Verdict]:
    names = [name for name in ("lost_writes", "convergence") if name in history.header.guarantees]
    return {v.checker: v for v in check_all(history, names)}


def end_run(answers: Answers, guarantee: str, *, follow_leader: str = "none", **settings: Any) -> History:
    """Writes 5 and then 7, and runs the last phases of a test."""
    world = VirtualWorld()

    def answer(node: str) -> Any:
        return answers(node, world.now_ns() / 1e9)

    own = {
        "answer": answer,
        "guarantees": {"register": guarantee},
        "follow_leader": follow_leader,
    }
    kind = type("Toy", (Client,), own)
    database = type("Replicated", (Formed,), {"client": kind})()
    parts = open_run(open_cluster(database, world, schedule=Schedule(keys=("x",)), **settings))
    parts.cluster.leaders.choose_node = lambda current: parts.cluster.node("n1")
    journal, recorder = parts.session.journal, parts.session.recorder

    async def last_phases() -> None:
        for value in (5, 7):
            recorder.complete(
                recorder.invoke(Op(0, "invoke", "put", "x", value, node="n1")).complete_as("ok", value)
            )
        recorder.begin("recovery")
        await recover(parts)
        recorder.begin("final")
        await read_final_state(parts)

    world.run(last_phases())
    return read_journal(journal.bytes())


def behind_until(seconds: float) -> Answers:
    return lambda node, now: 5 if node == "n2" and now < seconds else 7


def test_a_replica_that_catches_up_in_time_is_valid_and_the_time_is_measured() -> None:
    history = end_run(behind_until(4), WEAK)
    assert {verdict.valid for verdict in check_data(history).values()} == {Valid.VALID}
    time = read_agreement(history)
    assert time is not None
    assert time.differed_seconds < 4 <= (time.seconds or 0) < 4.4
    said = agreement.in_words(time)
    assert "n2 got x last; this compares only answers" in said and said.endswith("(limit: 10 s)")


def test_a_replica_that_catches_up_too_late_is_invalid() -> None:
    found = ended(behind_until(14), WEAK)
    assert found["lost_writes"].valid is Valid.VALID
    assert found["convergence"].fails
    assert (
        "n2 still returns other data for x than n1, n3, 10.0 s after the heal" in found["convergence"].reason
    )


def test_the_option_limits_a_database_that_guarantees_no_convergence() -> None:
    assert not ended(behind_until(4), "linearizable")["convergence"].judged
    assert ended(behind_until(4), "linearizable", convergence_max_seconds=2)["convergence"].fails


@pytest.mark.parametrize("follow_leader", ["none", "all"])
def test_a_replica_that_never_catches_up_is_named_but_has_lost_no_write(follow_leader: str) -> None:
    found = ended(behind_until(1e9), WEAK, follow_leader=follow_leader)
    assert found["lost_writes"].valid is Valid.VALID
    assert found["convergence"].fails
    assert "n2 still returns other data for x than n1, n3" in found["convergence"].reason


def test_a_difference_that_nobody_has_excluded_is_said_but_not_judged() -> None:
    verdict = ended(behind_until(1e9), "no lost writes")["convergence"]
    assert not verdict.judged
    assert "replicas differ on 1 of 1 key " in verdict.not_judged


def test_a_write_that_no_node_shows_is_lost_although_the_nodes_agree() -> None:
    found = ended(lambda node, now: 5, WEAK)
    assert found["convergence"].valid is Valid.VALID
    assert found["lost_writes"].fails
    assert found["lost_writes"].reason.startswith("Lost write: `put 7` to x")


def test_a_write_that_all_nodes_show_late_is_not_lost_but_its_delay_counts() -> None:
    assert not any(v.fails for v in ended(lambda node, now: 5 if now < 6 else 7, WEAK).values())
    found = ended(lambda node, now: 5 if now < 12 else 7, WEAK)
    assert [name for name, verdict in found.items() if verdict.fails] == ["convergence"]


def test_a_node_that_agrees_only_by_chance_does_not_converge() -> None:
    turns = iter(range(10_000))
    found = ended(lambda node, now: 5 if node == "n2" and next(turns) % 3 == 1 else 7, WEAK)
    assert found["convergence"].valid is not Valid.VALID


def test_standbys_that_refuse_reads_are_not_judged() -> None:
    refused = ConnectionRefusedError("this node does not serve reads")
    one = ended(lambda node, now: refused if node == "n3" else 7, WEAK, follow_leader="all")["convergence"]
    assert one.valid is Valid.VALID
    assert "n3, which did not answer all reads" in one.not_judged
    both = ended(lambda node, now: 7 if node == "n1" else refused, WEAK, follow_leader="all")["convergence"]
    assert both.valid is Valid.UNKNOWN
    assert "fewer than two nodes answered" in both.reason


def test_the_convergence_time_of_the_built_in_store_is_measured_and_limited() -> None:
    def run(limit: str) -> sunder.Result:
        faults = "- {at: 1s, fault: partition, between: [[n1], [n2, n3, n4, n5]]}"
        options = {"hinted_handoff": False, "anti_entropy_interval": "3s"}
        return sunder.run(
            workload="register", time="3s", seed=1, faults=faults, options=options, convergence_max=limit
        )

    fast = run("20s")
    time = fast.figures.convergence
    assert fast.verdict is Valid.VALID
    assert time is not None
    assert 0 < time.differed_seconds < (time.seconds or 0)
    assert "Slow convergence" in run(f"{time.differed_seconds / 2}s").message


class Riak(sunder.Client):
    """Keeps siblings in a dict. A context is the set of the values that a read returned."""

    held: ClassVar[dict[str, set[int]]] = {}
    clobbers = False

    async def read(self, key: str) -> sunder.Siblings:
        values = self.held.get(key, set())
        return sunder.Siblings([str(value).encode() for value in values], frozenset(values))

    async def write(self, key: str, value: int, context: frozenset[int] | None) -> None:
        kept = set[int]() if self.clobbers else self.held.get(key, set()) - (context or set())
        self.held[key] = kept | {value}


@pytest.mark.parametrize("clobbers", [False, True])
def test_a_write_gets_the_context_of_its_read_and_may_replace_only_these_values(clobbers: bool) -> None:
    kind = type("Toy", (Riak,), {"held": {}, "clobbers": clobbers})
    journal = MemoryJournal(Header(system="toy", guarantees={"lost_writes": "causal", "siblings": True}))
    recorder, node = Recorder(journal, lambda: 0), sunder.Node("n1", "", 1)

    async def play() -> None:
        clients = [
            WORKLOADS["register"].invoker(DriverConnection(kind, lambda _: node), i, Options())
            for i in (0, 1)
        ]
        steps = [(0, "put", 1), (0, "get", None), (1, "put", 2), (0, "put", 3), (1, "get", None)]
        for at, (i, f, value) in enumerate(steps):
            asked = Op(i, "invoke", f, "x", value, meta={"final": True} if at == len(steps) - 1 else {})
            recorder.complete(await clients[i].invoke(recorder.invoke(clients[i].prepare(asked)), recorder))

    asyncio.run(play())
    history = read_journal(journal.bytes())
    lost, siblings = check_all(history, ["lost_writes", "siblings"])
    assert history.client[-1].value == ([3] if clobbers else [2, 3])
    assert [each.kind for each in (*lost.anomalies, *siblings.anomalies)] == (
        ["clobbered"] if clobbers else []
    )


@pytest.mark.parametrize(("serving_from", "read"), [({}, {"n1"}), ({"n2": 0, "n3": 4}, {"n1", "n2", "n3"})])
def test_final_reads_wait_for_a_standby_only_if_another_one_serves(
    serving_from: dict[str, float], read: set[str]
) -> None:
    world = VirtualWorld()

    def answer(node: str) -> Any:
        serves = node == "n1" or world.now_ns() >= serving_from.get(node, 1e9) * 1e9
        return 7 if serves else ConnectionRefusedError()

    database = type("Replicated", (Formed,), {"client": type("Toy", (Client,), {"answer": answer})})()
    parts = open_run(open_cluster(database, world, schedule=Schedule(keys=("x",))))
    parts.cluster.formation.refuses_by_design = lambda node: node != "n1"
    world.run(read_final_state(parts))
    done = read_journal(parts.session.journal.bytes()).operations
    assert {o.invoke.node for o in done if (o.f, o.type) == ("get", "ok")} == read
    assert world.now_ns() < 6e9 < sunder.Timing.of(database).last_read_seconds * 1e9
