"""Regular registers: while a write is in progress, a read may return the new value, and a later read the old one
again."""

import oracles
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from register_histories import overlapping_histories, register_model_histories
from test_oracles import agree, many
from test_register_models import judged

from examples import MANY
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.verdict import OPERATIONS_MAX, Valid
from sunder.history.history import History
from sunder.history.op import Header

tiny = st.one_of(overlapping_histories(), register_model_histories(16))


def holds(history: History) -> None:
    guaranteed = Header(
        guarantees={
            "linearizability": {**oracles.options(history, "linearizability"), "consistency": "regular"}
        }
    )
    verdict = Linearizability().check(History(guaranteed, history.events))
    assert (verdict.valid is not Valid.INVALID) is oracles.regular(history)
    for anomaly in verdict.anomalies:
        assert 1 <= len(anomaly.witness) <= OPERATIONS_MAX


@pytest.mark.slow
@settings(parent=many, max_examples=MANY)
@given(tiny)
def test_regularity_agrees_with_its_definition(history: History) -> None:
    holds(history)


@pytest.mark.slow
@settings(parent=many, max_examples=400)
@given(overlapping_histories())
def test_overlapping_long_calls_agree_with_the_definition(history: History) -> None:
    agree(Linearizability(), history, oracles.linearizability(history))


INVERSION = """
    0 invoke put 1 key=x
    0 ok     put 1 key=x
    0 invoke put 2 key=x
    1 invoke get key=x
    1 ok     get [2] key=x
    2 invoke get key=x
    2 ok     get [1] key=x
    0 ok     put 2 key=x
"""


def test_an_older_value_is_regular_while_the_write_is_running() -> None:
    assert judged(INVERSION).valid is Valid.INVALID
    assert judged(INVERSION, consistency="regular").valid is Valid.VALID


def test_two_writes_seen_in_opposite_orders_are_not_regular() -> None:
    verdict = judged(
        """
        0 invoke put 1 key=x
        1 invoke put 2 key=x
        0 ok     put 1 key=x
        1 ok     put 2 key=x
        2 invoke get key=x
        3 invoke get key=x
        2 ok     get [1] key=x
        3 ok     get [2] key=x
        """,
        consistency="regular",
    )
    [crossed] = verdict.anomalies
    assert crossed.witness == (0, 1, 4, 5)
    assert crossed.message == (
        "Not regular: no order of the operations on x explains the get that returned 2 (event 5) "
        "together with the get that returned 1 (event 4)"
    )


def test_contradictory_compare_and_sets_are_found_without_reads() -> None:
    verdict = judged(
        """
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        0 invoke cas [1,2] key=x
        1 invoke cas [1,3] key=x
        0 ok     cas [1,2] key=x
        1 ok     cas [1,3] key=x
        """,
        consistency="regular",
    )
    [both] = verdict.anomalies
    assert both.witness == (0, 2, 3)
