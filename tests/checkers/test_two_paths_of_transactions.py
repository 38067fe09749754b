"""Kernels first remove most of the transactions from a history. The rest gets the same verdict as the whole history."""

from collections import Counter
from typing import Any

import pytest
import random_transactions
import transaction_runs
from two_paths import kernels_judge_every_history

from sunder.checkers import isolation_levels as levels
from sunder.checkers.isolation_levels import LEVELS
from sunder.checkers.running import run_checker
from sunder.checkers.transactions import arbitration
from sunder.checkers.transactions.selection import select
from sunder.checkers.verdict import Valid
from sunder.history.history import NEVER, History
from sunder.history.op import Header, Op

KINDS = {
    *("unwritten", "duplicate-elements", "future-read", "incompatible-order", "G1a", "dirty-update", "G1b"),
    *("internal", "lost-update", "fractured-read", "causal-read", "G0", "G1c", "G-single", "G-nonadjacent"),
    *("G2-item", "G0-realtime", "G1c-process", "G1c-realtime", "G-single-process", "G-single-realtime"),
}
"""The anomalies that occur in the histories below."""

RARE = (1032, 1162, 2651, 3307)
"""Seeds of histories with rare anomalies."""

RARELY_LOST = (120, 198, 689, 1030, 1662, 1735, 2042, 2051, 2517)
"""Seeds of histories with a lost commit that only reads of other keys prove."""


def judged(events: list[Op], level: str = "strict-serializable", *, timed: bool = True) -> Counter[str]:
    """Checks that kernels and plain code rule out the same isolation levels, and returns the anomalies."""
    terms = level if timed else {"level": level, "timed": False}
    history = History(Header(guarantees={"transactions": terms}), events)
    plain = run_checker("transactions", history)
    with kernels_judge_every_history():
        fast = run_checker("transactions", history)
        select(
            history, levels.read_guarantee(history), is_quick=True
        )  # raises an error if the kernels cannot judge it
    assert (fast.valid, fast.evidence["ruled_out"]) == (plain.valid, plain.evidence["ruled_out"]), (
        plain,
        fast,
    )
    return Counter(plain.evidence["anomalies"])


@pytest.mark.slow
def test_random_histories_get_the_same_verdict_at_every_level() -> None:
    seen: Counter[str] = Counter()
    names = list(LEVELS)
    for seed in (*range(200), *RARE):
        events = transaction_runs.run(seed, transactions=400 if seed % 50 == 9 else 5 + seed % 40)
        seen += judged(events, names[seed % len(names)], timed=seed % 7 > 0) or Counter(["none"])
    assert seen.keys() >= KINDS, KINDS - seen.keys()
    assert seen["none"] > 20


@pytest.mark.slow
def test_random_histories_with_final_reads_show_the_same_lost_commits() -> None:
    names = ("parallel-snapshot-isolation", "snapshot-isolation", "serializable")
    seen: Counter[tuple[Valid, bool]] = Counter()
    for seed in (*range(200), *RARELY_LOST):
        events = transaction_runs.run(seed, 4 + seed % 12, final=True)
        history = History(Header(guarantees={"transactions": names[seed % len(names)]}), events)
        plain = run_checker("transactions", history)
        with kernels_judge_every_history():
            fast = run_checker("transactions", history)
        lost = [each.evidence["anomalies"].get("lost-commit", 0) for each in (plain, fast)]
        assert (fast.valid, lost[1]) == (plain.valid, lost[0]), (seed, plain, fast)
        seen[plain.valid, lost[0] > 0] += 1
    assert min(seen[Valid.VALID, False], seen[Valid.INVALID, False], seen[Valid.INVALID, True]) > 20, seen


@pytest.mark.slow
def test_dense_random_histories_get_the_same_verdict_at_every_level() -> None:
    """These transactions use only one or two lists, and often append to a list twice."""
    names = list(LEVELS)
    for seed in range(250):
        events: dict[float, Op] = {}
        for t in random_transactions.history(seed, 5):
            asked = [[s.f, s.key, None if s.f == "r" else s.value] for s in t.steps]
            events[t.invoked] = Op(t.process, "invoke", "txn", value=asked)
            if t.completed != NEVER:
                answer = [[s.f, s.key, s.value] for s in t.steps] if t.status == "ok" else None
                events[t.completed] = Op(t.process, t.status, "txn", value=answer)
        judged([events[time] for time in sorted(events)], names[seed % len(names)], timed=seed % 7 > 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("anomaly", "transactions"),
    [
        ("fractured-read", [(1, "append z 6, append z 8"), (2, "r z 8")]),
        ("fractured-read", [(0, "append x 1, append y 1"), (1, "append y 2"), (2, "r x, r y 1 2")]),
        (
            "fractured-read",
            [
                (0, "append x 1, append y 1"),
                (1, "append x 2, append y 2"),
                (2, "append y 3"),
                (3, "r x 1, r y 1 2 3"),
                (4, "r x 1 2"),
            ],
        ),
        ("causal-read", [(0, "append x 1"), (0, "append y 1"), (1, "append y 2"), (2, "r x, r y 1 2")]),
        (
            "causal-read",
            [
                (3, "append z 2, append x 3"),
                (1, "append z 4, r z 2 4"),
                (11, "r z 2 4"),
                (11, "append z 7, r x"),
                (0, "append x 8, r x 3 8, r z 2 4 7"),
            ],
        ),
        ("causal-read", [(1, "append y 6"), (0, "r y 6"), (0, "r y, append y 14"), (2, "r y 6 14")]),
    ],
)
def test_kernels_find_what_a_small_history_proves(anomaly: str, transactions: list[tuple[int, str]]) -> None:
    assert judged(sequential(transactions), "causal")[anomaly]


def sequential(transactions: list[tuple[int, str]]) -> list[Op]:
    """Returns the events of transactions that ran one after another. Each one has a process and its steps."""
    events: list[Op] = []
    for process, text in transactions:
        steps = [(f, key, [int(v) for v in values]) for f, key, *values in map(str.split, text.split(", "))]
        asked = [[f, key, None if f == "r" else values[0]] for f, key, values in steps]
        answer = [[f, key, values if f == "r" else values[0]] for f, key, values in steps]
        events += [Op(process, "invoke", "txn", value=asked), Op(process, "ok", "txn", value=answer)]
    return events


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outcome", "writes", "reads", "anomaly"),
    [("ok", "x1 x2", {"x": 1}, "G1b"), ("info", "x1 y1", {"x": 1, "y": None}, "fractured-read")],
)
def test_kernels_judge_the_very_first_write(outcome: Any, writes: str, reads: Any, anomaly: str) -> None:
    first = Op(0, "invoke", "txn", value=[["w", key, int(value)] for key, value in writes.split()])
    second = Op(1, "invoke", "txn", value=[["r", key, None] for key in reads])
    answer = second.complete_as("ok", [["r", *each] for each in reads.items()])
    assert judged([first, second, first.complete_as(outcome, first.value), answer], "serializable")[anomaly]


@pytest.mark.slow
def test_a_write_between_two_write_skews_is_no_contradiction() -> None:
    """Snapshot isolation allows both write skews. The second one reads what was written after the first one."""
    before = [(1, "r x, append y 1"), (2, "r y, append x 1")]
    after = [(2, "r x 1 2, append z 1"), (4, "r z, append x 3")]
    events = sequential([*before, (3, "r x 1, append x 2"), *after])
    assert judged(events, "snapshot-isolation", timed=False).keys() == {"G2-item"}
    history = History(Header(guarantees={"transactions": "snapshot-isolation"}), events)
    with kernels_judge_every_history():
        assert run_checker("transactions", history).valid is Valid.VALID


@pytest.mark.slow
def test_a_level_is_unknown_if_the_search_for_an_order_gave_up(monkeypatch: pytest.MonkeyPatch) -> None:
    terms = {"level": "serializable", "timed": False}
    history = History(Header(guarantees={"transactions": terms}), transaction_runs.run(4351, 10))
    assert run_checker("transactions", history).valid is Valid.VALID
    monkeypatch.setattr(arbitration, "TRIED_MAX", 0)
    monkeypatch.setattr(arbitration, "TRIES_MIN", 0)
    plain = run_checker("transactions", history)
    with kernels_judge_every_history():
        fast = run_checker("transactions", history)
    assert plain.valid is fast.valid is Valid.UNKNOWN
    assert "TRIED_MAX" in plain.reason == fast.reason
