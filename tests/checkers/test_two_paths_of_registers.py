"""Plain code and kernels give equal verdicts for registers."""

import pytest
from hypothesis import given, settings
from large import journal
from register_histories import several_registers
from tiny_histories import single_value_histories
from two_paths import kernels_judge_every_history

from examples import MANY
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Valid, Verdict
from sunder.history import journal as files
from sunder.history.history import History
from sunder.history.op import Header, Op


def agree(checker: Linearizability, history: History) -> Verdict:
    """Checks that kernels and plain code give the same verdict, and returns it.

    They may explain an anomaly with different operations.
    """
    plain = run_checker(checker.name, history)
    with kernels_judge_every_history():
        fast = run_checker(checker.name, history)
    assert (fast.valid, fast.evidence) == (plain.valid, plain.evidence)
    assert {(a.kind, a.key) for a in fast.anomalies} == {(a.kind, a.key) for a in plain.anomalies}
    return plain


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(several_registers())
def test_linearizability_of_registers_of_every_model(history: History) -> None:
    agree(Linearizability(), history)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(single_value_histories())
def test_linearizability_of_siblings(history: History) -> None:
    agree(Linearizability(), history)


@pytest.mark.slow
@settings(max_examples=MANY // 2, deadline=None)
@given(several_registers(60))
def test_linearizability_of_many_histories(history: History) -> None:
    agree(Linearizability(), history)


@pytest.mark.slow
@pytest.mark.parametrize("initial", [-(2**63), -(2**63) + 1, 2**63, 2**70, 0.0, True, "a"])
@pytest.mark.parametrize("found", [None, -(2**63) + 1, 0, 1, 5])
def test_initial_values_are_not_confused_with_codes(initial: object, found: int | None) -> None:
    events = [
        Op(0, "invoke", "get", "x"),
        Op(0, "ok", "get", "x", [] if found is None else [found]),
        Op(0, "invoke", "put", "x", 7),
        Op(0, "ok", "put", "x", 7),
        Op(0, "invoke", "get", "x"),
        Op(0, "ok", "get", "x", [7]),
    ]
    verdict = agree(
        Linearizability(), History(Header(guarantees={"linearizability": {"initial": initial}}), events)
    )
    assert verdict.valid is (Valid.VALID if found == initial else Valid.INVALID)


@pytest.mark.slow
@pytest.mark.parametrize(("found", "expected"), [(5, Valid.VALID), (6, Valid.INVALID), (None, Valid.INVALID)])
def test_each_register_has_its_own_initial_value(found: int | None, expected: Valid) -> None:
    events = [*got(found), *got(6, key="y"), *got(None, key="z"), *put(7), *got(7)]
    assert agree(Linearizability(), register(events, initial={"x": 5, "y": 6})).valid is expected


@pytest.mark.slow
def test_reads_of_different_initial_values_alone_prove_nothing() -> None:
    events = [*got(5), *got(6, key="y")]
    assert agree(Linearizability(), register(events, initial={"x": 5, "y": 6})).valid is Valid.UNKNOWN


def got(value: int | None, *, key: str = "x", process: int = 0) -> list[Op]:
    asked = Op(process, "invoke", "get", key)
    return [asked, asked.complete_as("ok", [] if value is None else [value])]


def put(value: int, *, key: str = "x", process: int = 0, **meta: object) -> list[Op]:
    asked = Op(process, "invoke", "put", key, value, meta=meta)
    return [asked, asked.complete_as("ok")]


def register(events: list[Op], **terms: object) -> History:
    return History(Header(guarantees={"linearizability": terms or True}), events)


@pytest.mark.slow
def test_a_value_read_before_it_is_written_is_a_phantom() -> None:
    verdict = agree(Linearizability(), register(got(5) + put(5) + got(5)))
    assert [a.kind for a in verdict.anomalies] == ["phantom"]


@pytest.mark.slow
def test_the_initial_value_may_be_written_again() -> None:
    events = put(2) + got(2) + put(0) + got(2)
    assert agree(Linearizability(), register(events, initial=0)).valid is Valid.INVALID


@pytest.mark.slow
def test_values_with_a_time_to_live_are_not_judged() -> None:
    verdict = agree(Linearizability(), register(put(1, ttl_seconds=1) + got(None) + put(2)))
    assert verdict.valid is Valid.UNKNOWN
    assert "expire" in verdict.reason


@pytest.mark.slow
def test_hash_collisions_are_resolved() -> None:
    """With only two to eight keys, the hash tables of the kernels are so small that collisions occur."""
    for count in range(2, 9):
        keys = [f"k{i}" for i in range(count)]
        for stale in keys:
            events = [op for v in (1, 2) for key in keys for op in put(v, key=key)]
            events += [op for key in keys for op in got(1 if key == stale else 2, key=key)]
            verdict = agree(Linearizability(), register(events))
            assert [(a.kind, a.key) for a in verdict.anomalies] == [("stale-read", stale)]


@pytest.mark.slow
def test_each_stale_read_is_explained_by_two_values() -> None:
    history = files.read_journal(journal(3_000, keys=20, clients=6, registers=True, crashed=30, stale=12))
    verdict = agree(Linearizability(), history)
    assert verdict.evidence["kinds"] == {"stale-read": 12}
    assert verdict.evidence["objects"] == 20


@pytest.mark.slow
def test_a_valid_large_history_creates_no_operations() -> None:
    history = files.read_journal(journal(3_000, keys=20, clients=6, registers=True, crashed=30))
    with kernels_judge_every_history(), pytest.MonkeyPatch.context() as patch:
        _ = history.columns
        patch.setattr(History, "client", property(lambda _: pytest.fail("operations were made")))
        assert Linearizability().check(history).valid is Valid.VALID
