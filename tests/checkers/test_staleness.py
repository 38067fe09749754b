"""Tests the measured staleness of reads against a simple definition."""

from typing import Any

import oracles
import pytest
from causal_histories import REPLICAS
from hypothesis import given, reject
from test_oracles import many
from tiny_histories import REGISTERS, Tiny

from sunder.checkers.registers.staleness import Staleness
from sunder.checkers.registers.version_graph import ReusedId
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header, Op


@pytest.mark.parametrize("of", [REGISTERS, REPLICAS], ids=["siblings", "single-values"])
def test_missing_writes_are_counted(of: Tiny) -> None:
    @many
    @given(of.histories())
    def counted(history: History) -> None:
        try:
            _same_distribution(history)
        except ReusedId:  # a few of the histories write a value twice
            reject()

    counted()


def _same_distribution(history: History) -> None:
    verdict, lacks = Staleness().check(history), oracles.staleness(history)
    assert not verdict.judged
    assert not verdict.anomalies
    assert verdict.evidence.get("reads", 0) == len(lacks)
    assert verdict.valid is (Valid.VALID if lacks else Valid.UNKNOWN)
    if lacks:
        told: dict[str, Any] = verdict.evidence
        assert told["stale"] == sum(n > 0 for _, n, _ in lacks)
        assert told["versions"] == _ranks([n for _, n, _ in lacks])
        assert told["behind_ms"] == {k: v / 1e6 for k, v in _ranks([ns for _, _, ns in lacks]).items()}


def _ranks(values: list[int]) -> dict[str, int]:
    """Returns the percentiles, calculated directly from their definition."""
    shares = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p999": 0.999, "max": 1.0}
    return {
        name: min(v for v in values if sum(w <= v for w in values) >= share * len(values))
        for name, share in shares.items()
    }


def test_a_stale_read_is_as_old_as_the_write_that_it_misses() -> None:
    def at(ms: float, process: int, kind: Any, f: str, value: Any) -> Op:
        return Op(process, kind, f, "x", value, time=int(ms * 1e6))

    verdict = Staleness().check(
        History(
            Header(),
            [
                at(0, 0, "invoke", "put", 1),
                at(5, 0, "ok", "put", 1),
                at(6, 0, "invoke", "put", 2),
                at(10, 0, "ok", "put", 2),
                at(13, 1, "invoke", "get", None),
                at(14, 1, "ok", "get", [1]),
                at(113, 1, "invoke", "get", None),
                at(114, 1, "ok", "get", [2]),
            ],
        )
    )
    assert verdict.evidence["behind_ms"]["max"] == 3.0
    assert verdict.evidence["worst"] == 4
