"""The measurements in verdicts, such as the staleness of reads."""

from sunder.checkers.collections.set_full import SetFull
from sunder.checkers.dynamo.siblings import Siblings
from sunder.checkers.health.availability import Availability
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse


def at(ms: int, process: int, kind: str, f: str, node: str = "n1") -> Op:
    return Op(process, kind, f, "x", node=node, time=ms * 10**6)  # type: ignore[arg-type]  a test names its types


def test_shares_are_grouped_by_phase_and_node() -> None:
    history = History(
        Header(),
        [
            Op("nemesis", "info", "phase", value="safety"),
            at(0, 0, "invoke", "add"),
            at(1, 0, "invoke", "get"),
            at(3, 0, "ok", "get"),
            at(9, 0, "info", "add"),
            at(10, 1, "invoke", "add", "n2"),
            at(14, 1, "ok", "add", "n2"),
            Op("nemesis", "info", "phase", value="final", time=20 * 10**6),
            at(20, 2, "invoke", "read"),
            at(21, 2, "fail", "read"),
        ],
    )
    evidence = Availability().check(history).evidence
    assert evidence["phases"] == {
        "safety": {"ok": 1, "fail": 0, "info": 1, "ok_share": 0.5},
        "final": {"ok": 0, "fail": 1, "info": 0, "ok_share": 0.0},
    }
    assert evidence["nodes"]["n1"] == {"ok": 0, "fail": 1, "info": 1, "ok_share": 0.0}


def test_a_read_is_stale_from_the_time_when_the_element_was_known() -> None:
    verdict = SetFull().check(
        parse("""
            0 invoke add 1 key=set
            0 ok     add 1 key=set
            1 invoke read key=set
            1 ok     read [] key=set
            1 invoke read key=set
            1 ok     read [] key=set
            1 invoke read key=set final=true
            1 ok     read [1] key=set
        """)
    )
    assert verdict.valid is Valid.VALID
    assert (verdict.evidence["stale"], verdict.evidence["stale_ms_max"]) == (1, 3.0)


def test_more_siblings_than_sequential_writers_can_create_are_false_siblings() -> None:
    verdict = Siblings().check(
        parse("""
            0 invoke put 1 key=x context=[]
            0 ok     put 1 key=x
            1 invoke put 2 key=x context=[]
            1 ok     put 2 key=x
            0 invoke put 3 key=x context=[1]
            0 ok     put 3 key=x
            1 invoke put 4 key=x context=[2]
            1 ok     put 4 key=x
            0 invoke get key=x
            0 ok     get [1,2,3,4] key=x
        """)
    )
    assert [a.witness for a in verdict.anomalies] == [(0, 4, 8), (2, 6, 8)]
