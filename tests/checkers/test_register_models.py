"""Registers with initial values, with compare-and-sets that may fail, and with appends to strings."""

import oracles
import pytest
from hypothesis import given, settings
from register_histories import register_model_histories
from test_oracles import agree, many

from examples import MANY
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse


@pytest.mark.slow
@settings(parent=many, max_examples=MANY)
@given(register_model_histories() | register_model_histories(28))
def test_every_model_agrees_with_its_definition(history: History) -> None:
    agree(Linearizability(), history, oracles.linearizability(history))


def judged(text: str, **terms: object) -> Verdict:
    return Linearizability().check(parse(text, Header(guarantees={"linearizability": terms or True})))


def test_an_initial_value_is_not_a_phantom() -> None:
    text = """
        0 invoke get key=x
        0 ok     get [0] key=x
        0 invoke put 1 key=x
        0 ok     put 1 key=x
    """
    assert judged(text, initial=0).valid is Valid.VALID
    assert judged(text).anomalies[0].kind == "phantom"


def test_an_initial_value_does_not_come_back_without_a_write() -> None:
    verdict = judged(
        """
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        1 invoke get key=x
        1 ok     get [0] key=x
        """,
        initial=0,
    )
    assert verdict.anomalies[0].message == (
        "Stale read: get of x (event 2) returned 0, although the put of 1 (event 0) had completed and no later operation wrote 0"
    )


def test_an_empty_read_counts_only_if_the_options_say_so() -> None:
    text = """
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        1 invoke get key=x
        1 ok     get [] key=x
        1 invoke get key=x
        1 ok     get [1] key=x
    """
    assert judged(text, nil_reads="nothing").valid is Valid.INVALID
    assert judged(text, nil_reads="anything").valid is Valid.VALID


def test_a_failed_compare_and_set_counts_only_if_the_options_say_so() -> None:
    text = """
        0 invoke put 1 key=x
        0 ok     put 1 key=x
        1 invoke cas [1,2] key=x
        1 fail   cas [1,2] key=x
        2 invoke get key=x
        2 ok     get [1] key=x
    """
    assert judged(text).valid is Valid.VALID
    verdict = judged(text, failed_cas="observes")
    [wrong] = verdict.anomalies
    assert wrong.witness == (0, 2)
    assert "cas that did not find 1 (event 2)" in wrong.message


def test_all_reads_see_appends_in_one_order() -> None:
    text = """
        0 invoke append "a" key=x
        1 invoke append "b" key=x
        0 ok     append "a" key=x
        1 ok     append "b" key=x
        0 invoke get key=x
        0 ok     get ["ab"] key=x
        1 invoke get key=x
        1 ok     get ["{0}"] key=x
    """
    assert judged(text.replace("{0}", "ab"), initial="").valid is Valid.VALID
    assert judged(text.replace("{0}", "ba"), initial="").valid is Valid.INVALID
    assert judged(text.replace("{0}", "aa"), initial="").valid is Valid.INVALID
    assert judged(text.replace("{0}", "abc"), initial="").anomalies[0].kind == "phantom"


def test_an_append_to_a_number_gives_a_value_that_no_read_finds() -> None:
    text = """
        0 invoke append "a" key=x
        0 ok     append "a" key=x
        1 invoke get key=x
        1 ok     get [{0}] key=x
    """
    assert judged(text.replace("{0}", "1"), initial=1).valid is Valid.INVALID
    assert judged(text.replace("{0}", '"1a"'), initial=1).anomalies[0].kind == "phantom"
