"""More evidence never removes an anomaly: what is red without the replicas and their digests is red with them."""

import pytest
from hypothesis import given, settings
from law_histories import FOOLING, PLANTED, read_fooling, run_planted
from replica_scenes import final, get, hints, judge, primaries, put, replica, sum_up
from tiny_histories import REGISTERS

from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.harness.judging.verdicts import select_needed_checkers
from sunder.history.op import PROBE

OF_REPLICAS = ("replica", "primaries", "digest", "digests")


def is_evidence(event):
    return event.process == PROBE and event.f in OF_REPLICAS


def assert_law(history, checkers):
    """A stale replica may be named diverged instead of resurrected. Every other anomaly keeps its checker."""
    blind = history.with_events([event for event in history.events if not is_evidence(event)])
    before, after = (
        {each.checker for each in check_all(part, checkers, witnesses=False) if each.anomalies}
        for part in (blind, history)
    )
    assert before <= after | ({"resurrection"} if "convergence" in after else set())


def assert_law_for_run(history):
    assert_law(history, [name for name in select_needed_checkers(history) if CHECKERS[name].subject != "run"])


@settings(max_examples=100)
@given(REGISTERS.histories())
def test_the_law_holds_for_small_histories(history):
    assert_law(history, ["lost_writes", "siblings", "resurrection", "sessions", "convergence"])


@pytest.mark.nightly
@pytest.mark.parametrize("file", FOOLING, ids=lambda file: file.stem)
def test_the_law_holds_for_each_attempt_to_fool_sunder(file):
    assert_law_for_run(read_fooling(file))


@pytest.mark.nightly
@pytest.mark.parametrize("bug", PLANTED)
def test_the_law_holds_for_planted_bugs(bug):
    assert_law_for_run(run_planted(bug))


def store(*ids):
    return primaries("n1", "n2"), replica("n1", *ids, stage="read"), replica("n2", *ids, stage="read")


@pytest.mark.parametrize("guarantee", ["causal", "lww", "register"])
@pytest.mark.parametrize("read", [final(), get(settled=True)], ids=["final", "settled"])
def test_a_write_that_is_stored_but_not_readable_is_lost(guarantee, read):
    assert (
        sum_up(judge("lost_writes", put(1), read, *store(1), guarantee=guarantee, system="own")) == "vanished"
    )


@pytest.mark.parametrize("guarantee", ["causal", "register"])
@pytest.mark.parametrize(
    ("nodes", "families", "observed", "expected"),
    [
        (("n1", "n2"), ("partition",), [], "vanished"),
        (("n1", "n2", "n3"), (), [], "vanished"),
        (("n1", "n2", "n3"), ("partition",), hints(stage="read"), "vanished"),
        (("n1", "n2", "n3"), ("partition",), [], "valid"),
    ],
    ids=["no fallback node", "no fault", "no hint", "hints are hidden"],
)
def test_a_write_that_is_readable_but_not_stored_is_lost_unless_a_hint_may_have_it(
    guarantee, nodes, families, observed, expected
):
    scene = put(1), final(1), *store(), observed
    verdict = judge("lost_writes", *scene, guarantee=guarantee, system="own", nodes=nodes, families=families)
    assert sum_up(verdict) == expected


@pytest.mark.parametrize(
    ("later", "header", "expected"),
    [
        ([2], {}, "resurrected"),
        ([1], {}, "valid"),
        ([1], {"waived": {"convergence": "it is slow"}}, "resurrected"),
        ([1], {"windows": True}, "resurrected"),
    ],
    ids=["replicas agree", "replicas differ", "waived", "in windows"],
)
def test_an_old_value_is_left_to_convergence_only_if_that_reports_it(later, header, expected):
    quiet = primaries("n1", "n2"), replica("n1", 2), replica("n2", 1)
    reads = final(2, node="n1"), final(1, node="n2")
    last = replica("n1", 2, stage="read"), replica("n2", *later, stage="read")
    guarantees = {"convergence": {"after": "replication"}}
    scene = put(1), put(2, 1, node="n1"), *quiet, *reads, *last
    assert sum_up(judge("resurrection", *scene, guarantees=guarantees, system="own", **header)) == expected
