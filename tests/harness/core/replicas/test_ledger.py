"""The ledger tells from the history which replicas lack a write that was acknowledged before a heal."""

from typing import Any

import pytest

from sunder.harness.core.replicas.ledger import Ledger
from sunder.history.op import Op

HEALED_NS = 100


def write(id: int, began_ns: int, ended_ns: int, *context: int, f: str = "put", end: Any = "ok") -> list[Op]:
    return [
        Op(id, "invoke", f, "k", id, meta={"context": context}, time=began_ns, index=id),
        Op(id, end, f, "k", id, time=ended_ns),
    ]


def compare(writes: list[list[Op]], n1: list[int], n2: list[int], *, siblings: bool, **more: Any) -> Any:
    ledger = Ledger(keeps_siblings=siblings)
    ledger.note(sorted((op for each in writes for op in each), key=lambda op: op.time))
    behind, missing = ledger.compare("k", {"n1": n1, "n2": n2}, HEALED_NS, **more)
    return [*behind, *missing]


FIRST, SECOND, DELETE = write(1, 1, 2), write(2, 3, 4, 1), write(2, 3, 4, 1, f="delete")


@pytest.mark.parametrize("siblings", [False, True])
@pytest.mark.parametrize(
    ("writes", "n1", "n2", "expected"),
    [
        ([FIRST], [1], [], ["n2"]),
        ([FIRST], [], [], [1]),
        ([FIRST, SECOND], [2], [1], ["n2"]),
        ([FIRST, SECOND], [1], [1], [2]),
        ([FIRST, DELETE], [], [1], ["n2"]),
        ([FIRST, DELETE], [], [], []),
        ([FIRST, write(2, 3, 4, 1, end="info")], [2], [1], []),
        ([FIRST, write(2, 3, 4, 1, end="fail")], [1], [1], []),
        ([FIRST, write(2, 99, 101, 1)], [2], [1], []),
        ([FIRST, SECOND, write(3, 101, 102, 2)], [3], [1], ["n2"]),
        ([FIRST, write(2, 101, 102, 1, f="delete")], [], [1], []),
    ],
)
def test_only_writes_that_were_acknowledged_before_the_heal_are_owed(
    writes: list[list[Op]], n1: list[int], n2: list[int], expected: list[Any], siblings: bool
) -> None:
    assert compare(writes, n1, n2, siblings=siblings) == expected


def test_of_concurrent_writes_a_plain_register_needs_the_same_one_and_siblings_need_both() -> None:
    writes = [write(1, 1, 3), write(2, 2, 4)]
    assert [compare(writes, [1], [1], siblings=each) for each in (False, True)] == [[], [2]]
    assert [compare(writes, [1], [2], siblings=each) for each in (False, True)] == [["n1"], ["n1", "n2"]]


@pytest.mark.parametrize(("f", "held"), [("put", [1]), ("delete", [])])
def test_a_write_that_has_timed_out_may_win_later(f: str, held: list[int]) -> None:
    writes = [write(1, 1, 2, f=f, end="info"), write(2, 3, 4)]
    assert compare(writes, held, held, siblings=False) == []
    assert compare(writes, held, [2], siblings=False) == ["n1"]


@pytest.mark.parametrize(("is_truncated", "expected"), [(False, ["n2"]), (True, [])])
def test_a_truncated_clock_excuses_a_replaced_value(is_truncated: bool, expected: list[str]) -> None:
    assert compare([FIRST, SECOND], [2], [1, 2], siblings=True, is_truncated=is_truncated) == expected
