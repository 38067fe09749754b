"""Compares the checkers of objects and transactions with a search through all orders of small histories."""

import tracemalloc
from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from types import MappingProxyType
from typing import Any, Literal, NamedTuple

import pytest

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History, Operation
from sunder.history.op import Header, Op

LEVELS = {
    name: {"consistency": name}
    for name in ("serializable", "sequential", "ordered-sequential", "linearizable")
}
"""Maps each level to the terms that require it."""
STRICT: dict[str, dict[str, str]] = {"linearizable": {}}
ISOLATION = {
    "serializable": {"level": "serializable"},
    "sequential": {"level": "strong-session-serializable"},
    "linearizable": {"level": "strict-serializable"},
}
WRITES = ("add", "transfer", "enqueue")
HISTORIES = 100
"""The number of random histories for each object."""


Outcome = Literal["ok", "info", "fail"]

Outcomes = list[tuple[Any, Any]]


class Kind(NamedTuple):
    """An object: its checker, its initial state, a random request, and its sequential behaviour."""

    checker: str
    initial: Any
    ask: Callable[[Random, int], tuple[str, Any]]
    step: Callable[[Any, str, Any], Outcomes]
    """Returns each possible new state, with its answer."""
    reads: tuple[str, ...]
    terms: Mapping[str, Any] = MappingProxyType({})
    wrong: Callable[[Random, Any], Any] | None = None
    """Returns another answer. By default, wrong answers show an earlier state."""
    levels: dict[str, dict[str, str]] = LEVELS


def _ask_set(random: Random, i: int) -> tuple[str, Any]:
    return ("read", None) if random.random() < 0.5 else ("add", i)


def _set(state: tuple[int, ...], f: str, value: Any) -> Outcomes:
    return [(state, list(state)) if f == "read" else (tuple(sorted({*state, value})), None)]


def _ask_counter(random: Random, i: int) -> tuple[str, Any]:
    return ("read", None) if random.random() < 0.5 else ("add", random.choice([1, 1, 2, 5, -1]))


def _counter(state: int, f: str, value: Any) -> Outcomes:
    return [(state, state) if f == "read" else (state + value, None)]


def _other_value(random: Random, answer: int) -> int:
    return answer + random.choice([-1, 1])


ACCOUNTS = "ab"


def _ask_bank(random: Random, i: int) -> tuple[str, Any]:
    if random.random() < 0.5:
        return "balances", list(ACCOUNTS)
    source, target = random.sample(ACCOUNTS, 2)
    return "transfer", {"from": source, "to": target, "amount": random.randint(1, 2)}


def _bank(state: tuple[int, ...], f: str, value: Any) -> Outcomes:
    if f == "balances":
        return [(state, dict(zip(ACCOUNTS, state, strict=True)))]
    moves = {value["from"]: -value["amount"], value["to"]: value["amount"]}
    return [(tuple(b + moves.get(a, 0) for a, b in zip(ACCOUNTS, state, strict=True)), None)]


def _ask_queue(random: Random, i: int) -> tuple[str, Any]:
    return ("dequeue", None) if random.random() < 0.5 else ("enqueue", i)


def _fifo(state: tuple[int, ...], f: str, value: Any) -> Outcomes:
    if f == "enqueue":
        return [((*state, value), None)]
    return [(state[1:], state[0] if state else None)]


def _queue(state: tuple[int, ...], f: str, value: Any) -> Outcomes:
    if f == "enqueue":
        return [((*state, value), None)]
    return [(tuple(v for v in state if v != taken), taken) for taken in state] or [(state, None)]


def _other_message(random: Random, answer: int | None) -> int | None:
    return random.choice([None, 1, 2, 3])


def _other_elements(random: Random, answer: list[int]) -> list[int]:
    return [v for v in answer if random.random() < 0.6]


def _other_balances(random: Random, answer: dict[str, int]) -> dict[str, int]:
    one, other = random.sample(ACCOUNTS, 2)
    return {**answer, one: answer[one] + 1, other: answer[other] - 1}


def _ask_id(random: Random, i: int) -> tuple[str, Any]:
    return "generate", None


def _unique(state: frozenset[int], f: str, value: Any) -> Outcomes:
    return [(state | {i}, i) for i in range(1, 10) if i not in state]


def _rising(state: int, f: str, value: Any) -> Outcomes:
    return [(i, i) for i in range(state + 1, 30)]


def _ask_registers(random: Random, i: int) -> tuple[str, Any]:
    steps = [(f, key) for key in "xy" for f in "rw" if random.random() < 0.5] or [("r", "x")]
    return "txn", [[f, key, i if f == "w" else None] for f, key in steps]


def _registers(state: tuple[Any, ...], f: str, value: Any) -> Outcomes:
    held, steps = dict(state), list[Any]()
    for step, key, new in value:
        if step == "w":
            held[key] = new
        steps.append([step, key, held.get(key)])
    return [(tuple(sorted(held.items())), steps)]


KINDS = {
    "set": Kind("set_full", (), _ask_set, _set, ("read",), {"unread": "valid"}, _other_elements),
    "counter": Kind("counter", 0, _ask_counter, _counter, ("read",), wrong=_other_value),
    "bank": Kind("bank", (5, 5), _ask_bank, _bank, ("balances",), {"negative": True}, wrong=_other_balances),
    "fifo": Kind("queue", (), _ask_queue, _fifo, (), {"order": "fifo"}, _other_message, STRICT),
    "queue": Kind("queue", (), _ask_queue, _queue, (), {}, _other_message, STRICT),
    "ids": Kind("unique_ids", frozenset(), _ask_id, _unique, (), levels={"serializable": {}}),
    "time stamps": Kind("unique_ids", 0, _ask_id, _rising, ()),
    "registers": Kind("transactions", (), _ask_registers, _registers, (), levels=ISOLATION),
}


def drawn(kind: Kind, random: Random, size: int = 7) -> list[Op]:
    """Returns the history of an atomic object. Some answers are then replaced by wrong ones."""
    states, events = [kind.initial], list[Op]()
    running: dict[int, tuple[Op, Outcome]] = {}
    answers: dict[int, Any] = {}
    unanswered: list[Op] = []
    """Operations that will take effect after their client has given up."""
    process = {thread: thread for thread in range(3)}
    begun = 0
    disruption = random.random() < 0.7

    def take_effect(asked: Op) -> Any:
        state, answer = random.choice(kind.step(states[-1], asked.f, asked.value)[:3])
        states.append(state)
        return answer

    while begun < size or running:
        thread = random.randrange(3)
        if unanswered and random.random() < 0.3:
            take_effect(unanswered.pop())
        if thread in running:
            asked, outcome = running[thread]
            if outcome == "ok" and thread not in answers:
                answers[thread] = take_effect(asked)
                continue
            del running[thread]
            answer = answers.pop(thread, None)
            if disruption and outcome == "ok" and asked.f not in WRITES and random.random() < 0.3:
                earlier = random.choice(kind.step(random.choice(states), asked.f, asked.value)[:3])[1]
                answer = kind.wrong(random, answer) if kind.wrong else earlier
            events.append(asked.complete_as(outcome, answer))
            if outcome == "info":
                process[thread] += 10
                unanswered += [asked] * random.randrange(2)
        elif begun < size:
            begun += 1
            f, value = kind.ask(random, begun)
            asked = Op(process[thread], "invoke", f, "x", value)
            events.append(asked)
            running[thread] = asked, random.choices(("ok", "info", "fail"), [8, 1, 1])[0]
    return events


def before(a: Operation, b: Operation, level: str, reads: Sequence[str]) -> bool:
    """Whether every order must have `a` before `b`."""
    if a.end >= b.index or level == "serializable":
        return False
    if a.process == b.process or level == "linearizable":
        return True
    return level == "ordered-sequential" and b.f not in reads


def possible(kind: Kind, ops: Sequence[Operation], level: str, initial: Any) -> bool:
    """Tries all orders."""
    needed = {a.index: {b.index for b in ops if before(b, a, level, kind.reads)} for a in ops}
    seen = set[Any]()

    def go(done: frozenset[int], state: Any) -> bool:
        if all(op.index in done for op in ops if op.type == "ok"):
            return True
        if (done, state) in seen:
            return False
        seen.add((done, state))
        for op in ops:
            if op.index in done or not needed[op.index] <= done:
                continue
            for new, answer in kind.step(state, op.f, op.invoke.value):
                fits = op.type == "info" or op.f in WRITES or answer == op.value
                if fits and go(done | {op.index}, new):
                    return True
        return False

    return go(frozenset(), initial)


def judge(name: str, seed: int) -> Iterator[tuple[str, bool, Verdict, History]]:
    """Yields each level, whether an order exists, the verdict, and the history."""
    kind = KINDS[name]
    events = drawn(kind, Random(f"{name} {seed}"))
    # An unanswered request for an id explains nothing.
    ops = [
        op
        for op in History(Header(), events).client
        if op.type == "ok" or (op.possible and op.f != "generate")
    ]
    starts = [kind.initial]
    if name == "bank":
        # The checker does not know the balances at the beginning.
        shown = [list(op.value.values()) for op in ops if op.f == "balances" and op.type == "ok"]
        most = 2 * sum(op.f == "transfer" for op in ops)
        starts += [(a + x, b - x) for a, b in shown[:1] for x in range(-most, most + 1)]
    right = False
    for level, terms in reversed(kind.levels.items()):
        header = Header(guarantees={kind.checker: {**kind.terms, **terms} or True})
        verdict = CHECKERS[kind.checker]().check(history := History(header, events))
        # What is possible at one level is possible at all weaker levels.
        right = right or any(possible(kind, ops, level, start) for start in starts)
        yield level, right, verdict, history


ORDERS = frozenset({"impossible-answer", "contradictory-reads", "out-of-order", "stale-read"})
"""Kinds of anomaly that a search for an order finds."""
OTHER_RULES = ("set_full", "counter")
"""Checkers that have rules of their own at the weaker levels. For example, the last read of a set must show all elements."""


def agrees(level: str, right: bool, verdict: Verdict) -> bool:
    """Whether the verdict accuses no correct history, and names what it did not judge."""
    if right and level != "linearizable" and verdict.checker in OTHER_RULES:
        return not ORDERS.intersection(a.kind for a in verdict.anomalies)
    if right:
        return verdict.valid is not Valid.INVALID
    return verdict.valid is not Valid.VALID or bool(verdict.not_judged)


@pytest.mark.parametrize("name", KINDS)
def test_a_verdict_agrees_with_a_search_through_all_orders(name: str) -> None:
    for seed in range(HISTORIES):
        for level, right, verdict, history in judge(name, seed):
            assert agrees(level, right, verdict), (level, right, verdict, history.events)


@pytest.mark.slow
def test_the_order_of_a_large_set_is_judged_without_a_copy_of_every_read() -> None:
    events: list[Op] = []
    for i in range(1000):
        events += [Op(i, "invoke", "add", "s", i), Op(i, "ok", "add", "s", i)]
        events += [Op("reader", "invoke", "read", "s"), Op("reader", "ok", "read", "s", [*range(i + 1)])]
    history = History(Header(guarantees={"set_full": {"consistency": "linearizable"}}), events)
    assert len(history.operations) == 2000
    tracemalloc.start()
    verdict = CHECKERS["set_full"]().check(history)
    memory_mb = tracemalloc.get_traced_memory()[1] / 1e6
    tracemalloc.stop()
    assert not verdict.anomalies
    assert memory_mb < 10
