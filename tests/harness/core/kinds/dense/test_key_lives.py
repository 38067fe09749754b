"""A dense run without a leader leaves some keys idle, and a campaign counts what came of that."""

from collections import Counter
from functools import cache

import pytest

from sunder.harness.campaign import situations
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import make_test
from sunder.history.op import is_auditor
from sunder.history.own_keys import is_idle_key

USUAL = {
    "workload": "register",
    "nemesis": "kill,wipe,clock",
    "nodes": 3,
    "time": "40s",
    "dense": True,
    "seed": 1,
}


@cache
def search(reap_after="1s", **changes):
    settings = resolve({**USUAL, "options": {"reap_after": reap_after}, **changes})
    result = run_settings(settings)
    assert result.verdict == "valid", result.message
    return result.history, situations.count_situations(make_test(settings), result.history)


def test_keys_are_written_once_or_deleted_or_created_again():
    history, _ = search()
    own = [ops for key, ops in history.by_key("put", "delete").items() if is_idle_key(key)]
    lives = {tuple(op.f for op in ops if op.type == "ok") for ops in own}
    assert lives >= {("put",), ("put", "put"), ("put", "delete"), ("put", "delete", "put")}


def test_with_a_short_grace_period_keys_are_created_again_before_the_first_fault():
    def list_early_lives(history):
        early = [op for op in history.select("put", "delete") if op.index < history.nemesis[0].index]
        return {tuple(op.f for op in early if op.key == key)[:3] for key in {op.key for op in early}}

    assert ("put", "delete", "put") in list_early_lives(search()[0])
    assert max(map(len, list_early_lives(search(reap_after="1h", nemesis="partition", time="15s")[0]))) < 3


def test_some_writes_to_idle_keys_have_an_old_context_or_none():
    puts = [op for op in search()[0].select("put") if is_idle_key(op.key) and "back" in op.invoke.meta]
    assert {bool(op.invoke.meta["context"]) for op in puts} == {True, False}


def test_only_the_final_reads_ask_for_idle_keys_but_they_ask_for_all():
    history, _ = search()
    reads = [op for op in history.select("get") if is_idle_key(op.key)]
    assert not [op for op in reads if is_auditor(op.process)]
    written = {op.key for op in history.select("put") if is_idle_key(op.key)}
    assert written == {op.key for op in reads if op.invoke.meta.get("final")}


@pytest.mark.slow
def test_keys_that_expire_and_never_retire_are_read_at_the_end_too():
    history, _ = search(workload="deletes", time="5s")
    final = {op.key for op in history.select("get") if op.invoke.meta.get("final")}
    assert final >= {op.key for op in history.select("put") if is_idle_key(op.key)} != set()


@pytest.mark.slow
def test_a_few_seeds_reach_every_situation():
    counts = Counter()
    for seed in (1, 2, 3):
        counts.update(search(seed=seed)[1])
    assert len(counts) == 7 and all(counts.values()), counts


def test_a_run_without_the_faults_or_with_a_long_grace_period_says_what_it_has_not_reached():
    _, counts = search(reap_after="1h", nemesis="partition", time="15s")
    assert {name for name, count in counts.items() if not count} >= {
        situations.SILENT_DELETE,
        situations.CREATED_AGAIN,
        situations.AFTER_LOSS,
        situations.OLD_CLOCK,
        "an absence longer than the grace period",
    }


def test_a_database_with_a_leader_has_neither_idle_keys_nor_situations():
    settings = resolve({"system": "txdb", "dense": True, "time": "2s", "seed": 1})
    history = run_settings(settings).history
    assert not make_test(settings).periods_ns and not situations.count_situations(
        make_test(settings), history
    )
