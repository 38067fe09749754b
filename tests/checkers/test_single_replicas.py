"""The checkers of single replicas accuse a node only of what no fault, clock, hint or delay can explain."""

import json
import random

import pytest
from msgspec.structs import replace

from sunder.checkers.running import run_checker
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

NODES = "n1", "n2", "n3"
SIBLINGS, PLAIN = {"lost_writes": "causal", "siblings": True}, {"lost_writes": "register-skewed"}
REST = "rest"
"""Two seconds pass. Other events are 2 ms apart."""


def text(value):
    return json.dumps(value, separators=(",", ":"))


def put(id, *context, end="ok", f="put", more=""):
    return f"0 invoke {f} {id} key=x context={text(context)} node=n1 {more}\n0 {end} {f} {id} key=x node=n1"


def delete(*context):
    return put(99, *context, f="delete")


def look(node, *ids, more=""):
    answer = f"{text({'x': ids})} node={node} replicas={text({'x': NODES})} {more}"
    return f"probe invoke stored node={node}\nprobe ok stored {answer}"


def step(f, **value):
    done = {
        "verified": True,
        "before": dict.fromkeys(value.get("nodes", ()), "dead") if f == "restart" else {},
    }
    return f"nemesis invoke {f} {text(value)} family={f}\nnemesis ok {f} {text(done)} family={f}"


def crash(node, f="kill"):
    return f"{step(f, nodes=[node])}\n{step('restart', nodes=[node])}"


def cut(node, others=NODES):
    return step(
        "partition",
        blocked=[link for each in others if each != node for link in ([node, each], [each, node])],
    )


def judge(checker, *scene, guarantees=SIBLINGS, nodes=NODES, waived=(), **replication):
    declared = guarantees | {"replication": replication or True}
    header = Header(nodes=nodes, guarantees=declared, waived=dict.fromkeys(waived, "known"))
    lines, times_ns, now_ns = [], [], 0
    for line in "\n".join(scene).splitlines():
        now_ns += 2_000_000_000 if line == REST else 2_000_000
        if line != REST:
            lines.append(line)
            times_ns.append(now_ns)
    events = [replace(op, time=times_ns[op.index]) for op in parse("\n".join(lines), header).events]
    verdict = run_checker(checker, History(header, events))
    assert verdict.valid != "harness-error", verdict
    return verdict


def kinds(checker, *scene, **declared):
    return [each.kind for each in judge(checker, *scene, **declared).anomalies]


# Restarts


@pytest.mark.parametrize("fault", ["kill", "stop", "power-loss"])
def test_no_crash_may_take_a_value_that_a_durable_node_had_time_to_sync(fault):
    before, after = (put(1), look("n1", 1)), (crash("n1", fault), look("n1"))
    [anomaly] = judge("restarts", *before, REST, *after, durable=True).anomalies
    assert anomaly.message == (
        f"Forgotten write: n1 had stored `put 1` to x (event 0), but lacks it after a restart ({fault} at 2.0 s)"
    )
    assert not kinds("restarts", *before, *after, durable=True)
    assert not kinds("restarts", *before, REST, *after)
    assert not kinds("replicas", *before, REST, *after, durable=True)


def test_a_paused_node_has_no_time_to_sync():
    paused = step("pause", nodes=["n1"]), REST
    assert not kinds("restarts", put(1), look("n1", 1), *paused, crash("n1"), look("n1"), durable=True)


def test_a_node_may_return_to_what_it_had_synced_but_no_further():
    scene = put(1), look("n1", 1), REST, put(2, 1), look("n1", 2), crash("n1")
    assert not kinds("restarts", *scene, look("n1", 1), durable=True)
    assert kinds("restarts", *scene, look("n1"), durable=True)


@pytest.mark.parametrize(
    "fault",
    [*(step(f, nodes=["n1"]) for f in ("wipe", "rot", "fill-disk")), step("leave", node="n2")],
    ids=["wipe", "rot", "fill-disk", "leave"],
)
def test_a_fault_that_destroys_or_moves_data_excuses_the_node(fault):
    for checker in ("restarts", "replicas"):
        assert not kinds(checker, put(1), look("n1", 1), REST, fault, crash("n1"), look("n1"), durable=True)


def test_a_wipe_excuses_neither_another_node_nor_a_later_loss():
    scene = put(1), look("n1", 1), REST
    assert kinds("restarts", *scene, crash("n2", "wipe"), crash("n1"), look("n1"), durable=True)
    assert kinds("replicas", *scene, crash("n1", "wipe"), look("n1", 1), look("n1"))


def test_a_restart_after_an_unrecorded_exit_excuses_the_node():
    assert not kinds("replicas", put(1), look("n1", 1), step("restart", nodes=["n1"]), look("n1"))


def test_a_checker_that_has_judged_nothing_does_not_count():
    assert not judge("restarts", put(1), look("n1", 1), durable=True).judged


# Running nodes


def test_a_setback_names_the_write_the_node_and_the_fault():
    [anomaly] = judge("replicas", put(1), put(2, 1), look("n2", 2), cut("n2"), look("n2", 1)).anomalies
    assert anomaly.node == "n2" and anomaly.message == (
        "Replica went back: n2 had stored `put 2` to x (event 2), but has gone back to 1 later, "
        "although it has not restarted; its last fault was partition at 0.0 s"
    )


def test_reads_that_overlap_have_no_order():
    assert not kinds("replicas", put(1), look("n1", 1), look("n1", more="began_ns=0"))


def test_a_wrong_clock_lets_an_earlier_write_win_but_no_value_return():
    skew = step("skew", offsets_ns={"n1": 10**9})
    assert not kinds("replicas", skew, put(1), put(2), look("n1", 2), look("n1", 1), guarantees=PLAIN)
    assert kinds(
        "replicas", skew, put(1), look("n1", 1), put(2), look("n1", 2), look("n1", 1), guarantees=PLAIN
    )


def test_a_put_without_an_answer_may_win_late_and_twice():
    scene = put(1, end="info"), look("n1", 1), put(2), look("n1", 2), look("n1", 1)
    assert not kinds("replicas", *scene, guarantees=PLAIN)


def test_only_a_delete_that_may_be_newer_explains_an_empty_register():
    assert not kinds("replicas", put(1), look("n1", 1), delete(), look("n1"), guarantees=PLAIN)
    assert kinds("replicas", delete(), put(1), look("n1", 1), look("n1"), guarantees=PLAIN)


@pytest.mark.parametrize("guarantees", [SIBLINGS, PLAIN])
def test_a_deleted_value_may_return_once_its_tombstone_may_be_gone(guarantees):
    scene = put(1), look("n1", 1), delete(1), look("n1"), REST, look("n1", 1)
    assert kinds("replicas", *scene, guarantees=guarantees, grace_seconds=5) == ["went-back"]
    assert not kinds("replicas", *scene, guarantees=guarantees, grace_seconds=1)


def test_a_value_may_expire():
    assert not kinds("replicas", put(1, more="ttl_seconds=1"), look("n1", 1), REST, look("n1"))


def test_only_a_full_clock_explains_a_replaced_sibling():
    scene = put(1), put(2, 1), put(3, 2), look("n1", 1, 3)
    assert not kinds("replicas", *scene, guarantees=SIBLINGS | {"siblings": {"clock_entries": 2}})
    assert kinds("replicas", *scene, guarantees=SIBLINGS | {"siblings": {"clock_entries": 3}})


def test_a_store_that_may_lose_writes_may_forget_them():
    scene = put(1), look("n1", 1), look("n1")
    assert not kinds("replicas", *scene, guarantees={"lost_writes": "register-unordered"})
    assert not kinds("replicas", *scene, waived=["lost_writes"])


def test_the_state_at_the_end_is_compared_too():
    ending = (
        'nemesis info phase "recovery"',
        'probe invoke primaries\nprobe ok primaries {"x":["n1"]}',
        "probe invoke replica node=n1\nprobe ok replica {} node=n1 stage=quiet",
    )
    assert kinds("replicas", put(1), look("n1", 1), *ending) == ["forgotten-write"]


@pytest.mark.parametrize("guarantees", [SIBLINGS, PLAIN])
def test_replicas_that_get_writes_late_twice_and_in_any_order_are_never_accused(guarantees):
    for seed in range(60):
        draw, writes, scene = random.Random(seed), {}, []
        received = {node: set() for node in NODES}

        def show(node, writes=writes, received=received):
            replaced = set().union(*(writes[id][1] for id in received[node]))
            left = received[node] - replaced if guarantees is SIBLINGS else sorted(received[node])[-1:]
            return [id for id in left if writes[id][0] == "put"]

        for id in range(1, 12):
            node, f = draw.choice(NODES), draw.choice(["put", "put", "delete"])
            context = show(node) if draw.random() < 0.7 else []
            writes[id] = f, set(context).union(*(writes[each][1] for each in context))
            scene.append(put(id, *context, f=f, end=draw.choice(["ok", "ok", "info"])))
            for node in NODES:
                received[node].add(draw.choice([*writes]))
                scene.append(look(node, *show(node)))
        assert not kinds("replicas", *scene, guarantees=guarantees), seed


# Copies

ALONE = look("n1", 1), look("n2"), look("n3")
FIVE = *NODES, "n4", "n5"


def test_a_coordinator_that_is_cut_off_cannot_have_two_copies():
    [anomaly] = judge("copies", cut("n1"), put(1), *ALONE, copies=2).anomalies
    assert anomaly.node == "n1" and anomaly.message == (
        "Too few copies: `put 1` to x (event 2) was acknowledged by n1, and needs 2 copies, "
        "but at most n1 had it; n2, n3 lacked it during partition at 0.0 s"
    )
    assert kinds("copies", cut("n1", FIVE), put(1), *ALONE, copies=2, nodes=FIVE)
    assert not kinds("copies", cut("n1"), put(1), *ALONE)


def test_a_fallback_node_may_hold_a_hint_unless_the_quorums_are_strict():
    scene = cut("n1"), put(1), REST, *ALONE
    assert not kinds("copies", *scene, copies=2, nodes=FIVE)
    assert kinds("copies", *scene, copies=2, nodes=FIVE, strict=True)


def test_a_client_may_send_a_write_past_a_partition():
    assert not kinds("copies", cut("n1"), put(1), look("n2", 1), look("n3"), copies=2)


def test_nodes_behind_a_partition_may_have_queued_a_write_that_the_client_sent_to_them():
    queued = cut("n1"), put(1), look("n1"), look("n2"), look("n3")
    assert not kinds("copies", *queued, copies=2)
    assert not kinds("copies", *queued, step("heal-partition"), look("n1", 1), copies=2)
    assert not kinds("copies", *queued, REST, look("n1", 1), copies=2)
    assert not kinds("copies", *queued, REST, look("n2"), look("n3"), copies=2)
    assert kinds("copies", *queued, REST, *ALONE, copies=2)


def test_dead_nodes_store_nothing():
    assert kinds("copies", step("kill", nodes=["n2", "n3"]), put(1), look("n1", 1), copies=2)
    assert not kinds("copies", put(1), step("kill", nodes=["n2", "n3"]), look("n1", 1), copies=2)


def test_a_queue_may_take_any_time_to_apply_a_write_unless_the_quorums_are_strict():
    assert not kinds("copies", put(1), REST, *ALONE, copies=2)
    assert not kinds("copies", put(1), cut("n1"), REST, *ALONE, copies=2)
    assert kinds("copies", put(1), *ALONE, copies=2, strict=True)


def test_a_read_that_began_before_the_acknowledgement_proves_nothing():
    assert not kinds("copies", put(1), look("n2", more="began_ns=0"), look("n3"), copies=2, strict=True)


def test_durable_copies_outlast_a_power_loss_but_not_a_wipe():
    scene = put(1), crash("n2", "power-loss"), *ALONE
    assert kinds("copies", *scene, copies=2, strict=True, durable=True)
    assert not kinds("copies", *scene, copies=2, strict=True)
    assert not kinds("copies", *scene, copies=2, durable=True)
    wiped = put(1), crash("n2", "wipe")
    assert not kinds("copies", *wiped, *ALONE, copies=2, strict=True, durable=True)
    assert kinds("copies", *wiped, look("n1"), look("n3"), copies=2, strict=True, durable=True)


@pytest.mark.parametrize("guarantees", [SIBLINGS, PLAIN])
def test_a_delete_needs_its_copies_and_a_newer_value_counts_as_one(guarantees):
    declared = {"guarantees": guarantees, "copies": 2, "strict": True}
    assert kinds("copies", put(1), delete(1), look("n2", 1), look("n3", 1), **declared)
    assert not kinds("copies", put(1), put(2, 1, end="info"), look("n2", 2), look("n3"), **declared)


def test_a_write_may_ask_for_fewer_copies():
    assert not kinds("copies", put(1, more="w=1"), *ALONE, copies=2, strict=True)
