"""The first clue names the write or delete that went missing, its nodes, and the faults that it met."""

import json

from msgspec.structs import replace

from sunder.checkers.running import run_checker
from sunder.harness.explain import explanation
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.run.run_data import RunData
from sunder.history.capture import Event
from sunder.history.generator import SECOND
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

NODES = "n1", "n2", "n3"
GUARANTEES = {"lost_writes": "causal", "resurrection": True, "replication": {"durable": True}}


def text(value):
    return json.dumps(value, separators=(",", ":"))


def write(f, value, *context):
    return f"0 invoke {f} {value} key=x context={text(context)} node=n1\n0 ok {f} {value} key=x node=n1"


def look(*values, nodes=NODES):
    answer = f"{text({'x': values})} replicas={text({'x': NODES})}"
    return "\n".join(f"probe invoke stored node={e}\nprobe ok stored {answer} node={e}" for e in nodes)


def step(f, **value):
    before = dict.fromkeys(value["nodes"], "dead") if f == "restart" else {}
    done = text({"verified": True, "before": before})
    return f"nemesis invoke {f} {text({'fault': f, **value})} family={f}\nnemesis ok {f} {done} family={f}"


def crash(f, node):
    return f"{step(f, nodes=[node])}\n{step('restart', nodes=[node])}"


def read_finally(*values):
    return f"1 invoke get key=x final=true node=n2\n1 ok get {text(values)} key=x node=n2"


CUT = step("partition", shape="isolate", blocked=[["n3", "n1"], ["n1", "n3"], ["n3", "n2"], ["n2", "n3"]])
HEAL = step("heal-partition")
DURING_CUT = "during `partition (n3 is cut off from n1 and n2)`"


def explain(checker, *scene, polls=(), guarantees=GUARANTEES):
    """Each line of the history takes one second."""
    header = Header(system="other", nodes=NODES, guarantees=guarantees)
    events = [replace(op, time=op.index * SECOND) for op in parse("\n".join(scene), header).events]
    history = History(header, events)
    [anomaly, *_] = run_checker(checker, history).anomalies
    return explanation.explain(RunData(history, [anomaly]), anomaly, (), Evidence(polls=polls))


IGNORED_DELETE = (
    *(write("put", 1), look(1), CUT, write("delete", 2, 1), look(nodes=NODES[:2]), HEAL),
    *(look(1), read_finally(1)),
)


def test_an_ignored_delete_is_followed_to_the_replica_that_a_partition_kept_it_from():
    assert (
        f"n1 acknowledged the delete of 1 at 11.000000 s, {DURING_CUT}. n3 missed it, and kept the value 1. "
        "n1 had the value 1 back by 19.000000 s."
    ) in explain("resurrection", *IGNORED_DELETE).clues[0]


def test_a_delete_without_a_context_is_followed_in_a_store_without_siblings():
    """Put 7 may have taken effect at any time. Yet a replica that has dropped it has not lost the later delete."""
    unanswered = "2 invoke put 7 key=x node=n1\n2 info put 7 key=x node=n1"
    plain = {
        "lost_writes": "register-skewed",
        "convergence": True,
        "replication": {"copies": 3, "strict": True},
    }
    scene = write("put", 1), look(1), CUT, write("delete", 2), look(1, nodes=["n3"]), look(nodes=NODES[:2])
    clues = explain("copies", unanswered, look(7), *scene, guarantees=plain).clues
    assert f"n1 acknowledged the delete of 1 at 19.000000 s, {DURING_CUT}. n3 missed it" in clues[0]
    assert not any("loses" in each for each in clues)


def test_the_polls_after_a_heal_do_not_displace_the_earlier_looks():
    poll = Event(23 * SECOND, "poll", "n1", "x", b"[[1],false]")
    assert "n3 missed it" in explain("resurrection", *IGNORED_DELETE, polls=[poll]).clues[0]


def test_a_lost_write_is_followed_to_the_crash_of_its_only_holder():
    scene = CUT, write("put", 1), look(1, nodes=["n1"]), crash("wipe", "n1"), HEAL, look(), read_finally()
    clue = explain("lost_writes", *scene).clues[0]
    assert f"n1 acknowledged put 1 at 3.000000 s, {DURING_CUT}. n2 and n3 never showed it." in clue
    assert "n1 had lost it by 13.000000 s, after `wipe n1`." in clue


def test_the_clue_and_the_rows_show_a_crash_just_before_the_lost_write():
    scene = write("put", 1), look(1), crash("wipe", "n1"), write("put", 2), look(1), read_finally(1)
    found = explain("lost_writes", *scene)
    assert "It was the first write of the key since `wipe n1`." in found.clues[0]
    assert "fault: wipe n1" in [each.text for each in found.life.rows]


def test_a_write_that_one_replica_has_forgotten_is_followed_too():
    found = explain("restarts", write("put", 1), look(1), crash("kill", "n1"), look(nodes=["n1"]))
    assert found.life.followed == "put 1"
    assert all(each in found.clues[0] for each in ("put 1", "n1", "`kill n1`"))
