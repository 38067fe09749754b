"""The life of a key in a store with siblings that has no change log: from its disk writes, or from replica reads."""

import json

import msgspec
import pytest

from sunder.checkers.running import check_all
from sunder.harness.core.replicas.polls import Polls
from sunder.harness.explain import explanation
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.run.run_data import RunData
from sunder.history.capture import Event, unpack
from sunder.history.generator import SECOND
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

NODES = ("n1", "n2", "n3")
LATE = 100
"""The second at which the scenes go wrong. Each operation takes one second, and all have begun by then."""


def as_json(key, versions):
    return json.dumps(
        [key, [{"dot": ["n1", counter], "value": value} for counter, value in versions]]
    ).encode()


def as_binary(key, versions):
    record = [[bytes([0x90 + counter] * 9), str(value).encode()] for counter, value in versions]
    return msgspec.msgpack.encode([key, record])


def put(value, *context, key="k1"):
    head = f"put {value} key={key} node=n1"
    return f"0 invoke {head} context=[{','.join(map(str, context))}]\n0 ok {head}\n"


def explain(operations, shown, writes=(), encode=as_json, nodes=NODES, reads=()):
    """`writes` has the records of k1, as (second, node, versions). Other keys teach sunder the format.

    `reads` has the replica reads of k1, as (second, node, values).
    """
    others = [(f"k{key}", [(1, 10 * key), (2, 10 * key + 1)]) for key in range(5, 9)]
    text = "".join(put(value, key=key) for key, versions in others for _, value in versions) + operations
    text += f"1 invoke get key=k1 final=true node=n3\n1 ok get {json.dumps(shown).replace(' ', '')} key=k1 node=n3\n"
    ops = parse(text).events
    times = [*range(len(ops) - 2), 2 * LATE, 2 * LATE + 1]
    header = Header(
        system="other",
        nodes=nodes,
        guarantees={"lost_writes": "causal", "siblings": True, "resurrection": True},
    )
    history = History(
        header, [msgspec.structs.replace(op, time=at * SECOND) for op, at in zip(ops, times, strict=True)]
    )
    records = [(50 - at / 10, node, encode(*each)) for each in others for at, node in enumerate(NODES)]
    records += [(at, node, encode("k1", versions)) for at, node, versions in writes]
    events = [
        Event(int(at * SECOND), "write", node, "log", each, size=len(each))
        for at, node, each in sorted(records)
    ]
    [anomaly, *_] = (
        a
        for v in check_all(history, ["lost_writes", "siblings", "resurrection"])
        for a in v.anomalies
        if a.key == "k1"
    )
    polls = Polls()
    for at, node, values in sorted(reads):
        polls.add(node, "k1", (values, False), int(at * SECOND), int(at * SECOND))
    evidence = Evidence(events if writes else (), polls=unpack(polls.pack()) if reads else ())
    return explanation.explain(RunData(history, [anomaly]), anomaly, (), evidence)


def decisive(found):
    return [(row.node, row.at_ns // SECOND, row.mark) for row in found.life.rows if row.is_decisive]


OLD, NEW, OTHER = (1, 1), (2, 2), (3, 3)
"""Each is a counter and a value. Such small values look like counters."""

KILL = "".join(
    f'nemesis {kind} {f} {{"nodes":["n2"]}}\n' for f in ("kill", "restart") for kind in ("invoke", "ok")
)

DROPPED = [
    (60, "n1", [OLD]),
    (61, "n2", [OLD]),
    (62, "n3", [OTHER]),
    (LATE, "n2", [OTHER]),
    (110, "n1", [OTHER]),
]


@pytest.mark.parametrize("encode", [as_json, as_binary])
def test_the_first_replica_that_drops_a_sibling_is_to_blame_and_not_the_one_that_is_behind(encode):
    found = explain(put(1) + put(3), [3], DROPPED, encode)
    assert (found.node, found.at_ns, decisive(found)) == ("n2", LATE * SECOND, [("n2", LATE, "loses 1")])


@pytest.mark.parametrize("encode", [as_json, as_binary])
def test_the_first_replica_that_keeps_a_replaced_value_is_to_blame(encode):
    writes = [(60, "n1", [OLD]), (61, "n1", [NEW]), (LATE, "n2", [OLD, NEW]), (110, "n1", [OLD, NEW])]
    assert decisive(explain(put(1) + put(2, 1), [1, 2], writes, encode)) == [("n2", LATE, "keeps 1")]


def test_no_node_is_named_if_the_new_value_may_never_have_covered_the_old_one():
    writes = [(60, "n2", [OLD]), (61, "n1", [NEW]), (LATE, "n2", [OLD, NEW]), (110, "n1", [OLD, NEW])]
    found = explain(put(1) + put(2, 1), [1, 2], writes)
    assert (found.node, decisive(found), found.period_ns) == ("", [], (61 * SECOND, LATE * SECOND))
    assert "one of n1 and n2 went wrong" in found.clues[0]


def test_a_node_that_drops_an_arriving_value_is_to_blame_and_not_the_one_that_takes_its_clock():
    merged = [(9, 3)]
    writes = [(60, "n1", [OLD]), (61, "n3", [OTHER]), (LATE, "n3", merged), (110, "n1", merged)]
    assert decisive(explain(put(1) + put(3), [3], writes)) == [("n3", LATE, "changes only its clock")]


def test_a_node_that_first_stores_only_a_clock_is_to_blame_for_the_record_that_it_spreads_later():
    writes = [(60, "n1", [OLD]), (LATE, "n3", []), (105, "n3", [OTHER]), (110, "n1", [OTHER])]
    assert decisive(explain(put(1) + put(3), [3], writes)) == [("n3", LATE, "changes only its clock")]


def test_the_last_crash_of_the_wrong_replica_is_shown_although_it_came_before_the_write():
    found = explain(KILL + put(1) + put(3), [3], DROPPED)
    assert found.life.rows[0].text == "fault: kill n2"


def test_a_coordinator_that_sends_a_put_before_it_writes_it_is_a_suspect():
    writes = [(16.5, "n1", [OLD]), (16.6, "n2", [OLD]), (18.1, "n2", [OTHER]), (18.2, "n1", [OTHER])]
    found = explain(put(1) + put(3), [3], writes)
    assert found.node == "" and "n1 may have coordinated put 3" in found.clues[1]


def test_a_node_that_had_both_values_may_have_sent_only_one():
    writes = [(60, "n1", [OLD]), (61, "n2", [OLD]), (62, "n1", [OLD, OTHER]), (LATE, "n2", [OTHER])]
    found = explain(put(1) + put(3), [3], writes)
    assert found.node == "" and "n1 had both" in found.clues[1]


def test_a_kill_does_not_excuse_the_loss_of_a_record_that_was_just_written():
    writes = [
        (19, "n1", [OLD, OTHER]),
        (19.9, "n2", [OLD, OTHER]),
        (LATE, "n2", [OTHER]),
        (110, "n1", [OTHER]),
    ]
    found = explain(put(1) + put(3) + KILL, [3], writes)
    assert found.node == "n2" and "perhaps in its restart after `kill n2`" in found.clues[0]


def test_a_value_is_found_behind_the_counter_of_any_dot():
    def encode(key, versions):
        dots = {f"n1:{counter}": value for counter, value in versions}
        return json.dumps({"key": key, "clock": {"a": 77}, "values": dots}).encode()

    writes = [(60, "n1", [(7, 1)]), (LATE, "n1", [(9, 3)])]
    assert decisive(explain(put(1) + put(3), [3], writes, encode)) == [("n1", LATE, "loses 1")]


def watch(**changes):
    """Reads each node twice a second. Each holds 1 and 3 at first, and only 3 from its time on."""
    times = [LATE + turn / 2 for turn in range(-4, 8)]
    return [(at, node, [3] if at >= changes[node] else [1, 3]) for at in times for node in NODES]


def test_replica_reads_give_the_first_wrong_replica_and_an_interval():
    found = explain(put(1) + put(3), [3], reads=watch(n1=LATE + 1, n2=LATE, n3=LATE + 2))
    assert (found.node, decisive(found)) == ("n2", [("n2", LATE, "loses 1")])
    assert found.period_ns == (LATE * SECOND - SECOND // 2, LATE * SECOND)


def test_replicas_that_go_wrong_between_the_same_two_reads_are_only_suspects():
    found = explain(put(1) + put(3), [3], reads=watch(n1=LATE, n2=LATE, n3=LATE + 2))
    assert (found.node, decisive(found)) == ("", []) and "one of n1 and n2 went wrong first" in found.clues[0]
    assert found.period_ns == (LATE * SECOND - SECOND // 2, LATE * SECOND)


def test_a_replica_that_was_never_seen_with_the_value_may_have_dropped_it_between_two_reads():
    found = explain(put(1) + put(3), [3], reads=watch(n1=LATE + 1, n2=LATE, n3=0))
    assert found.node == "" and "n3 was never seen with put 1" in found.clues[1]


def test_a_node_that_renews_a_deleted_value_is_to_blame_and_not_the_one_that_copies_it():
    delete = "0 invoke delete 2 key=k1 node=n1 context=[1]\n0 ok delete 2 key=k1 node=n1\n"
    renewed = [(7, 1)]
    writes = [(17, "n1", [OLD]), (60, "n1", []), (LATE, "n2", renewed), (110, "n1", renewed)]
    found = explain(put(1) + delete, [1], writes, as_binary)
    assert decisive(found) == [("n2", LATE, "renews 1")]


def test_a_record_that_is_wrong_only_for_a_moment_does_not_count():
    writes = [*DROPPED, (70, "n1", [OTHER]), (71, "n1", [OLD, (4, 3)])]
    assert decisive(explain(put(1) + put(3), [3], writes, as_binary)) == [("n2", LATE, "loses 1")]


def test_a_compaction_that_copies_old_records_changes_nothing():
    def encode(key, versions):
        is_compaction = versions == [OLD, OLD]
        return (
            as_binary("k1", [OLD]) + as_binary("k5", [(1, 50)]) if is_compaction else as_binary(key, versions)
        )

    found = explain(put(1) + put(3), [3], [*DROPPED, (120, "n2", [OLD, OLD])], encode)
    assert decisive(found) == [("n2", LATE, "loses 1")]


@pytest.mark.parametrize(
    ("more", "advice"),
    [
        ({"writes": ()}, "`read_replica`, or run the database in lockstep"),
        (
            {"writes": DROPPED, "encode": lambda *record: as_json(*record).hex().encode()},
            "compresses or encrypts",
        ),
        ({"writes": DROPPED, "nodes": (*NODES, "n4")}, "both `replicas` and `read_replica`"),
    ],
    ids=["no capture", "illegible files", "hints"],
)
def test_without_evidence_no_node_is_named_and_the_page_says_what_to_add(more, advice):
    found = explain(put(1) + put(3), [3], **more)
    assert (found.node, found.clues) == ("", []) and advice in found.lacks[0]
    assert "put 1" in [each.title for each in found.life.boxes]
