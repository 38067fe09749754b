"""The report draws a cycle of transactions as boxes. An arrow says why one transaction came after another."""

import re

import pytest

from sunder.checkers.running import check_all
from sunder.harness.results.report.charts import cycle_diagram
from sunder.history.op import Header
from sunder.history.text import parse

SKEW = """
0 invoke txn [["r","x",null],["append","y",1]]
1 invoke txn [["r","y",null],["append","x",1]]
0 ok     txn [["r","x",[]],["append","y",1]]
1 ok     txn [["r","y",[]],["append","x",1]]
"""
DIRTY = """
2 invoke txn [["r","x",null],["r","y",null]]
0 invoke txn [["append","x",1],["append","y",1]]
0 ok     txn [["append","x",1],["append","y",1]]
1 invoke txn [["append","x",2],["append","y",2]]
1 ok     txn [["append","x",2],["append","y",2]]
2 ok     txn [["r","x",[1,2]],["r","y",[2,1]]]
"""
ABORTED = """
0 invoke txn [["append","x",1]]
0 fail   txn [["append","x",1]]
1 invoke txn [["r","x",null]]
1 ok     txn [["r","x",[1]]]
"""


@pytest.mark.parametrize(("text", "boxes"), [(SKEW, ["T1", "T2"]), (DIRTY, ["T2", "T3"]), (ABORTED, [])])
def test_each_transaction_of_a_cycle_has_a_box_and_an_arrow(text: str, boxes: list[str]) -> None:
    history = parse(text, Header(guarantees={"transactions": "serializable"}))
    [verdict] = check_all(history, ["transactions"])
    [anomaly, *_] = verdict.anomalies
    drawn = cycle_diagram.draw_cycle(anomaly, {o.index: o for o in history.operations}, "a1")
    assert re.findall(r'class="transaction">(\w+)<', drawn) == boxes
    assert drawn.count("marker-end") == len(boxes)
    for name in boxes:
        assert f"{name} " in anomaly.message
        [why] = [why for why in anomaly.why if why.startswith(f"{name} ")]
        assert why.split()[-1] in drawn
