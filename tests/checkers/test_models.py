"""Users judge their own objects with a sequential model."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

import sunder
from sunder.checkers import models
from sunder.checkers.running import check_all
from sunder.checkers.verdict import OverBudget, Valid
from sunder.checkers.witness.explanation import witness_lines
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import Header, Op
from sunder.history.text import parse

PAGE = Path(__file__).parents[2] / "docs/guides/models.md"


def stack(items: list[int], f: str, value: Any) -> Any:
    if f == "push":
        return [*items, value], None
    return items[:-1], items[-1] if items else None


def buffer(items: list[int], f: str, value: Any) -> Any:
    """A queue with room for two items. Changes the given state instead of copying it."""
    if f == "put":
        if len(items) == 2:
            return items, "full"
        items.append(value)
        return items, None
    return items, items.pop(0) if items else None


def account(balance: int, f: str, value: Any) -> Any:
    if f == "deposit":
        return balance + value, balance + value
    if f == "withdraw" and balance >= value:
        return balance - value, "paid"
    return balance, balance if f == "balance" else "refused"


def bag(items: frozenset[int], f: str, value: Any) -> Any:
    """A bag. `take` removes and returns any of its items."""
    if f == "put":
        return items | {value}, None
    return [(items - {item}, item) for item in items] or (items, None)


def number(value: int, f: str, argument: Any) -> Any:
    """A number. Some operations may change nothing, such as doubling 0. Only `read` returns a result."""
    changed = {"set": argument, "double": 2 * value, "clear": 0, "read": value}[f]
    return changed, value if f == "read" else None


MODELS = {
    "number": (sunder.Model(0, number), ("set", "double", "clear", "read", "read")),
    "stack": (sunder.Model([], stack), ("push", "pop", "pop")),
    "buffer": (sunder.Model([], buffer), ("put", "put", "take")),
    "account": (sunder.Model(2, account), ("deposit", "withdraw", "withdraw", "balance")),
    "bag": (sunder.Model(frozenset(), bag), ("put", "take")),
}


def outcomes(model: sunder.Model, state: Any, f: str, value: Any) -> list[tuple[Any, Any]]:
    answer = model.step(list(state) if isinstance(state, list) else state, f, value)
    return answer if isinstance(answer, list) else [answer]


def random_history(name: str, seed: int) -> History:
    """Returns a few concurrent operations. Some are unanswered, some failed, and some results are wrong."""
    model, names = MODELS[name]
    random = Random(f"{name} {seed}")
    state = model.initial
    events: list[Op] = []
    running: dict[int, tuple[Op, Any]] = {}
    asked = 0
    while asked < 7 or running:
        process = random.randrange(3) + 10 * (asked > 4)
        if process not in running and asked < 7:
            asked += 1
            f = random.choice(names)
            takes = f in ("push", "put", "deposit", "withdraw", "set")
            op = Op(process, "invoke", f, "x", random.randrange(1, 4) if takes else None)
            events.append(op)
            running[process] = (op, None)
            if random.random() < 0.8:
                state, result = random.choice(outcomes(model, state, f, op.value))
                running[process] = (op, (result,))
            continue
        process = random.choice(list(running))
        op, result = running.pop(process)
        if result is None:
            events.append(op.complete_as(random.choice(["info", "fail"])))
        elif random.random() < 0.1:
            events.append(op.complete_as("info"))
        else:
            wrong = random.random() < 0.1
            events.append(op.complete_as("ok", random.randrange(4) if wrong else result[0]))
    return History(Header(guarantees={"linearizability": {"model": name}}), events)


def some_order(model: sunder.Model, state: Any, ops: list[Operation]) -> bool:
    """Tries all orders."""
    if not any(op.end != NEVER for op in ops):
        return True
    for op in ops:
        rest = [other for other in ops if other is not op]
        if any(other.end < op.index for other in rest):
            continue
        for new, result in outcomes(model, state, op.f, op.invoke.value):
            fits = op.type == "info" or op.value == result or (result is None and op.value == op.invoke.value)
            if fits and some_order(model, new, rest):
                return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_the_verdict_agrees_with_brute_force(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    model, _ = MODELS[name]
    monkeypatch.setitem(models.MODELS, name, model)
    seen = Counter[bool]()
    for seed in range(300):
        history = random_history(name, seed)
        right = some_order(model, model.initial, [op for op in history.client if op.possible])
        [verdict] = check_all(history, ["linearizability"])
        assert (verdict.valid is not Valid.INVALID) is right, (seed, verdict.reason, history.events)
        for anomaly in verdict.anomalies:
            assert not anomaly.unproven, (seed, anomaly)
            assert all(witness_lines(anomaly, history))
        seen[right] += 1
    assert min(seen[True], seen[False]) > 30, seen


TEXT = """
    0 invoke push 1 key=x
    0 ok     push 1 key=x
    1 invoke push 2 key=x
    1 {0}    push 2 key=x
    0 invoke pop key=x
    0 ok     pop 1 key=x
"""


@pytest.mark.parametrize(("outcome", "valid"), [("ok", False), ("info", True), ("fail", True)])
def test_only_an_answered_push_must_be_seen(outcome: str, valid: bool) -> None:
    result = sunder.check(parse(TEXT.replace("{0}", outcome)), model=sunder.Model([], stack))
    assert result.verdict is (Valid.VALID if valid else Valid.INVALID)


def test_an_anomaly_shows_the_correct_result_and_the_states() -> None:
    result = sunder.check(parse(TEXT.replace("{0}", "ok")), model=sunder.Model([], stack))
    [anomaly] = result.anomalies
    assert anomaly.message == "Not linearizable: pop on x (event 4) returned 1, but only 2 was possible"
    assert dict(zip(anomaly.witness, anomaly.why, strict=True)) == {
        2: "the state is then [1, 2]",
        4: "returned 1 instead of 2",
    }


def test_each_key_has_an_object_of_its_own() -> None:
    other = TEXT.replace("{0}", "ok").replace("1 invoke push 2 key=x", "1 invoke push 2 key=y")
    history = parse(other.replace("1 ok    push 2 key=x", "1 ok    push 2 key=y"))
    assert sunder.check(history, model=sunder.Model([], stack)).verdict is Valid.VALID


def test_a_get_may_return_any_value() -> None:
    events = [
        {"process": 0, "type": type, "f": "get", "value": value}
        for type, value in (("invoke", None), ("ok", 1))
    ]
    assert (
        sunder.check(events, model=sunder.Model(1, lambda state, f, value: (state, state))).verdict
        is Valid.VALID
    )


def completed(*operations: tuple[str, Any, Any]) -> list[dict[str, Any]]:
    """Returns the events of one client. Each operation has a name, an argument and a result."""
    return [
        {"process": 0, "type": type, "f": f, "value": value}
        for f, argument, result in operations
        for type, value in (("invoke", argument), ("ok", result))
    ]


@dataclass(frozen=True)
class Items:
    items: list[Any]


@pytest.mark.parametrize(
    ("initial", "step"),
    [
        ((), lambda state, f, value: (state + tuple(value), len(state)) if f == "add" else (state, [*state])),
        (
            Items([]),
            lambda state, f, value: (
                (Items(state.items + value), len(state.items)) if f == "add" else (state, state.items)
            ),
        ),
        (
            frozenset(),
            lambda state, f, value: (state | {*value}, len(state)) if f == "add" else (state, state),
        ),
    ],
)
def test_states_keep_their_types(initial: Any, step: Any) -> None:
    """A file contains only lists, but a model's state may also be a tuple, an object or a set."""
    model = sunder.Model(initial, step)
    right = completed(("all", [], []), ("add", [1], 0), ("add", [2], 1), ("all", [], [1, 2]))
    assert sunder.check(right, model=model).verdict is Valid.VALID
    wrong = completed(("all", [], []), ("add", [1], 0), ("add", [2], 1), ("all", [], [1, 3]))
    assert sunder.check(wrong, model=model).verdict is Valid.INVALID


def test_a_file_has_text_where_the_keys_of_a_dict_are_numbers() -> None:
    model = sunder.Model({}, lambda state, f, value: ({**state, value: "seen"}, {**state, value: "seen"}))
    right = completed(("see", 1, {"1": "seen"}), ("see", 2, {"1": "seen", "2": "seen"}))
    assert sunder.check(right, model=model).verdict is Valid.VALID
    wrong = completed(("see", 1, {"1": "seen"}), ("see", 2, {"2": "seen", "3": "seen"}))
    assert sunder.check(wrong, model=model).verdict is Valid.INVALID


def test_many_unanswered_operations_do_not_hide_an_anomaly() -> None:
    amounts = [*[1] * 22, 100]
    unanswered = [{"process": i, "type": "invoke", "f": "add", "value": n} for i, n in enumerate(amounts, 1)]
    result = sunder.check(
        [*unanswered, *completed(("read", None, 100), ("read", None, 99))],
        model=sunder.Model(0, lambda sum, f, value: (sum + value, None) if f == "add" else (sum, sum)),
    )
    assert result.verdict is Valid.INVALID


def test_unanswered_calls_that_lead_to_ever_new_states_do_not_hide_an_anomaly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There are two ways to add 5. An approximation that merges them can add it again and again."""
    monkeypatch.setattr("sunder.checkers.search.STATES_MAX", 20_000)
    unanswered = [{"process": n, "type": "invoke", "f": "add", "value": n} for n in range(1, 6)]
    result = sunder.check(
        [*unanswered, *completed(("read", None, -1))],
        model=sunder.Model(0, lambda sum, f, value: (sum + value, None) if f == "add" else (sum, sum)),
    )
    assert result.verdict is Valid.INVALID


def test_the_time_limit_is_no_mistake_of_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    """Anomalies that were found before the time limit stay in the verdict."""

    def step(state: int, f: str, value: Any) -> Any:
        if f == "slow":
            raise OverBudget("the time is over")
        return state, state

    monkeypatch.setitem(models.MODELS, "slow", sunder.Model(0, step))
    header = Header(guarantees={"linearizability": {"model": "slow"}})
    slow = "0 invoke slow 1 key=y\n0 ok slow 1 key=y"
    [verdict] = check_all(parse(slow, header), ["linearizability"])
    assert (verdict.valid, verdict.reason) == (Valid.UNKNOWN, "the time is over")
    [verdict] = check_all(
        parse(f"0 invoke read key=x\n0 ok read 1 key=x\n{slow}", header), ["linearizability"]
    )
    assert verdict.valid is Valid.INVALID


@pytest.mark.parametrize(
    ("step", "said"),
    [
        (
            lambda items, f, value: items,
            "step([], 'push', 1) returned []; return the new state and the result",
        ),
        (
            lambda items, f, value: items.top,
            "step([], 'push', 1) raised AttributeError: 'list' object has no",
        ),
        (lambda items, f, value: (iter(()), None), "the state after step([], 'push', 1) is <tuple_iterator"),
    ],
)
def test_a_wrong_model_is_explained(step: Any, said: str) -> None:
    result = sunder.check(parse(TEXT.replace("{0}", "ok")), model=sunder.Model([], step))
    assert result.verdict is Valid.UNKNOWN
    assert f"the model model is wrong: {said}" in result.message


def blocks(language: str) -> Iterator[str]:
    return (
        found[1] for found in re.finditer(rf"^```{language}[^\n]*\n(.*?)^```$", PAGE.read_text(), re.M | re.S)
    )


def test_the_example_in_the_documentation_works() -> None:
    names: dict[str, Any] = {}
    exec(next(blocks("python")), names)
    events = [json.loads(line) for line in next(blocks("json")).splitlines()]
    result = sunder.check(events, model=names["buffer"])
    assert result.verdict is Valid.INVALID
    assert result.anomalies[0].message.replace("on model", "on buffer") in PAGE.read_text()
    events[-1]["value"] = 1
    assert sunder.check(events, model=names["buffer"]).verdict is Valid.VALID


@pytest.mark.parametrize(
    ("kind", "verdict"), [("ok", Valid.VALID), ("info", Valid.UNKNOWN), ("fail", Valid.UNKNOWN)]
)
def test_an_account_that_never_changed_proves_nothing(kind: str, verdict: Valid) -> None:
    asked = {"process": 0, "type": "invoke", "f": "deposit", "value": 5}
    read = {"process": 1, "f": "balance", "value": None}
    held = 15 if kind == "ok" else 10
    events = [
        asked,
        {**asked, "type": kind, "value": 15},
        {**read, "type": "invoke"},
        {**read, "type": "ok", "value": held},
    ]
    assert sunder.check(events, model=sunder.Model(10, account)).verdict is verdict


def test_the_model_may_reject_an_operation_that_failed() -> None:
    def withdraw(balance: int, f: str, amount: int) -> tuple[int, int]:
        assert amount <= balance
        return balance - amount, balance - amount

    asked = {"process": 0, "type": "invoke", "f": "withdraw", "value": 0}
    events = [
        asked,
        {**asked, "type": "ok", "value": 10},
        {**asked, "value": 50},
        {**asked, "value": 50, "type": "fail"},
    ]
    result = sunder.check(events, model=sunder.Model(10, withdraw))
    assert result.verdict is Valid.UNKNOWN
    assert "nothing was tested" in result.message


@pytest.mark.parametrize(
    ("exact_states_max", "why"),
    [(2_000, "but only 0 was possible"), (1, "which no order of the operations explains")],
)
def test_an_approximate_search_names_only_results_that_were_possible(
    monkeypatch: pytest.MonkeyPatch, exact_states_max: int, why: str
) -> None:
    monkeypatch.setattr("sunder.checkers.search.EXACT_STATES_MAX", exact_states_max)

    def register(held: int, f: str, value: Any) -> Any:
        if f == "cas":
            return value[1] if held == value[0] else held, None
        return (value, None) if f == "write" else (held, held)

    timeouts = [("cas", [3, 0]), ("write", 3), ("cas", [3, 2]), ("cas", [0, 3])]
    unanswered = [
        {"process": n, "type": "invoke", "f": f, "value": v} for n, (f, v) in enumerate(timeouts, 10)
    ]
    reads = completed(("read", None, 2), ("read", None, 0), ("read", None, 1))
    result = sunder.check([*unanswered, *reads], model=sunder.Model(0, register))
    assert result.message.endswith(f"returned 1, {why}")
