"""Registers that guarantee less than linearizability: lost writes, session guarantees, causal and sequential consistency."""

from collections.abc import Iterator
from itertools import permutations
from random import Random
from typing import Any

import pytest
from building import guarantees_of

import sunder
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History, Operation
from sunder.history.op import Header, Op


class Plain(sunder.Client):
    def read(self, key: str) -> Any: ...

    def write(self, key: str, value: int) -> None: ...


class Keeping(sunder.Client):
    def read(self, key: str) -> Any: ...

    def write(self, key: str, value: int, context: Any) -> None: ...


def guarantees(guarantee: Any, client: type[sunder.Client] = Plain) -> dict[str, Any]:
    described = {"client": client, "guarantees": {"register": guarantee} if guarantee else {}}
    system: Any = type("Toy", (sunder.Database,), described)
    return guarantees_of(system())


DATA = ("lost_writes", "sessions", "causal", "sequential", "linearizability", "siblings")


def scene(text: str, guaranteed: dict[str, Any]) -> History:
    """Reads operations that run one after the other, such as `0 put x 1; 1 get x -; f get x 1`.

    Client `f` makes a final read. A last word `info` or `fail` is the outcome.
    """
    events = [Op("nemesis", "info", "phase", value="safety")]
    for words in map(str.split, text.split(";")):
        client, f, key, shown, outcome = [*words, "ok"][:5]
        value = None if shown == "-" else int(shown)
        meta = {"final": True} if client == "f" else {}
        process = "reader" if meta else int(client)
        asked = Op(process, "invoke", f, key, None if f == "get" else value, meta=meta)
        answer = ([value] if value is not None else []) if f == "get" else value
        events += [asked, asked.complete_as(outcome, answer)]  # pyright: ignore[reportArgumentType]
    return History(Header(system="toy", workload="register", guarantees=guaranteed), events)


def judged(history: History) -> list[Verdict]:
    return check_all(history, [name for name in DATA if history.header.guarantees.get(name)])


def kinds(text: str, guarantee: str) -> set[str]:
    return {each.kind for verdict in judged(scene(text, guarantees(guarantee))) for each in verdict.anomalies}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0 put x 1; 1 put x 2; 2 get x 1; 2 get x -; f get x 2", set[str]()),
        ("0 put x 1; 1 put x 2; f get x 1; f get x 2", set[str]()),
        ("0 put x 1 info; 1 put x 2; f get x 1", set[str]()),
        ("0 put x 1; 1 put x 2 info; f get x 1", set[str]()),
        ("0 put x 1; 1 delete x - info; f get x -", set[str]()),
        ("0 put x 1; 1 put x 2; f get x 1", {"rolled-back"}),
        ("0 put x 1; 1 delete x -; f get x 1", {"rolled-back"}),
        ("0 delete x -; 1 put x 2; f get x -", {"vanished"}),
        ("0 put x 1; 1 get x 9; f get x 1", {"phantom"}),
        ("0 put x 1; 1 put x 2 fail; f get x 2", {"failed-but-visible"}),
    ],
    ids=[
        "stale reads",
        "one replica is behind",
        "an unanswered write lands late",
        "an unanswered write never lands",
        "an unanswered delete",
        "an older value is back",
        "a deleted value is back",
        "a write after a delete",
        "a phantom",
        "a failed write",
    ],
)
def test_no_lost_writes_allows_stale_reads_and_nothing_else(text: str, expected: set[str]) -> None:
    assert kinds(text, "no lost writes") == expected


def test_without_a_final_read_no_write_is_proved_to_be_kept() -> None:
    [verdict] = judged(scene("0 put x 1; 0 put y 2; f get y 2", guarantees("no lost writes")))
    assert verdict.valid is Valid.UNKNOWN


def test_an_eventual_register_loses_no_write_against_an_older_one() -> None:
    assert kinds("0 put x 1; 1 put x 2; f get x 1", "eventual") == {"rolled-back"}


def test_a_register_with_sessions_may_order_writes_as_it_likes_unless_a_writer_knew_the_value() -> None:
    level = "converges, monotonic reads"
    assert kinds("0 put x 1; 1 put x 2; f get x 1", level) == set()
    assert kinds("0 put x 1; 1 get x 1; 1 put x 2; f get x 1", level) == {"rolled-back"}


def test_convergence_alone_says_that_it_does_not_judge_a_loss() -> None:
    [verdict] = judged(scene("0 put x 1; f get x -", guarantees("converges")))
    assert verdict.valid is Valid.VALID
    assert "acknowledged writes that are gone (1)" in verdict.not_judged


def test_a_named_checker_finds_out_from_the_history_that_writes_overwrite() -> None:
    kept = scene("0 put x 1; 1 put x 2; f get x 2", {"linearizability": True})
    lost = scene("0 put x 1; 1 put x 2; f get x 1", {"linearizability": True})
    found = [sunder.check(each, checkers=["lost_writes"]).checks for each in (kept, lost)]
    assert [v.valid for each in found for v in each if v.checker == "lost_writes"] == ["valid", "invalid"]


VIOLATIONS = {
    "read-your-writes": "0 put x 1; 0 get x -",
    "monotonic-reads": "0 put x 1; 1 get x 1; 1 get x -",
    "monotonic-writes": "0 put x 1; 0 put y 2; 1 get y 2; 1 get x -",
    "writes-follow-reads": "0 put x 1; 1 get x 1; 1 put y 2; 2 get y 2; 2 get x -",
}


@pytest.mark.parametrize("violated", VIOLATIONS)
def test_each_session_guarantee_forbids_only_its_own_anomaly(violated: str) -> None:
    text = VIOLATIONS[violated]
    assert {guarantee: kinds(text, guarantee) for guarantee in VIOLATIONS} == {
        guarantee: {violated} if guarantee == violated else set() for guarantee in VIOLATIONS
    }
    assert kinds(text, "session") == {violated}
    assert kinds(text, "causal")
    assert kinds(text, "sequential")


def test_a_session_ends_when_its_client_connects_again() -> None:
    assert kinds("0 put x 1; 0 get x - fail; 0 get x -; f get x 1", "session, causal, sequential") == set()
    assert kinds("0 put x 1; 0 put x 2 fail; 0 get x -; f get x 1", "session") == {"read-your-writes"}


def test_the_requests_inside_a_larger_operation_count_for_causality() -> None:
    add, put, get = (Op(0, "invoke", f, "x", value) for f, value in (("add", 1), ("put", 1), ("get", None)))
    events = [add, put, put.complete_as("ok", 1), add.complete_as("ok", 1), get, get.complete_as("ok", [1])]
    history = History(Header(guarantees=guarantees("causal")), events)
    assert check_all(history, ["causal"])[0].valid is Valid.VALID


def test_each_level_forbids_more_than_the_one_below() -> None:
    both_miss = "0 put x 1; 1 put y 2; 0 get y -; 1 get x -; f get x 1; f get y 2"
    assert not kinds(both_miss, "causal")
    assert kinds(both_miss, "sequential")
    against_time = "0 put x 1; 1 put x 2; 2 get x 2; 2 get x 1; 3 put x 3; f get x 3"
    assert not kinds(against_time, "sequential")
    assert kinds(against_time, "ordered-sequential")
    stale = "0 put x 1; 1 get x -; f get x 1"
    assert not kinds(stale, "ordered-sequential")
    assert kinds(stale, "linearizable")


@pytest.mark.parametrize(
    ("guarantee", "client", "message"),
    [
        ("no lost rites", Plain, "'no lost rites' is unknown; use one or more of no-lost-writes"),
        ("causal within 5 s", Plain, "no possible limit"),
        ("converges within a while", Plain, "write a duration"),
        ("linearizable", Keeping, "keeps siblings"),
    ],
)
def test_a_guarantee_that_cannot_be_judged_is_refused(guarantee: str, client: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        guarantees(guarantee, client)


def test_a_client_with_contexts_is_judged_like_the_built_in_store() -> None:
    guaranteed = guarantees("", Keeping)
    assert (guaranteed["lost_writes"], guaranteed["siblings"]) == ("causal", True)
    assert guaranteed["convergence"]
    of_set = guarantees_of(type("Toy", (sunder.Database,), {"client": Keeping})(), "set")
    assert of_set.keys() & set(DATA) == {"siblings", "lost_writes"}


# Oracles


def random_history(random: Random, guaranteed: dict[str, Any], keys: str) -> History:
    """Returns a few overlapping puts, deletes and gets with random answers, and a final read of each key."""
    events: list[Op] = []
    running: dict[int, Op] = {}
    gone: list[int] = []
    values: dict[str, list[list[int]]] = {key: [[]] for key in keys}
    left = 6
    while left or running:
        slot = random.randrange(3)
        if asked := running.pop(slot, None):
            outcome = "info" if asked.f != "get" and random.random() < 0.15 else "ok"
            if outcome == "info":
                gone.append(slot)
            events.append(
                asked.complete_as(
                    outcome, random.choice(values[asked.key]) if asked.f == "get" else asked.value
                )
            )
        elif left:
            f, key = (
                random.choice(["get", "get", "put", "put", *(["delete"] if keys == "x" else [])]),
                random.choice(keys),
            )
            if f == "put":
                values[key].append([left])
            running[slot] = Op(slot + 3 * gone.count(slot), "invoke", f, key, left if f == "put" else None)
            events.append(running[slot])
            left -= 1
    for key in keys:
        asked = Op(f"reader-{key}", "invoke", "get", key, meta={"final": True})
        events += [asked, asked.complete_as("ok", random.choice(values[key]))]
    return History(Header(system="toy", guarantees=guaranteed), events)


def orders(ops: list[Operation]) -> Iterator[tuple[Operation, ...]]:
    """Yields every order of the answered operations and any of the unanswered ones."""
    sure, unsure = ([op for op in ops if (op.type == "ok") is ok] for ok in (True, False))
    for bits in range(1 << len(unsure)):
        yield from permutations([*sure, *(op for i, op in enumerate(unsure) if bits >> i & 1)])


def value_after(writes: tuple[Operation, ...]) -> list[Any]:
    return [writes[-1].value] if writes and writes[-1].f == "put" else []


def test_a_write_is_lost_exactly_if_no_order_in_real_time_ends_with_the_final_value() -> None:
    seen = set[bool]()
    for seed in range(400):
        history = random_history(Random(seed), {"lost_writes": "register"}, "x")
        # Reads of clients add to the order, so leave them out.
        events = [e for e in history.events if e.f != "get" or e.process == "reader-x"]
        history = History(history.header, events)
        *writes, final = history.client
        possible = any(
            value_after(order) == final.value
            and not any(b.end < a.index for i, a in enumerate(order) for b in order[i:])
            for order in orders(writes)
        )
        assert judged(history)[0].fails is not possible, seed
        seen.add(possible)
    assert seen == {True, False}


def is_sequential(history: History) -> bool:
    def explains(done: tuple[Operation, ...], left: list[Operation]) -> bool:
        if all(op.type == "info" for op in left):
            return True
        for op in left:
            if any(other.process == op.process and other.index < op.index for other in left):
                continue
            writes = tuple(w for w in done if w.f != "get" and w.key == op.key)
            # No database returns a write before its client has sent it.
            held = None if writes and writes[-1].index > op.end else value_after(writes)
            if (op.f != "get" or op.value == held) and explains(
                (*done, op), [o for o in left if o is not op]
            ):
                return True
        return False

    return explains((), [*history.client])


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["x", "xy"])
def test_sequential_agrees_with_a_search_of_all_orders_and_no_weaker_level_accuses_more(keys: str) -> None:
    seen = set[bool]()
    for seed in range(200):
        history = random_history(Random(seed), {"sequential": True}, keys)
        possible, (verdict,) = is_sequential(history), check_all(history, ["sequential"], witnesses=False)
        if possible:
            weaker = {"sessions": True, "causal": True, "lost_writes": "register-causal"}
            same = History(Header(system="toy", guarantees=weaker), history.events)
            assert not any(v.fails for v in (verdict, *check_all(same, ["sessions", "causal"]))), seed
        elif keys == "xy":  # these have no deletes, which make empty reads ambiguous
            assert verdict.fails, seed
        seen.add(possible)
    assert seen == {True, False}
