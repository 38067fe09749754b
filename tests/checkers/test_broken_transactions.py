"""A badly broken history is judged by its first anomalies. That never changes a verdict."""

from contextvars import copy_context

import pytest
import transaction_runs
from two_paths import kernels_judge_every_history

from sunder.checkers.isolation_levels import LEVELS
from sunder.checkers.running import run_checker
from sunder.checkers.search import patience
from sunder.checkers.transactions import arbitration, dependencies, isolation, search, selection
from sunder.checkers.verdict import OverBudget, Valid
from sunder.history.history import History
from sunder.history.op import Header, Op


def make_history(level, *, transactions=200, correct=0):
    """One client appends and reads in turn. After the `correct` transactions, all reads find an empty list."""
    events, held = [], {}
    for number in range(transactions):
        key = int(number >= correct)
        asked = answered = [["append", key, number]]
        if number % 2:
            asked, answered = [["r", key, None]], [["r", key, [] if key else [*held[key]]]]
        else:
            held.setdefault(key, []).append(number)
        events += [Op(0, "invoke", "txn", None, asked), Op(0, "ok", "txn", None, answered)]
    return History(Header(guarantees={"transactions": level}), events)


def judge_patiently(history):
    context = copy_context()
    context.run(patience.set, 2)
    return context.run(run_checker, "transactions", history)


@pytest.mark.parametrize("correct", [0, 100])
def test_the_first_anomalies_give_the_verdict_and_leave_the_weaker_levels_undecided(correct):
    verdict = run_checker("transactions", make_history("strict-serializable", correct=correct))
    assert (verdict.valid, verdict.evidence["possible"]) == (Valid.INVALID, [])
    assert "only the first of very many anomalies" in verdict.evidence["summary"]


def test_more_time_decides_the_weaker_levels():
    verdict = judge_patiently(make_history("strict-serializable", transactions=70))
    assert verdict.valid is Valid.INVALID and "serializable" in verdict.evidence["possible"]


@pytest.mark.parametrize("problem", [OverBudget, MemoryError])
def test_a_longer_search_that_runs_out_keeps_the_violation(problem, monkeypatch):
    select = isolation._select

    def run_out(*arguments, **options):
        if patience.get() > 1:
            raise problem
        return select(*arguments, **options)

    monkeypatch.setattr(isolation, "_select", run_out)
    assert judge_patiently(make_history("strict-serializable")).valid is Valid.INVALID


def test_a_level_that_allows_all_these_anomalies_is_judged_by_the_whole_history():
    verdict = run_checker("transactions", make_history("serializable", transactions=70))
    assert verdict.valid is Valid.VALID and "only the first" not in verdict.evidence["summary"]


def make_stale_registers(level, *, readers_write):
    """One client writes each of 60 keys, and then finds it empty. Its readers may also write keys of their own."""
    events = []
    for key in range(60):
        for steps in ([["w", key, 1]], [["r", key, None], *([["w", -1 - key, 1]] if readers_write else [])]):
            events += [Op(0, "invoke", "txn", None, steps), Op(0, "ok", "txn", None, steps)]
    return History(Header(guarantees={"transactions": level}), events)


@pytest.fixture
def slow_searches(monkeypatch):
    """Lists the searches for an order of the whole history that assume nothing. They may take minutes."""
    found, original = [], arbitration.search

    def spy(uses, rule, **options):
        if len(uses.invoked) == 120 and rule.sees in ("older", "everything") and "assumed" not in options:
            found.append(rule)
        return original(uses, rule, **options)

    monkeypatch.setattr(arbitration, "ASSUMING_MIN", 100)
    monkeypatch.setattr(arbitration, "search", spy)
    return found


def test_the_many_readers_of_a_stale_replica_need_no_slow_search(slow_searches):
    verdict = run_checker("transactions", make_stale_registers("serializable", readers_write=False))
    assert (verdict.valid, slow_searches) == (Valid.VALID, [])


@pytest.mark.parametrize("level, valid", [("causal", Valid.INVALID), ("read-committed", Valid.VALID)])
def test_no_slow_search_for_another_level_delays_the_verdict(level, valid, slow_searches):
    verdict = run_checker("transactions", make_stale_registers(level, readers_write=True))
    assert (verdict.valid, slow_searches) == (valid, [])
    assert "undecided at" in verdict.evidence["summary"]


def test_the_guaranteed_level_gets_the_slow_search(slow_searches):
    verdict = run_checker("transactions", make_stale_registers("serializable", readers_write=True))
    assert verdict.valid is Valid.VALID and slow_searches


@pytest.mark.slow
def test_samples_never_change_a_verdict_or_rule_out_a_possible_level(monkeypatch):
    for module, name in ((search, "EDGES_MAX"), (dependencies, "READERS_MAX"), (selection, "STEPS_MAX")):
        monkeypatch.setattr(module, name, 0)
    sampled = 0
    for seed in (*range(30), 882):
        level = [*LEVELS][seed % len(LEVELS)]
        history = History(Header(guarantees={"transactions": level}), transaction_runs.run(seed, 40))
        whole, plain = judge_patiently(history), run_checker("transactions", history)
        with kernels_judge_every_history():
            fast = run_checker("transactions", history)
        for quick in (plain, fast):
            assert quick.valid is whole.valid, seed
            assert {*quick.evidence["ruled_out"]} <= {*whole.evidence["ruled_out"]}, seed
            assert {*quick.evidence["possible"]} <= {*whole.evidence["possible"]}, seed
            sampled += "only the first" in quick.evidence["summary"]
    assert sampled > 10
