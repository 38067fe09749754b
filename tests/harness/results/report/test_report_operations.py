"""The report reads small and large histories in different ways. Both give the same arrays of client operations."""

import numpy as np
import sample_runs

from sunder.harness.explain.run import client_operations
from sunder.harness.explain.run.client_operations import ClientOperations, Named


def read(named: Named) -> list[object]:
    return [named.names[code] for code in named.codes]


def same(one: ClientOperations, other: ClientOperations) -> None:
    for name in ("index", "last", "asked_ns", "answered_ns", "type", "depth"):
        assert np.array_equal(getattr(one, name), getattr(other, name)), name
    for name in ("f", "key", "error", "node", "process"):
        assert read(getattr(one, name)) == read(getattr(other, name)), name
    assert one.operations(np.arange(len(one))) == other.operations(np.arange(len(other)))


def test_columns_and_objects_give_the_same_rows() -> None:
    for seed in range(3):
        history = sample_runs.history(seconds=8, seed=seed)
        same(
            client_operations.of_columns(history, history.columns),
            client_operations.of_operations(history.client),
        )
