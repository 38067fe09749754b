"""Replicas must agree, hints must arrive, and both must happen in time."""

from itertools import pairwise, product
from typing import Any

import pytest
from msgspec.structs import replace
from replica_scenes import (
    Events,
    call,
    delete,
    final,
    get,
    hints,
    judge,
    phase,
    primaries,
    probe,
    put,
    replica,
    subsets,
    sum_up,
)
from timed_histories import ns, tell

from sunder.checkers.dynamo.anti_entropy import find_lasting_difference
from sunder.checkers.figures.convergence import read_agreement
from sunder.checkers.health.agreement import Last
from sunder.checkers.verdict import Verdict
from sunder.history.generator import SECOND
from sunder.history.op import NEMESIS

NODES = ("n1", "n2")
AGREED = [*put(1), *primaries(*NODES), *replica("n1", 1), *replica("n2", 1)]
RECOVERY = phase("recovery")


def check(*parts: Events, after: str = "handoff", **options: Any) -> Verdict:
    return judge("convergence", *parts, guarantee={"after": after, **options}, nodes=NODES)


def timed(lower: int, upper: int | None, *, round: int = 1, what: str = "x differed", **more: Any) -> Events:
    """The replicas still differed `lower` seconds after a round, and agreed after `upper`."""
    bounds = {
        "began_ns": 0,
        "lower_ns": lower * SECOND,
        "upper_ns": upper and upper * SECOND,
        "curve": [[0, 1]],
        "source": "answers" if more.get("is_quiet", True) else "change log",
    }
    return probe(
        "convergence",
        bounds | {"round": round, "after": "heal", "unit": "keys", "nodes": NODES, "what": what} | more,
    )


def ranges(lower: int, upper: int | None, **more: Any) -> Events:
    return timed(lower, upper, unit="token ranges", source="digests", **more)


def compared(lower: int, upper: int | None, **more: Any) -> Events:
    """The same for the comparison of all keys at the end."""
    bounds = {"differed_ns": lower * SECOND, "agreed_ns": upper and upper * SECOND}
    return probe("agreement", bounds | {"keys": 4, "nodes": NODES, "differing": lower} | more)


def answers(*values: Any) -> Events:
    return [op for n, value in enumerate(values, 1) for op in probe("answer", value, f"n{n}", key="x")]


def digests(*values: str) -> Events:
    return [op for n, value in enumerate(values, 1) for op in probe("digest", {"r": value}, f"n{n}")]


@pytest.mark.parametrize(
    ("after", "stage"), [("full-read", "read"), ("handoff", "quiet"), ("anti-entropy", "quiet")]
)
def test_primary_replicas_must_have_the_same_values_and_tombstones(after: str, stage: str) -> None:
    for states in product(product(subsets([1, 2]), subsets(["x"])), repeat=2):
        seen = (
            replica(n, *ids, deleted=keys, stage=stage) for n, (ids, keys) in zip(NODES, states, strict=True)
        )
        verdict = check(put(1), put(2), primaries(*NODES), *seen, replica("n3", stage=stage), after=after)
        differ = states[0] != states[1]
        assert (sum_up(verdict), verdict.evidence["keys_diverged"]) == (
            "diverged" if differ else "valid",
            differ,
        )


@pytest.mark.parametrize(
    ("scene", "expected"),
    [
        ([], "diverged diverged diverged valid"),
        ([put(1)], "diverged diverged diverged valid"),
        ([put(1, truncated=True)], "diverged valid diverged valid"),
        ([put(1), final(end="fail")], "unknown diverged diverged valid"),
        ([put(1), final(1), final(end="fail")], "diverged diverged diverged valid"),
        ([put(1), hints(1)], "diverged unknown unknown valid"),
        ([put(1), hints(1, stage="read")], "unknown diverged diverged valid"),
        ([put(1, ttl_seconds=1)], "valid valid valid valid"),
    ],
)
def test_each_kind_of_repair_has_its_own_reasons_to_leave_a_difference(
    scene: list[Events], expected: str
) -> None:
    states = [replica("n1", 1, stage=each) + replica("n2", stage=each) for each in ("quiet", "read")]
    repairs = "full-read", "handoff", "anti-entropy", "delivery"
    assert [
        sum_up(check(*scene, primaries(*NODES), *states, after=each)) for each in repairs
    ] == expected.split()


@pytest.mark.parametrize(
    ("later", "options", "expected"),
    [
        ([hints(), replica("n1", 1)], {}, "valid"),
        ([hints(), replica("n1")], {}, "hint-lost"),
        ([hints(), replica("n1")], {"delivery": False}, "valid"),
        ([hints(), replica("n1")], {"reaps": True}, "hint-lost"),
        ([hints(), replica("n2", 1)], {}, "unknown"),
        ([replica("n1"), hints()], {}, "unknown"),
        ([replica("n1")], {}, "unknown"),
        ([hints(), replica("n1", 1), hints(2, stage="read")], {}, "valid"),
        ([phase("heal"), replica("n1"), hints(1)], {}, "unknown"),
        ([phase("heal"), replica("n1"), hints(1)], {"bound_seconds": 3}, "unknown"),
        ([phase("heal"), replica("n1"), hints(1)], {"bound_seconds": 2.9}, "undelivered"),
        ([put(2, 1), hints(), replica("n1", 2)], {}, "valid"),
        ([put(2), hints(), replica("n1", 2)], {}, "hint-lost"),
        ([put(2, 1, ttl_seconds=1), hints(), replica("n1")], {}, "valid"),
        ([hints(), replica("n1", deleted=["x"])], {}, "hint-lost"),
        ([delete(1), hints(), replica("n1", deleted=["x"])], {}, "valid"),
        ([delete(1), hints(), replica("n1")], {}, "hint-lost"),
        ([delete(1), hints(), replica("n1")], {"reaps": True}, "valid"),
        ([put(2), delete(1), put(3), hints(), replica("n1", 2, 3)], {}, "valid"),
        ([put(2), delete(1), hints(), replica("n1", 2)], {}, "hint-lost"),
    ],
)
def test_a_hint_must_reach_its_target(later: list[Events], options: dict[str, Any], expected: str) -> None:
    assert sum_up(check(put(1), hints(1, stage=""), *later, after="delivery", **options)) == expected


def test_with_last_write_wins_anything_on_the_target_may_have_beaten_a_hint() -> None:
    for held, tombstones, reaps, removal in product(
        ([], [2]), ([], ["x"]), (False, True), ([], delete(), put(3, ttl_seconds=1))
    ):
        scene = put(1), put(2), removal, hints(1), hints(), replica("n1", *held, deleted=tombstones)
        verdict = judge(
            "convergence",
            *scene,
            guarantee={"after": "delivery", "reaps": reaps},
            guarantees={"lost_writes": "lww"},
        )
        has_arrived = bool(held or tombstones or (reaps and removal))
        assert (verdict.fails, verdict.evidence["hints_delivered"]) == (not has_arrived, has_arrived)


def test_the_time_for_a_hint_counts_from_the_last_heal_before_its_observation() -> None:
    heal = call(NEMESIS, "restart", {"fault": "restart", "nodes": ["n1"]}, family="kill", heal=True)
    verdict = check(put(1), phase("heal"), heal, replica("n1"), hints(1), heal, heal[:1], after="delivery")
    assert verdict.reason == "a hint for n1 was still pending 3.0 s after the heal"


def test_a_lost_hint_shows_when_its_holder_first_lacked_it() -> None:
    scene = hints(), hints(1), probe("hints", [], "n2"), hints(), hints(), replica("n1")
    assert [each.context for each in check(*scene, after="delivery").anomalies] == [(6,)]


def test_the_lost_hints_of_a_key_are_one_anomaly() -> None:
    verdict = check(hints(1, 2, 3, 4), hints(1, 2, 3, 4, 5), hints(), replica("n1", 5), after="delivery")
    assert "3 and 1 more of x as a hint for n1 (event 2)" in verdict.reason
    assert (verdict.evidence["hints_seen"], verdict.evidence["hints_delivered"]) == (5, 1)


@pytest.mark.parametrize(
    ("lower", "upper", "expected"),
    [
        (4, 5, "valid"),
        (5, 6, "unknown"),
        (6, 7, "slow"),
        (5, None, "unknown"),
        (6, None, "slow"),
        (0, None, "unknown"),
    ],
)
def test_convergence_is_slow_only_if_a_difference_was_seen_after_the_limit(
    lower: int, upper: int | None, expected: str
) -> None:
    for scene in (
        [AGREED, timed(lower, upper)],
        [answers([1], [1]), timed(lower, upper), timed(0, 1, round=2)],
        [RECOVERY, compared(lower, upper)],
        [RECOVERY, compared(lower, upper), timed(lower, upper)],
    ):
        verdict = check(*scene, seconds_max=5)
        assert (sum_up(verdict), read_agreement(tell(*scene)).seconds) == (expected, upper)
    assert sum_up(check(RECOVERY, compared(lower, upper))) == ("valid" if upper else "unknown")


@pytest.mark.parametrize(
    ("times", "said"),
    [
        ([timed(6, 7)], "within 5 s of the last heal, but agreed only after 7.0 s; after 6.0 s, x differed"),
        ([timed(6, None, round=2)], "were never seen to agree in round 2;"),
        ([timed(6, 7), timed(0, 1, round=2)], "7.0 s in round 1;"),
        ([timed(4, 7)], "no difference was proved after the limit of 5 s"),
        ([timed(0, 7, unit="nodes", source="digests", is_quiet=False)], "give the client `read_replica`"),
        ([], "their convergence time is unknown"),
    ],
)
def test_slow_convergence_names_its_round_and_its_times(times: list[Events], said: str) -> None:
    assert said in check(AGREED, *times, seconds_max=5).reason


@pytest.mark.parametrize(("lower", "expected"), [(0, "valid"), (5, "valid"), (6, "slow")])
def test_a_heal_that_was_cut_short_is_never_fast_and_is_slow_only_beyond_the_limit(
    lower: int, expected: str
) -> None:
    cut = timed(lower, None, is_quiet=False, is_cut_short=True)
    time = read_agreement(tell(cut, timed(0, 1, is_quiet=False)))
    assert sum_up(check(AGREED, cut, timed(0, 1, is_quiet=False), seconds_max=5)) == expected
    assert ([each.upper for each in time.rounds], [each.lower for each in time.cut_short]) == ([1], [lower])
    assert (time.outcome, time.seconds) == (("interrupted", None) if lower > 1 else ("agreed", 1))
    assert sum_up(check(AGREED, cut, seconds_max=5)) == ("slow" if lower > 5 else "unknown")


def test_the_time_from_the_heal_replaces_that_of_quiet_replicas() -> None:
    late = timed(6, 7, is_quiet=False, last={"node": "n3", "key": "k17", "cause": "a hint"})
    assert check(AGREED, late, ranges(0, 1), seconds_max=5).reason.endswith(
        "within 5 s of the heal, but agreed only after 7.0 s (the heal at 0.0 s); n3 got k17 last, by a hint"
    )
    in_time = timed(0, 1, is_quiet=False)
    assert (
        sum_up(check(RECOVERY, digests("a", "b") * 2, AGREED, in_time, ranges(6, None), seconds_max=5))
        == "valid"
    )


@pytest.mark.parametrize("source", ["answers", "replica reads"])
def test_a_time_says_how_it_was_observed(source: str) -> None:
    time = read_agreement(tell(RECOVERY, timed(1, 3, last={"node": "n2", "key": "x"}, source=source)))
    assert time is not None
    assert (time.source, time.rounds[0].source, time.rounds[0].last) == (source, source, Last("n2", "x"))


def test_the_headline_names_the_worst_heal() -> None:
    heals = [
        timed(upper - 1, upper, is_quiet=False, began_ns=at * SECOND) for at, upper in enumerate((7, 9, 8))
    ]
    assert "agreed only after 9.0 s (the heal at 1.0 s)" in check(AGREED, *heals, seconds_max=5).reason


@pytest.mark.parametrize(("lower", "source"), [(0, "replica reads"), (3, "answers"), (6, "answers")])
def test_answers_count_beside_replica_reads_only_if_they_have_differed(lower: int, source: str) -> None:
    times = (
        timed(1, 2, is_quiet=False, source="replica reads"),
        timed(lower, lower + 1 if lower else 7, what="x" * lower),
    )
    time = read_agreement(tell(*times))
    assert (time.source, time.advice, check(AGREED, *times, seconds_max=5).fails) == (source, "", lower > 5)


def test_token_ranges_stand_in_for_heals_unless_nodes_have_different_hashes() -> None:
    scene = AGREED, ranges(0, 1), ranges(6, None)
    assert sum_up(check(*scene, seconds_max=5)) == "slow"
    assert sum_up(check(*scene, seconds_max=5, same_hashes=False)) == "unknown"


def test_replica_reads_that_never_answer_leave_the_time_unknown() -> None:
    silent = timed(
        0, None, is_quiet=False, is_measured=False, source="replica reads", what="n2 did not answer"
    )
    assert "(n2 did not answer)" in check(answers([1], [1]), silent, timed(0, 1)).reason


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, "valid"),
        ({"digests_seconds": 5}, "digests-differ"),
        ({"digests_seconds": 5.1}, "unknown"),
        ({"digests_seconds": 5, "same_hashes": False}, "valid"),
    ],
)
def test_digests_that_differ_for_five_seconds_break_a_limit_of_five(
    options: dict[str, Any], expected: str
) -> None:
    assert sum_up(check(RECOVERY, digests("a", "b") * 2, AGREED, **options)) == expected


@pytest.mark.parametrize(
    ("agreed", "last", "counts"), [(5, 10.2, False), (5.1, 10.2, True), (1, 10.2, False), (1, 10, True)]
)
def test_an_early_agreement_counts_unless_digests_differ_for_the_second_half_and_over_five_seconds(
    agreed: float, last: float, counts: bool
) -> None:
    def at(second: float, *values: str) -> Events:
        return [replace(op, time=ns(second)) for op in digests(*values)]

    history = tell(RECOVERY, at(agreed, "a", "a"), at(last, "a", "b"))
    assert (find_lasting_difference(history) is None) == counts


def test_a_digest_without_a_node_is_not_compared() -> None:
    history = tell(RECOVERY, probe("digest", {"r": "b"}), digests("a", "a"))
    assert find_lasting_difference(history) is None


@pytest.mark.parametrize(
    ("seen", "siblings"),
    [
        ({"keys": 4, "siblings": 2}, 2),
        ({"keys": 0, "siblings": 0}, None),
        ({"keys": 4, "siblings": "2"}, None),
    ],
)
def test_a_round_shows_its_siblings_if_they_were_counted(seen: dict[str, Any], siblings: int | None) -> None:
    begin, end = call(NEMESIS, "settle", {"after": seen})
    [bounds] = read_agreement(tell([begin], timed(1, 3), [end], RECOVERY)).rounds
    assert bounds.siblings == siblings


def test_a_heal_shows_the_siblings_of_its_own_round_in_a_window_that_begins_later() -> None:
    def settle(second: int, siblings: int) -> Events:
        step = call(NEMESIS, "settle", {"after": {"keys": 4, "siblings": siblings}})
        return [replace(op, time=ns(second)) for op in step]

    heal = timed(0, 1, round=2, is_quiet=False, began_ns=3 * SECOND)
    history = tell(AGREED, settle(5, 2), settle(9, 3), [replace(op, time=ns(9)) for op in heal])
    assert [each.siblings for each in read_agreement(history).rounds] == [2]


@pytest.mark.parametrize("is_measured", [True, False])
def test_a_heal_that_nobody_saw_at_the_limit_leaves_it_unproved(is_measured: bool) -> None:
    for followed, expected in ((5, "valid"), (6, "unknown")):
        more = {"is_measured": is_measured, "followed_ns": followed * SECOND}
        unseen = timed(0, None, is_quiet=False, is_cut_short=True, **more)
        assert sum_up(check(AGREED, unseen, timed(0, 1, is_quiet=False), seconds_max=5)) == expected


def test_quiet_replicas_count_only_in_a_round_whose_last_heal_was_not_measured() -> None:
    heals = [timed(0, 1, is_quiet=False), timed(0, None, round=2, is_quiet=False, is_measured=False)]
    for quiet, expected in (
        ([], "unknown"),
        (ranges(0, 1, round=2), "valid"),
        (ranges(6, 7, round=2), "slow"),
    ):
        assert sum_up(check(AGREED, *heals, ranges(6, 7), quiet, seconds_max=5)) == expected


def test_a_difference_is_blamed_on_the_digests_only_if_all_values_agree() -> None:
    for more in ([], replica("n2"), primaries("n3")):
        found = check(RECOVERY, digests("a", "b"), AGREED, more, digests_seconds=1).anomalies[-1]
        assert ("only the digests are known to differ" in repr(found)) is (not more)


def test_anti_entropy_is_endless_only_if_it_sends_keys_in_each_of_several_intervals() -> None:
    for counts in (
        each for size in (2, 3, 4) for each in product(range(4), repeat=size) if [*each] == sorted(each)
    ):
        # The two nodes take turns.
        seen = [
            probe("exchanged", (count + at) // 2, node, stage="rest")
            for count in counts
            for at, node in enumerate(NODES)
        ]
        is_endless = len(counts) > 2 and all(a < b for a, b in pairwise(counts))
        assert sum_up(check(AGREED, *seen, comes_to_rest=True)) == ("restless" if is_endless else "valid")
        assert sum_up(check(AGREED, *seen)) == "valid"


def test_the_last_complete_answer_says_whether_the_ring_has_settled() -> None:
    def settle(verified: bool, end: str = "ok") -> Events:
        seen = {"n1": {"epoch": 1, "phase": "joint", "waiting": {"n2": "unheard"}}, "n2": "down"}
        return call(
            NEMESIS,
            "settle-ring",
            {"verified": verified, "after": seen},
            end=end,
            family="membership",
            heal=True,
        )

    assert check(AGREED, settle(True), settle(False), one_ring=True).reason.endswith(
        "epoch 1 joint; n2 unheard"
    )
    assert (
        sum_up(
            check(
                AGREED, settle(False), settle(True), settle(False, "fail"), settle(False)[:1], one_ring=True
            )
        )
        == "valid"
    )
    assert sum_up(check(AGREED, settle(False))) == "valid"
    join = call(NEMESIS, "join", {"verified": False}, family="membership")
    assert sum_up(check(AGREED, join, one_ring=True)) == "valid"


@pytest.mark.parametrize(
    ("odd", "usual", "said"),
    [
        ([1, 2], [1, 3], "n2 returned 2; n3 returned 3"),
        ([], [1], "n2 returned nothing; n3 returned 1"),
        ([2, 1], [1, 2], "the same values in another order"),
        ({"a": 1, "b": 2}, {"a": 1}, "n2 returned b: 2"),
        (5, 6, "n2 returned 5; n3 returned 6"),
    ],
)
def test_the_node_with_the_rarest_answer_has_diverged(odd: Any, usual: Any, said: str) -> None:
    verdict = check(put(1), phase("heal"), answers(usual, odd, usual))
    assert verdict.reason.endswith(
        f"n2 still returns other data for x than n1, n3, 3.0 s after the heal: {said}"
    )


@pytest.mark.parametrize(
    ("writes", "left"),
    [
        ([put(2), put(3), put(4), put(5, 1, 2, 3, 4)], [5]),
        ([put(2, 1), put(3), put(4), delete(2, 3, 4)], []),
        ([put(2), put(3), put(4), put(5)], [5]),
    ],
    ids=["replaced", "deleted", "overwritten"],
)
def test_the_witness_of_a_difference_has_the_missed_write(writes: list[Events], left: list[int]) -> None:
    missed = 8
    old = [2, 3, 4] if left != [5] or writes[-1][0].meta.get("context") else [4]
    [stored] = check(put(1), *writes, primaries(*NODES), replica("n1", *old), replica("n2", *left)).anomalies
    [answered] = check(put(1), *writes, answers(old, left)).anomalies
    assert missed in stored.proof and missed in answered.context


def test_a_comparison_needs_two_nodes_unless_the_cluster_has_one() -> None:
    for alone in (answers([1]), compared(0, 1, nodes=["n1"])):
        assert check(put(1), alone).reason.startswith("fewer than two nodes")
        assert sum_up(judge("convergence", put(1), alone, nodes=NODES, supporting=("n2",))) == "valid"
    assert check(compared(0, 1)).evidence["keys"] == 4
    assert check(compared(0, 1, keys=0), answers([1], [2])).evidence["keys"] == 1


def test_a_node_may_refuse_the_comparison_unless_clients_relied_on_it() -> None:
    asked, failed = probe("answer", None, "n3", key="x", end="fail")
    scene = answers([1], [1]), hints(end="fail"), [asked, replace(failed, error="standby")]
    for node, end, reader in product(("n1", "n3"), ("ok", "fail"), ("reader", "reader-n1")):
        verdict = check(get(node=node, end=end), final(process=reader), *scene)
        if (node, end, reader) == ("n3", "ok", "reader-n1"):
            assert verdict.reason == "n3 had served reads, but did not answer them after the heal"
        else:
            assert (sum_up(verdict), verdict.not_judged) == (
                "valid",
                "the data of n3, which did not answer all reads (standby)",
            )


def test_a_verdict_says_what_the_comparison_leaves_open() -> None:
    assert "all keys were empty" in check(compared(0, 1, empty=True)).not_judged
    assert not check(compared(0, 1)).not_judged
    assert not check(answers([])).not_judged
    assert "differ on 1 of 1 key " in judge("convergence", answers([1], [2]), guarantee=False).not_judged
    assert not judge("convergence", answers([], []), guarantee=False).not_judged


def test_an_unsettled_ring_is_described_as_it_was_seen_last() -> None:
    rings = [{"n1": {"epoch": epoch, "phase": "joint"}} for epoch in (1, 2)]
    attempts = [call(NEMESIS, "settle-ring", {"verified": False, "after": each}) for each in rings]
    assert check(AGREED, *attempts, one_ring=True).reason.endswith("still report epoch 2 joint")
