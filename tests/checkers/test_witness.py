"""How witnesses are shown to people: their operations, the relations between them, and the sentences."""

import msgspec

from sunder.checkers.running import check_all
from sunder.checkers.verdict import CONTEXT_MAX, OPERATIONS_MAX, Anomaly, Edge, anomaly
from sunder.checkers.witness.explanation import witness_lines
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

ROLLED_BACK = parse(
    """
    0 invoke put 1 key=x context=[] node=n1
    0 ok     put 1 key=x returned=[1] node=n1
    1 invoke put 2 key=x context=[1] node=n2
    1 ok     put 2 key=x returned=[2] node=n2
    0 invoke get key=x node=n1
    0 ok     get [2] key=x node=n1
    reader invoke get key=x node=n3 final=true
    reader ok     get [1] key=x node=n3
    """,
    Header(guarantees={"lost_writes": "causal"}),
)


def judged(history: History, checker: str) -> Anomaly:
    [verdict] = check_all(history, [checker])
    [found] = verdict.anomalies
    return found


def test_a_witness_is_shown_in_order_with_explanations() -> None:
    found = judged(ROLLED_BACK, "lost_writes")
    assert (
        found.message
        == "Lost write: `put 2` to x (event 2) was acknowledged, but the older value 1, which it had replaced, is back"
    )
    assert witness_lines(found, ROLLED_BACK) == [
        "     0  0.000 s  client 0 via n1  put 1 to x -> ok",
        "          is back, although 2 had replaced it",
        "     2  0.002 s  client 1 via n2  put 2 to x after reading 1 -> ok",
        "          acknowledged, so it must stay until a newer value replaces it",
        "     4  0.004 s  client 0 via n1  get of x -> 2",
        "          returned 2, so the write had taken effect (not part of the proof)",
        "     6  0.006 s  reader via n3    final get of x -> 1",
        "          final state: neither 2 nor a newer value that replaced it; shows 1",
        "     2 -superseded-> 0  the later write replaced the earlier one, directly or through other writes",
        "     0 -session-> 4     the same client did both, in this order",
        "     2 -read-from-> 4   the read returned the value of the write",
        "     0 -read-from-> 6",
        "     2 -missed-> 6      the read began after the write had finished, but does not show its value",
        "     4 -real-time-> 6   one operation had finished before the other began",
    ]


def test_values_that_the_store_keeps_side_by_side_are_shown_as_such() -> None:
    history = parse("0 invoke put 1 key=x context=[]\n0 ok put 1 key=x returned=[1,2]")
    [told] = witness_lines(Anomaly(kind="a", key="x", message="s", witness=(0,)), history)
    assert told.endswith("put 1 to x -> ok, key now holds 1, 2 as siblings")


def test_operations_related_through_others_are_joined_directly() -> None:
    history = parse(
        """
        0 invoke put 1 key=x context=[]
        0 ok     put 1 key=x
        1 invoke put 2 key=x context=[1]
        1 info   put 2 key=x
        0 invoke delete 3 key=x context=[2]
        0 ok     delete 3 key=x
        reader invoke get key=x final=true
        reader ok     get [1] key=x
        """,
        Header(guarantees={"resurrection": True}),
    )
    found = judged(history, "resurrection")
    assert found.witness == (0, 4, 6)
    assert Edge(4, 0, "superseded") in found.edges
    assert "delete x after reading 2 (which replaced 1) -> ok" in "\n".join(witness_lines(found, history))


def test_many_other_ids_are_only_counted() -> None:
    puts = "\n".join(f"{i} invoke put {i} key=x context=[]\n{i} ok put {i} key=x" for i in range(1, 7))
    history = parse(
        f"""
        {puts}
        7 invoke put 7 key=x context=[1]
        7 ok     put 7 key=x
        8 invoke get key=x
        8 ok     get [1,2,3,4,5,6,7] key=x
        """,
        Header(guarantees={"siblings": True}),
    )
    [verdict] = check_all(history, ["siblings"])
    assert any(
        line.endswith("get of x -> 1, 7 and 5 others")
        for line in witness_lines(verdict.anomalies[0], history)
    )


def test_a_witness_keeps_the_eight_most_important_operations() -> None:
    history = parse("\n".join(f"{i} invoke get key=x" for i in range(12)))
    ops = history.operations
    found = anomaly("many", "x", "too many", [(op, "needed") for op in reversed(ops)])
    assert found.witness == tuple(range(12 - OPERATIONS_MAX, 12))


def test_a_witness_has_little_context() -> None:
    ops = parse("\n".join(f"{i} invoke get key=x" for i in range(5))).operations
    steps, context = [(ops[0], "needed")], [(op, "beside") for op in ops]
    found = anomaly("a", "x", "s", steps, context=context)
    assert found.witness == (0, 1)
    assert found.context == (1,)
    assert CONTEXT_MAX == 2


def test_an_operation_with_two_roles_appears_once_with_both() -> None:
    [a, b] = parse("0 invoke get key=x\n1 invoke get key=x").operations
    found = anomaly("twice", "x", "twice", [(a, "one"), (b, "two"), (a, "three")])
    assert found.why == ("one; three", "two")


def test_the_examination_of_a_witness_is_saved() -> None:
    found = judged(ROLLED_BACK, "lost_writes")
    assert msgspec.json.decode(msgspec.json.encode(found), type=Anomaly) == found


def test_a_watch_says_which_positions_its_answer_covers() -> None:
    history = parse(
        """
        0 invoke put 1 key=x
        0 ok     put 1 key=x revision=45
        0 invoke put 2 key=x
        0 ok     put 2 key=x revision=null
        1 invoke watch 0 key=x
        1 ok     watch [] key=x compacted=40 until=50
        """
    )
    lines = witness_lines(Anomaly(kind="missed", message="", key="x", witness=(0, 2, 4)), history)
    assert [line.rpartition("  ")[2] for line in lines] == [
        "put 1 to x -> ok, at position 45",
        "put 2 to x -> ok",
        "watch x from the beginning -> no changes; compacted up to 40; complete up to 50",
    ]
