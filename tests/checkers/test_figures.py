"""The figures that judging makes from the accounts of the keys, and their laws."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from replica_scenes import (
    call,
    delete,
    final,
    get,
    hints,
    make_history,
    phase,
    primaries,
    probe,
    put,
    replica,
    skew,
)
from tiny_histories import ELEMENTS, REGISTERS

from sunder.checkers.figures.counts import SiblingCounts, WriteCounts
from sunder.checkers.figures.measure import measure
from sunder.checkers.running import check_all
from sunder.harness.results.figures import describe_figures
from sunder.history.op import AUDITOR, NEMESIS, Op

OF_DATA = ("lost_writes", "siblings", "resurrection")


def judge(*parts, checkers=OF_DATA, system="dynamo", **guarantees):
    """Returns the figures of a run, and the kinds of its anomalies."""
    history = make_history(
        [phase("safety"), *parts], guarantees=dict.fromkeys(checkers, True) | guarantees, system=system
    )
    verdicts = check_all(history, checkers)
    return measure(history, verdicts), [each.kind for verdict in verdicts for each in verdict.anomalies]


def count_writes(*parts, **more):
    return judge(*parts, **more)[0].writes


def element(f, value, **more):
    return call(1, f, value, key="s", **more)


class TestWrites:
    def test_each_acknowledged_write_has_its_fate(self):
        writes = [put(1), put(2, 1), put(3), delete(3), put(4, ttl_seconds=1), put(5), put(6, end="info")]
        assert count_writes(*writes, final(2)) == WriteCounts(
            kept=1, replaced=1, deleted=1, expired=1, lost=1
        )

    @pytest.mark.parametrize("end", [[], [get()], [hints(1), final()]], ids=["no read", "stale read", "hint"])
    def test_a_write_that_may_still_exist_is_not_judged(self, end):
        figures, anomalies = judge(put(1), *end)
        assert (figures.writes, anomalies) == (WriteCounts(not_judged=1), [])
        assert describe_figures(figures)["lost writes"] == "unknown, because none of 1 could be judged"

    @pytest.mark.parametrize(
        "guarantee", ["lww-skewed", "register-skewed", "register-unordered", "register-causal"]
    )
    def test_a_loss_that_the_guarantee_allows_is_still_a_loss(self, guarantee):
        scene = skew(), put(1), put(2), final(1)
        figures, anomalies = judge(*scene, checkers=["lost_writes"], lost_writes=guarantee)
        assert (figures.writes, anomalies) == (WriteCounts(kept=1, lost=1), [])

    @pytest.mark.parametrize("guarantee", ["causal", "register"])
    def test_a_settled_read_judges_the_earlier_writes_of_a_run_that_stops(self, guarantee):
        parts = put(1), put(2), get(1, settled=True), put(3)
        figures, anomalies = judge(*parts, checkers=["lost_writes"], lost_writes=guarantee)
        assert figures.writes == WriteCounts(kept=1, lost=1, not_judged=1)
        assert anomalies in (["clobbered"], ["rolled-back"])
        assert describe_figures(figures)["lost writes"] == "1 of 2 judged (1 not judged)"

    @pytest.mark.parametrize("guarantee", ["causal", "register"])
    def test_an_audit_that_has_not_settled_judges_only_the_writes_that_it_shows(self, guarantee):
        audit = call(f"{AUDITOR}1", "get", [1], key="x")
        figures, anomalies = judge(put(1), put(2), audit, checkers=["lost_writes"], lost_writes=guarantee)
        assert (figures.writes, anomalies) == (WriteCounts(kept=1, not_judged=1), [])

    @pytest.mark.parametrize("guarantee", ["causal", "register"])
    @pytest.mark.parametrize(("between", "lost"), [([], 0), (call(NEMESIS, "settle", None), 1)])
    def test_a_write_is_lost_only_if_no_settled_read_of_the_last_round_shows_it(
        self, guarantee, between, lost
    ):
        parts = put(1), put(2, 1), get(2, settled=True), between, get(1, settled=True)
        assert count_writes(*parts, checkers=["lost_writes"], lost_writes=guarantee).lost == lost

    @pytest.mark.parametrize("guarantee", ["causal", "register"])
    @pytest.mark.parametrize("later", [get(2), final(2), final(end="fail")], ids=["read", "final", "failed"])
    def test_no_later_read_overrules_a_settled_one(self, guarantee, later):
        parts = put(1), put(2, 1), get(1, settled=True), later
        figures, anomalies = judge(*parts, checkers=["lost_writes"], lost_writes=guarantee)
        assert (figures.writes.lost, anomalies) == (1, ["rolled-back"])

    @pytest.mark.parametrize(
        ("checker", "changes"),
        [("lost_writes", [put(1)]), ("set_full", [element("add", 1)]), ("cart", [element("add", 1)])],
    )
    def test_a_settled_read_does_not_prove_that_nothing_is_lost_later(self, checker, changes):
        history = make_history(
            [phase("safety"), *changes, get(1, settled=True), element("read", [1], settled=True)]
        )
        assert check_all(history, [checker])[0].valid == "unknown"

    @pytest.mark.parametrize("last", ["final", "settled"])
    @pytest.mark.parametrize("checker", ["set_full", "cart"])
    def test_sets_and_carts_count_their_elements_and_say_so(self, checker, last):
        adds = [element("add", each) for each in (1, 2, 3)]
        carriers = [call(1, "put", each, key="s") for each in (11, 12, 13, 14)]
        figures, anomalies = judge(
            *adds, *carriers, element("read", [2], **{last: True}), checkers=[checker, "lost_writes"]
        )
        assert describe_figures(figures)["lost writes"] == "2 of 3 judged elements"
        assert anomalies == ["lost", "lost"]

    def test_each_read_of_a_linearizable_register_judges_the_writes_before_it(self):
        writes = count_writes(put(1), put(2), get(2), put(3), checkers=["linearizability"], system="own")
        assert writes == WriteCounts(kept=1, replaced=1, not_judged=1)

    def test_a_register_that_is_not_linearizable_does_not_vouch_for_overwritten_writes(self):
        parts = put(1), put(2), get(1), put(3), final(3)
        assert count_writes(*parts, checkers=["linearizability"], system="own") == WriteCounts(
            kept=1, not_judged=2
        )


class TestSiblings:
    def test_a_value_counts_once_however_many_answers_show_it(self):
        figures, anomalies = judge(
            put(1), put(2, 1), put(3, 1), get(1, 2), get(1, 2, 3), get(2, 2), final(2, 3)
        )
        assert figures.siblings == SiblingCounts(unresolved=2, answers=4, keys=1, most=3)
        assert len(anomalies) == 3

    def test_excused_values_stand_beside_the_figure(self):
        late = put(3, 2), put(4, 3, truncated=True), get(1, 2, 4), final(4)
        figures, _ = judge(put(1), put(2, 1), get(1, 2), *late)
        assert describe_figures(figures)["unresolved siblings"] == "1 (and 1 excused by truncated clocks)"

    @pytest.mark.parametrize(("returning", "expected"), [(7, "valid"), (8, "unknown")])
    def test_a_truncation_does_not_excuse_that_replaced_values_return_routinely(self, returning, expected):
        before = [put(0), put(1, 0), *[get(1)] * 50]
        after = [
            each
            for id in range(2, returning + 2)
            for each in (put(id, id - 1, truncated=True), get(id - 2, id))
        ]
        assert check_all(make_history([*before, *after]), ["siblings"])[0].valid == expected

    def test_a_late_truncation_excuses_no_earlier_violation_of_a_session(self):
        parts = call(0, "put", 1, key="x", context=[]), get(), get(1, truncated=True)
        assert judge(*parts, checkers=["sessions"])[1] == ["read-your-writes"]


class TestOldValues:
    ANSWERS = probe("answer", [2], "n1", key="x") + probe("answer", [1], "n2", key="x")
    DIFFERENT = ANSWERS, final(2, node="n1"), final(1, node="n2")

    @pytest.mark.parametrize(
        ("between", "expected"),
        [
            ([put(2, 1, node="n1")], []),
            ([put(2, 1, node="n1"), get(1, node="n2")], []),
            ([put(2, 1, node="n2")], ["resurrected"]),
            ([put(2, 1, node="n1"), get(2, node="n2")], ["resurrected"]),
            ([put(2, 1, node="n1"), get(1, node="n2"), get(node="n2")], ["resurrected"]),
        ],
    )
    def test_a_value_is_resurrected_only_if_its_node_had_dropped_it(self, between, expected):
        assert judge(put(1), *between, *self.DIFFERENT, system="own", convergence=True)[1] == expected

    def test_an_old_value_is_reported_if_no_other_checker_reports_the_difference(self):
        writes = put(1), put(2, 1, node="n1")
        assert judge(*writes, *self.DIFFERENT, system="own")[1] == ["resurrected"]
        assert judge(*writes, *self.DIFFERENT[1:], system="own", convergence=True)[1] == ["resurrected"]

    @pytest.mark.parametrize(("before", "expected"), [(1, []), (2, ["resurrected"])])
    def test_a_replica_that_was_always_behind_has_only_diverged(self, before, expected):
        quiet = primaries("n1", "n2"), replica("n1", 2), replica("n2", before)
        read = final(2), replica("n1", 2, stage="read"), replica("n2", 1, stage="read")
        assert judge(put(1), put(2, 1), *quiet, *read, convergence={"after": "full-read"})[1] == expected


def measure_all(history, checkers=OF_DATA):
    verdicts = check_all(history, checkers, witnesses=False)
    return measure(history, verdicts), {each.checker: each for each in verdicts}


class TestLaws:
    @settings(max_examples=60)
    @given(REGISTERS.histories())
    def test_the_fates_add_up_and_every_anomaly_is_in_its_figure(self, history):
        figures, verdicts = measure_all(history)
        if figures.writes is None:  # an id was written twice
            assert verdicts["lost_writes"].valid == "unknown"
            return
        assert figures.writes.acknowledged == sum(op.type == "ok" for op in history.select("put"))
        assert figures.writes.lost >= sum(each.is_loss for each in verdicts["lost_writes"].anomalies)
        siblings = figures.siblings or SiblingCounts()
        assert bool(siblings.unresolved) == bool(verdicts["siblings"].anomalies)
        assert siblings.unresolved + siblings.excused <= len(
            {
                (op.key, id)
                for op in history.client
                for id in (op.meta.get("returned") or (op.value if op.f == "get" else ()) or ())
            }
        )

    @settings(max_examples=60)
    @given(ELEMENTS.histories())
    def test_the_lost_elements_are_those_that_the_cart_reports(self, history):
        history = history.with_events([*history.events, *phase("final")])
        figures, verdicts = measure_all(history, ["cart"])
        assert figures.writes.lost == verdicts["cart"].evidence["kinds"].get("lost", 0)

    @settings(max_examples=60)
    @given(REGISTERS.histories(), st.floats(0, 1))
    def test_a_harmless_fault_changes_no_figure(self, history, share):
        events = [*history.events]
        at = int(share * len(events))
        time = events[at - 1].time if at else 0
        asked = Op(
            NEMESIS, "invoke", "skew", value={"offsets": {"n1": 1}}, meta={"family": "clock"}, time=time
        )
        events[at:at] = [asked, replace(asked, type="fail", error="no effect")]
        with_fault, without = (measure_all(each)[0] for each in (history.with_events(events), history))
        assert (with_fault.writes, with_fault.siblings) == (without.writes, without.siblings)
