"""Tests histories in which one operation reads or writes several registers, as a map."""

from typing import Any

import pytest

import sunder

ALL = None
"""The argument of a read that returns all registers."""


def verdict(*operations: tuple[str, Any, Any], **options: Any) -> str:
    """Judges operations that ran one after the other. Each has a name, an argument and an answer."""
    events = [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, asked, answer in operations
        for kind, value in (("invoke", asked), ("ok", answer))
    ]
    return sunder.check(events, **options).verdict


@pytest.mark.parametrize("asked", [ALL, ["x", "y"], {"x": None, "y": None}])
def test_a_read_may_show_several_writes(asked: Any) -> None:
    writes = [("write", {"x": 1}, {"x": 1}), ("write", {"y": 2}, {"y": 2})]
    both = ("read", asked, {"x": 1, "y": 2})
    assert verdict(*writes, both) == ("unknown" if asked is ALL else "valid")
    assert verdict(*writes, both, model="txn") == "valid"
    assert verdict(*writes, ("read", asked, {"x": None, "y": 2})) == "invalid"


def test_a_read_may_ask_for_one_of_several_registers() -> None:
    write = ("write", {"x": 1, "y": 1}, {"x": 1, "y": 1})
    assert verdict(write, ("read", ["x"], {"x": 1}), isolation="linearizable") == "valid"
    assert verdict(write, ("read", ["x"], {"x": None}), isolation="linearizable") == "invalid"


def test_a_map_may_also_be_the_value_of_one_register() -> None:
    operations = [("write", {"x": 1}, None), ("write", {"y": 2}, None), ("read", ALL, {"y": 2})]
    assert verdict(*operations) == "unknown"
    assert verdict(*operations, model="register") == "valid"
    assert verdict(*operations, model="txn") == "invalid"


def test_a_refused_write_and_an_empty_answer_show_no_value() -> None:
    operations = [("write", {"x": 1}, {"x": 1}), ("write", {"x": 2}, False), ("read", ["x"], None)]
    assert verdict(*operations, ("read", ["x"], {"x": 1})) == "valid"
    assert verdict(*operations, ("read", ["x"], {"x": 2})) == "invalid"
