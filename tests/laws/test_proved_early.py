"""What the beginning of a history proves, the whole history proves too. And a run that has stopped is never valid."""

from itertools import product
from pathlib import Path

import pytest
from law_histories import FOOLING, PLANTED, read_fooling, run_planted
from replica_scenes import call, delete, final, get, hints, judge, phase, put, subsets, sum_up

from sunder.harness.judging import verdicts
from sunder.harness.judging.failure import list_failures
from sunder.harness.judging.prefix_judge import PrefixJudge
from sunder.history.journal import MemoryJournal
from sunder.history.op import NEMESIS, SETTLE

CUTS_MAX = 10


def settle(*reads):
    begin, end = call(NEMESIS, SETTLE, {})
    return [begin, *(event for read in reads for event in read), end]


def settled(*ids, **more):
    return get(*ids, settled=True, **more)


LATER = (
    [],
    put(7, 1, 2, 3),
    put(7, 1, 2, 3, end="info"),
    delete(1, 2, 3),
    get(2, 3),
    settle(settled(2, 3)),
    hints(2),
)
ENDINGS = [], final(), final(2, 3), final(end="fail")


@pytest.mark.parametrize(
    ("checker", "guarantee"),
    [
        *product(["lost_writes"], ["causal", "lww", "register"]),
        ("resurrection", True),
        ("siblings", True),
    ],
)
def test_no_later_event_removes_what_a_round_has_proved(checker, guarantee):
    proved, expiring = 0, [] if guarantee == "register" else [put(7, 1, 2, 3, ttl_seconds=1)]
    for removal, shown in product(([], delete(2)), subsets([1, 2, 3])):
        round = phase("safety"), put(1), put(2, 1), put(3), removal, settle(settled(*shown))
        if judge(checker, *round, guarantee=guarantee).anomalies:
            proved += 1
            for later, ending in product([*LATER, *expiring], ENDINGS):
                assert judge(checker, *round, later, ending, guarantee=guarantee).anomalies, (shown, later)
    assert proved


@pytest.mark.parametrize(
    ("checker", "writes", "wrong", "right", "kind"),
    [
        ("lost_writes", [put(1)], [], [1], "vanished"),
        ("resurrection", [put(1), delete(1)], [1], [], "resurrected"),
        ("siblings", [put(1), put(2), delete(1)], [1, 2], [2], "unresolved"),
    ],
)
def test_a_round_proves_only_what_all_its_settled_reads_show(checker, writes, wrong, right, kind):
    def judge_round(events):
        return sum_up(judge(checker, phase("safety"), *writes, events))

    assert judge_round(settle(settled(*wrong), settled(*wrong))) == kind
    assert judge_round(settle(settled(*wrong), settled(*right))) != kind
    assert judge_round(settle(settled(*wrong))[:-1]) != kind, "a further read may still come"
    assert judge_round(settle(get(*wrong))) != kind


def assert_law(history):
    """Asks as a run does. Returns whether the run would have stopped."""
    system, end = history.header.system, history.phases.get("heal", len(history))
    ends = {op.end + 1 for op in history.nemesis if op.f == SETTLE and op.end < end}
    journal, live, done = MemoryJournal(history.header), PrefixJudge(), 0
    live.read_text = journal.bytes
    for cut in sorted({*ends, *range(end, history.phases.get("safety", end), -1 - end // CUTS_MAX)}):
        journal.extend(history.events[done:cut])
        done = cut
        if fingerprint := live.ask("anomaly").anomaly:
            prefix = verdicts.judge(history.with_events(history.events[:cut]))
            whole = list_failures(system, verdicts.judge(history).checks)
            proved = [each for each in list_failures(system, prefix.checks) if each.is_named([fingerprint])]
            assert prefix.verdict == "invalid" and proved, (cut, fingerprint, prefix.message)
            assert proved[0].is_among(whole), (cut, fingerprint, [*map(str, whole)])
            return True
    if history.phases and done:
        assert verdicts.judge(history.with_events(history.events[:done]), witnesses=False).verdict != "valid"
    return False


@pytest.mark.nightly
@pytest.mark.parametrize("file", FOOLING, ids=lambda file: file.stem)
def test_the_law_holds_for_each_attempt_to_fool_sunder(file: Path):
    assert_law(read_fooling(file))


@pytest.mark.nightly
@pytest.mark.parametrize("bug", PLANTED)
def test_the_law_holds_for_planted_bugs(bug):
    assert_law(run_planted(bug))


@pytest.mark.nightly
@pytest.mark.parametrize("bug", ["lww-wall-clock", "merge-drops-tombstone", "repair-winner-only"])
def test_the_law_holds_in_plays(bug):
    plays = {
        "workload": "register",
        "dense": True,
        "plays": True,
        "time": "30s",
        "rounds": 0,
        "waive": ("invariants",),
    }
    has_stopped = assert_law(run_planted(bug, **plays))
    assert has_stopped or bug != "lww-wall-clock", "it loses writes in every play"
