"""The relations in a history are offered as networkx graphs."""

from typing import Any

import networkx

import sunder


def history(*events: tuple[int, str, Any], f: str = "txn") -> sunder.History:
    return sunder.check(
        [{"process": p, "type": kind, "f": f, "value": value} for p, kind, value in events]
    ).history


def test_real_time_and_sessions_order_only_operations_that_ended() -> None:
    found = history(
        (0, "invoke", 1), (1, "invoke", 2), (0, "ok", 1), (1, "info", 2),
        (0, "invoke", 3), (0, "ok", 3), (1, "invoke", 4), (1, "ok", 4),
        f="write",
    )  # fmt: skip
    real_time = sunder.real_time_graph(found)
    assert {node: op.invoke.value for node, op in real_time.nodes(data="operation")} == {
        0: 1,
        1: 2,
        4: 3,
        6: 4,
    }
    assert set(real_time.edges) == {(0, 4), (4, 6)}
    assert set(sunder.session_graph(found).edges) == {(0, 4)}


def test_transactions_have_dependencies_and_versions() -> None:
    one, two, aborted = ([["append", "x", n]] for n in (1, 2, 3))
    ask = [["r", "x", None]]
    found = history(
        (0, "invoke", one), (0, "ok", one), (1, "invoke", ask), (1, "ok", [["r", "x", [1]]]),
        (0, "invoke", two), (0, "ok", two), (0, "invoke", aborted), (0, "fail", aborted),
        (1, "invoke", ask), (1, "ok", [["r", "x", [1, 2]]]),
    )  # fmt: skip
    graph = sunder.dependency_graph(found)
    assert set(graph.nodes) == {0, 2, 4, 8}
    assert set(graph.edges) == {(0, 2, "wr"), (0, 4, "ww"), (2, 4, "rw"), (4, 8, "wr")}
    assert graph.edges[2, 4, "rw"] == {"object": "x", "old": 1, "new": 2}
    versions = sunder.version_graph(found)
    assert set(versions.edges) == {(("x", None), ("x", 1)), (("x", 1), ("x", 2))}
    assert versions.nodes["x", 2]["operation"].index == 4


def test_a_key_with_a_repeated_value_is_named_and_left_out() -> None:
    graph = sunder.version_graph(history(*[(0, "invoke", 1), (0, "ok", 1)] * 2, f="write"))
    assert (len(graph), [*graph.graph["undecided"]]) == (0, ["register"])


def test_in_a_run_each_put_comes_after_the_versions_that_it_replaced() -> None:
    found = sunder.run(workload="register", nemesis="none", time="1s", seed=1).history
    versions, real_time = sunder.version_graph(found), sunder.real_time_graph(found)
    assert versions.edges and networkx.is_directed_acyclic_graph(real_time)
    for old, new in versions.edges:
        assert old[1] in versions.nodes[new]["operation"].invoke.meta["context"]
    assert all(networkx.has_path(real_time, a, b) for a, b in sunder.session_graph(found).edges)
