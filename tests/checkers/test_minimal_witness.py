"""Every witness proves its anomaly without the rest of the history, and needs each of its operations."""

from typing import Any

import networkx
import pytest
from hypothesis import HealthCheck, given, settings
from smallest import told
from test_oracles import PROOFS
from tiny_histories import Tiny

from examples import FEW
from sunder.checkers import running
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import OPERATIONS_MAX, Anomaly, Checker, Edge
from sunder.checkers.witness import minimal_witness
from sunder.checkers.witness.minimal_witness import LARGE_MAX, Examination, reports_anomaly
from sunder.checkers.witness.subhistory import Cut, Source
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

WHOLE = {
    "causal": "it judges operations as transactions",
    "sequential": "it judges operations as transactions",
    "transactions": "a read names its writers, so a cycle alone proves it",
    "bank": "one or two reads prove it",
    "queue": "the operations on one message prove it",
    "partitioned_log": "the operations on one or two records prove it",
    "watch": "one or two answers and the writes in them prove it",
    "lock": "two acquires prove it",
    "write_skew": "two inserts prove it",
    "unique_ids": "two equal ids prove it",
    "staleness": "it has no verdict",
    "formation": "it never condemns",
    "restore": "one observation or two failed restores prove it",
    "api": "a case is a single operation",
    "digests": "the first and the last answer of two members prove it",
    "concerns": "one observation proves it",
    "preload": "one observation proves it",
    "resources": "one sample proves it, or only the whole history",
    "faults": "it never condemns",
    "invariants": "the simulator's record and the write prove it",
    "restarts": "the write and two observations prove it",
    "replicas": "the writes and up to three observations prove it",
    "copies": "the write, the fault and an observation of each node prove it",
    "crashes": "one or two observations prove it",
    "properties": "one or two answers prove it",
    "outages": "if clients are refused again and again, only the whole history proves it",
}
"""Checkers whose witnesses are not examined."""

BY_THE_WHOLE = {
    "causal": "it judges operations as transactions",
    "sequential": "it judges operations as transactions",
    ("counter", "too-high"): "of all adds that may have been counted none can be spared",
    ("counter", "no-sum"): "likewise",
}
"""Anomalies that sometimes only the whole history proves, each with the reason."""

few = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])


def test_operations_in_the_sentence_stay_in_the_witness() -> None:
    history = parse(
        """
        0 invoke put 1 key=x
        1 invoke get key=x
        1 ok     get [1] key=x
        0 ok     put 1 key=x
        1 invoke cas [1,2] key=x
        1 ok     cas [1,2] key=x
        0 invoke get key=x
        0 ok     get [1] key=x
        """,
        Header(guarantees={"linearizability": True}),
    )
    [verdict] = check_all(history, ["linearizability"])
    [anomaly] = verdict.anomalies
    assert (
        "although the cas that replaced 1 by 2 (event 4) had completed and no later operation wrote 1 again"
        in anomaly.message
    )
    assert (anomaly.witness, anomaly.context) == ((4, 6), ())


@pytest.mark.parametrize("answer", ["ok", "info"])
def test_a_condition_can_prove_that_a_value_was_overwritten(answer: str) -> None:
    """The cas needs an empty register, so it came before the put, although both ran at the same time."""
    history = parse(
        f"""
        0 invoke cas [null,1] key=x
        1 invoke put 2 key=x
        1 ok     put 2 key=x
        1 invoke get key=x
        0 {answer} cas [null,1] key=x
        1 ok     get [1] key=x
        """,
        Header(guarantees={"linearizability": True}),
    )
    [verdict] = check_all(history, ["linearizability"])
    [anomaly] = verdict.anomalies
    assert (anomaly.witness, anomaly.unproven) == ((0, 1, 3), "")


def holds(history: History, name: str) -> None:
    checker = CHECKERS[name]()
    verdict = running.run_checker(checker.name, history)
    if not verdict.anomalies:
        return
    source = Source(history)
    examination = Examination(source, checker)
    whole: Any = graph_of(source)
    for anomaly in verdict.anomalies:
        found = examination.of(anomaly)
        # If a key was deleted, checkers of registers find relations that are not in the graph.
        _hangs_together(history, whole, set(found.edges) - set(anomaly.edges))
        if found.unproven and (name, found.kind) in BY_THE_WHOLE:
            continue
        assert not found.unproven, (found, anomaly)
        assert 1 <= len(found.witness) <= OPERATIONS_MAX
        assert len(found.without) == len(found.why) == len(found.witness)
        _stands_by_itself(source, checker, found)


def _stands_by_itself(source: Source, checker: Checker, found: Anomaly) -> None:
    """Checks that the operations in the witness show the anomaly without the rest of the history, and that none of them
    can be left out.

    Uses the checker and its simple definition.
    """
    cut = Cut(source, checker, found)
    needed = [i for i in found.witness if i not in found.context]
    alone = cut.only(needed)
    assert reports_anomaly(running.run_checker(checker.name, alone), found)
    oracle = PROOFS[checker.name].definition
    assert (found.kind, found.key) in {(kind, key) for kind, key, _ in oracle(alone).found}
    for index, left in zip(found.witness, found.without, strict=True):
        assert bool(left) == (index in needed)
        without = [i for i in needed if i != index]
        if index in needed and without:
            less = cut.only(without)
            assert not reports_anomaly(running.run_checker(checker.name, less), found)
            assert (found.kind, found.key) not in {(kind, key) for kind, key, _ in oracle(less).found}


def graph_of(source: Source) -> Any:
    """The relations between all operations, as a networkx.MultiDiGraph."""
    operations = [o for o in source.history.operations if o.process != "nemesis"]
    whole = networkx.MultiDiGraph()
    whole.add_nodes_from(o.index for o in operations)
    for edge in minimal_witness.relations(source, operations):
        whole.add_edge(edge.source, edge.destination, key=edge.name)
    return whole


def _hangs_together(history: History, whole: Any, edges: set[Edge]) -> None:
    """Checks the relations between the operations in the witness: the whole history must contain them too."""
    for edge in edges:
        kinds = {"superseded": {"superseded"}, "session": {"session"}}
        kinds |= {"read-from": {"read-from", "superseded"}, "observed": {"observed", "superseded"}}
        if edge.name == "real-time":
            [source, destination] = history.at([edge.source, edge.destination])
            assert source.end < destination.index
            continue
        if edge.name == "missed":
            seen = set(whole.get_edge_data(edge.source, edge.destination, default={}))
            assert not seen & {"read-from", "observed"}
            continue
        part = whole.edge_subgraph([e for e in whole.edges(keys=True) if e[2] in kinds[edge.name]])
        if edge.name in ("read-from", "observed"):
            # The read returned this value, or one that replaced it.
            shown = [
                a for a, b, name in whole.edges(keys=True) if b == edge.destination and name == edge.name
            ]
            assert any(a == edge.source or networkx.has_path(part, a, edge.source) for a in shown)
        else:
            assert networkx.has_path(part, edge.source, edge.destination)


def hold(name: str, of: Tiny) -> None:
    @settings(parent=few, max_examples=FEW)
    @given(of.histories())
    def held(history: History) -> None:
        told(history, lambda h: holds(h, name))

    held()


@pytest.mark.parametrize("name", sorted(set(PROOFS) - set(WHOLE)))
def test_a_witness_is_sufficient_and_each_operation_is_necessary(name: str) -> None:
    hold(name, PROOFS[name].of)


def test_a_stale_read_of_an_unanswered_write_shows_the_read_that_dates_this_write() -> None:
    lines = "1 invoke put 1; 1 info put 1; 2 invoke get; 2 ok get [1]; 0 invoke put 5; 0 ok put 5; 0 invoke get; 0 ok get [1]"
    holds(parse("\n".join(f"{line} key=x" for line in lines.split("; "))), "linearizability")


def test_every_checker_has_examined_witnesses_or_a_reason() -> None:
    assert set(CHECKERS) == {*PROOFS, *WHOLE}


def test_a_value_on_a_node_that_is_no_primary_replica_is_shown_by_its_observation() -> None:
    """The primary replica was observed after the final read. So the proof does not contain this read."""
    history = parse(
        """
        0 invoke put 1 key=x context=[]
        0 ok put key=x
        0 invoke put 2 key=x context=[1]
        0 ok put key=x
        nemesis info phase "heal"
        probe invoke primaries
        probe ok primaries {"x":["n1"]}
        reader invoke get key=x final=true
        reader ok get [2] key=x
        probe invoke replica node=n1 stage="read"
        probe ok replica {"x":[]} node=n1 stage="read"
        probe invoke replica node=n3 stage="read"
        probe ok replica {"x":[1]} node=n3 stage="read"
        """,
        Header(guarantees={"lost_writes": "causal"}),
    )
    holds(history, "lost_writes")
    [anomaly] = check_all(history, ["lost_writes"])[0].anomalies
    assert (anomaly.kind, anomaly.proof) == ("rolled-back", (0, 2, 9, 11))


def test_a_write_outside_of_the_witness_still_explains_a_register() -> None:
    history = parse(
        """
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        0 invoke delete key=x
        0 ok     delete key=x
        1 invoke get key=x
        1 ok     get [] key=x
        """
    )
    cut = Cut(
        Source(history),
        CHECKERS["linearizability"](),
        Anomaly(kind="stale-read", key="x", message="", witness=(0, 4)),
    )
    assert not CHECKERS["linearizability"]().check(cut.only([0, 4])).anomalies


def test_an_insufficient_witness_is_marked_as_unproven() -> None:
    history = parse("0 invoke get key=x\n0 ok get [] key=x", Header(guarantees={"lost_writes": "causal"}))
    checker = CHECKERS["lost_writes"]()
    told = Anomaly(kind="vanished", key="x", message="it is lost", witness=(0,), why=("a read",))
    found = Examination(Source(history), checker).of(told)
    assert found.unproven == "these operations prove the anomaly only together with the rest of the history"
    assert (found.witness, found.without) == (told.witness, ())


def test_a_failed_examination_does_not_change_the_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    history = parse("0 invoke get key=x\n0 ok get [7] key=x", Header(guarantees={"lost_writes": "causal"}))
    checker = CHECKERS["lost_writes"]()
    monkeypatch.setattr(minimal_witness, "reports_anomaly", lambda *_: 1 / 0)  # pyright: ignore[reportUnknownLambdaType]
    [verdict] = minimal_witness.minimise_witnesses(history, [checker.check(history)], [checker])
    assert verdict.anomalies[0].kind == "phantom"
    assert (
        verdict.anomalies[0].unproven
        == "the search for unnecessary operations crashed: ZeroDivisionError: division by zero"
    )


def test_measurements_are_not_examined() -> None:
    history = parse("0 invoke get key=x\n0 ok get [7] key=x")
    checker = CHECKERS["lost_writes"]()
    [verdict] = minimal_witness.minimise_witnesses(history, [checker.check(history)], [checker])
    assert not verdict.judged
    assert verdict.anomalies[0].without == ()


def test_only_a_few_anomalies_of_a_large_history_are_examined(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sunder.history.history.LARGE_EVENTS", 1)
    puts = "\n".join(f"{i} invoke put {i} key=k{i} context=[]\n{i} ok put {i} key=k{i}" for i in range(5))
    gets = "\n".join(f"9 invoke get key=k{i} final=true\n9 ok get [] key=k{i}" for i in range(5))
    history = parse(f"{puts}\n{gets}", Header(guarantees={"lost_writes": "causal"}))
    assert history.large
    [verdict] = check_all(history, ["lost_writes"])
    assert [bool(a.without) for a in verdict.anomalies] == [True] * LARGE_MAX + [False] * 3
    assert "of a large history" in verdict.anomalies[-1].unproven
