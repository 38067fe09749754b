"""A value that a pending hint may still replace is not an anomaly."""

import pytest

from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

CHECKER_OF = Header(
    guarantees={
        "lost_writes": "causal",
        "siblings": True,
        "resurrection": True,
        "convergence": {"after": "full-read", "bound_seconds": 30},
    }
)
PUT_OVER = """
    0 invoke put 1 key=x context=[]
    0 ok     put 1 key=x returned=[1]
    1 invoke put 3 key=x context=[]
    1 ok     put 3 key=x returned=[1,3]
    0 invoke put 2 key=x context=[1]
    0 ok     put 2 key=x returned=[2]
    nemesis info phase heal
    nemesis info phase final
    probe invoke primaries node=n1
    probe ok     primaries {"x":["n1"]} node=n1
    probe invoke hints node=n3 stage=quiet
    probe ok     hints HINTS node=n3 stage=quiet
    reader invoke get key=x final=true
    reader ok     get [1,3] key=x
"""


def told(hints: str) -> tuple[History, dict[str, Valid]]:
    history = parse(PUT_OVER.replace("HINTS", hints), CHECKER_OF)
    return history, {v.checker: v.valid for v in check_all(history, ["siblings", "resurrection"])}


@pytest.mark.parametrize("checker", ["siblings", "resurrection"])
def test_a_replaced_value_is_an_anomaly_unless_a_hint_is_pending(checker: str) -> None:
    assert told("[]")[1][checker] is Valid.INVALID
    assert told('[["n1","y",[2]]]')[1][checker] is Valid.INVALID
    assert told('[["n1","x",[2]]]')[1][checker] is Valid.UNKNOWN
