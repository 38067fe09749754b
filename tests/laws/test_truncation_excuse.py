"""A truncation explains the return of a value whose entry was among the oldest of a full clock, and nothing else."""

import pytest
from building import guarantees_of
from hypothesis import given, settings
from hypothesis import strategies as st
from law_histories import FOOLING, PLANTED, read_fooling, run_planted
from replica_scenes import call, delete, final, get, judge, put, skew, sum_up

import sunder
from sunder.checkers.figures.account import accounts_of
from sunder.checkers.running import check_all
from sunder.store import versions


def chain(writes):
    """Each write replaces the one before."""
    return [put(1), *(put(id, id - 1) for id in range(2, writes + 1))]


def judge_siblings(*scene, entries=3):
    return sum_up(judge("siblings", *scene, guarantee={"clock_entries": entries}))


@pytest.mark.parametrize(("old", "expected"), [(1, "valid"), (3, "valid"), (4, "false-concurrency")])
def test_only_the_oldest_entries_may_be_dropped(old, expected):
    assert judge_siblings(*chain(6), get(old, 6, truncated=True)) == expected


@pytest.mark.parametrize(("entries", "expected"), [(5, "valid"), (6, "false-concurrency")])
def test_only_a_full_clock_may_drop_entries(entries, expected):
    assert judge_siblings(*chain(6), get(1, 6, truncated=True), entries=entries) == expected


def test_one_excused_value_does_not_excuse_another_in_the_same_answer():
    [found] = judge(
        "siblings", *chain(6), get(1, 5, 6, truncated=True), guarantee={"clock_entries": 3}
    ).anomalies
    assert "both 5 and 6" in found.message


def test_a_wrong_clock_may_make_a_new_entry_the_oldest():
    assert judge_siblings(skew(), *chain(6), get(5, 6, truncated=True)) == "valid"


@pytest.mark.parametrize(("old", "expected"), [(1, "valid"), (4, "resurrected")])
def test_only_a_value_with_an_old_entry_may_be_back_at_the_end(old, expected):
    assert sum_up(judge("resurrection", *chain(4), delete(4), final(old, truncated=True))) == expected


def test_a_truncation_does_not_explain_a_missing_value():
    own = call(0, "put", 9, key="x", context=[], truncated=True)
    assert sum_up(judge("sessions", own, *chain(4), get(4))) == "read-your-writes"


def test_a_user_declares_the_size_of_a_full_clock():
    class Client(sunder.Client):
        def read(self, key): ...

        def write(self, key, value, context): ...

    toy = type(
        "Toy", (sunder.Database,), {"client": Client, "guarantees": {"register": "clocks of 10 entries"}}
    )
    assert guarantees_of(toy())["siblings"] == {"clock_entries": 10}


STEPS = st.tuples(
    st.sampled_from(["put", "put", "delete", "get", "sync"]), st.integers(0, 2), st.integers(0, 2)
)


@settings(max_examples=100)
@given(st.lists(STEPS, min_size=20, max_size=60), st.integers(2, 4))
def test_every_value_that_a_correct_truncation_brings_back_is_excused(steps, entries):
    """Three replicas merge records of the built-in store at random. Each write adds an entry, a millisecond later."""
    records, seen, scene = [versions.EMPTY] * 3, [versions.EMPTY] * 3, []

    def list_ids(record):
        return [int(each.body) for each in record.versions if not each.deleted]

    def list_marks(record):
        return {"truncated": record.truncated, "tombstone": any(each.deleted for each in record.versions)}

    for id, (f, node, other) in enumerate(steps, start=1):
        record = records[node]
        if f == "sync":
            records[node] = versions.sync(record, records[other])
        elif f == "get":
            seen[other] = record
            scene.append(get(*list_ids(record), **list_marks(record)))
        else:
            read, actor = seen[other], 1_000 - id
            records[node] = seen[other] = record = versions.put(
                record,
                read.clock,
                actor,
                id * 1_000_000,
                b"%d" % id,
                deleted=f == "delete",
                entries_max=entries,
            )
            meta = {"context": list_ids(read), "returned": list_ids(record), **list_marks(record)}
            scene.append(call(id, f, id, key="x", **meta))
    assert judge_siblings(*scene, entries=entries) in ("valid", "unknown")


def assert_law(history):
    """Each excused value has enough other writes beside it to fill a clock."""
    guarantee = history.header.guarantees.get("siblings")
    entries = guarantee.get("clock_entries", 2) if isinstance(guarantee, dict) else 2
    for account in accounts_of(history).values() if guarantee else ():
        graph = account.graph
        for reply in account.siblings.several:
            for id in graph.descent.find_replaced(reply.ids, reply.ids):
                writes = sum(op.index < reply.end for op in (*graph.puts.values(), *graph.deletes))
                if not graph.expiring and (writes <= entries or not graph.is_truncated_for(reply.op)):
                    assert not account.truncation.explains(id, reply.op)


@pytest.mark.nightly
@pytest.mark.parametrize("file", FOOLING, ids=lambda file: file.stem)
def test_the_law_holds_for_each_attempt_to_fool_sunder(file):
    assert_law(read_fooling(file))


@pytest.mark.nightly
@pytest.mark.parametrize("bug", PLANTED)
def test_the_law_holds_for_planted_bugs(bug):
    assert_law(run_planted(bug))


@pytest.mark.slow
@pytest.mark.parametrize("bug", ["truncate-newest", "truncate-early"])
def test_a_wrong_truncation_shows_in_the_answers_and_in_the_invariants(bug):
    history = run_planted(bug, workload="set", nemesis="kill", time="8s", rate=20)
    verdicts = check_all(history, ["siblings", "invariants"], witnesses=False)
    assert [each.valid for each in verdicts] == ["invalid", "invalid"]


@pytest.mark.parametrize(("system", "doubts"), [("dynamo", 0), ("own", 1)])
def test_the_simulator_vouches_only_for_the_truncations_of_the_built_in_store(system, doubts):
    scene = *chain(6), get(1, 6, truncated=True)
    verdict = judge("siblings", *scene, guarantee={"clock_entries": 3}, system=system, simulated=True)
    assert [each.obligation for each in verdict.proofs].count("excuse:truncation") == doubts
