"""The report reads small and large histories in different ways. Both give the same arrays of client operations."""

from __future__ import annotations

import numpy as np
import sample_runs

from sunder.harness.results.report import client_operations
from sunder.harness.results.report.client_operations import ClientOperations, Named
from sunder.history.history import History
from sunder.history.text import parse


def read(named: Named) -> list[object]:
    return [named.names[code] for code in named.codes]


def same(one: ClientOperations, other: ClientOperations) -> None:
    for name in ("index", "last", "asked_ns", "answered_ns", "type", "depth"):
        assert np.array_equal(getattr(one, name), getattr(other, name)), name
    for name in ("f", "key", "error", "node", "process"):
        assert read(getattr(one, name)) == read(getattr(other, name)), name
    assert [one.operation(i) for i in range(len(one))] == [other.operation(i) for i in range(len(other))]


def test_columns_and_objects_give_the_same_rows() -> None:
    for seed in range(3):
        history = sample_runs.history(seconds=8, seed=seed)
        same(
            client_operations.of_columns(history, history.columns),
            client_operations.of_operations(history.client),
        )


def test_nested_requests_and_unfinished_operations_are_marked() -> None:
    history: History = parse("""
        0 invoke add  1  key=x
        0 invoke get     key=x node=n1
        0 ok     get [1] key=x node=n1
        0 invoke put  2  key=x node=n2
        0 info   put  2  key=x node=n2
        1 invoke get     key=y
    """)
    for found in (
        client_operations.of_columns(history, history.columns),
        client_operations.of_operations(history.client),
    ):
        assert found.depth.tolist() == [0, 1, 1, 0]
        assert [client_operations.TYPES[t] for t in found.type] == ["open", "ok", "info", "open"]
        assert read(found.node) == [None, "n1", "n2", None]
