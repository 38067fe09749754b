"""The linearizability of registers: long histories, complete witnesses, and the limits of the search."""

import re
import tracemalloc
from random import Random

import oracles
import pytest
from hypothesis import given, settings
from test_oracles import many
from tiny_histories import single_value_histories

from sunder.checkers import search as search_module
from sunder.checkers.guarantees import RegisterGuarantee
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.registers.model import Register, register
from sunder.checkers.search import search
from sunder.checkers.verdict import OPERATIONS_MAX, Valid
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.verdicts import judge
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse


def long(operations: int, *, clients: int, deletes: int, unanswered: int, seed: int = 1) -> list[Op]:
    """Returns events of one register. Half of the operations are reads. `deletes` is the percentage of deletes among
    the writes, and `unanswered` is the number of unanswered writes in a thousand. Half of these never take effect.
    """
    random = Random(seed)
    events: list[Op] = []
    processes = list(range(clients))
    waiting: dict[int, tuple[Op, str]] = {}
    answers: dict[int, list[int]] = {}
    value: list[int] = []
    asked = 0
    while asked < operations or waiting:
        client = random.randrange(clients)
        process = processes[client]
        if process in answers:
            (op, kind), answer = waiting.pop(process), answers.pop(process)
            events.append(
                op.complete_as("ok" if kind == "ok" else "info", answer if op.f == "get" else op.value)
            )
            if kind != "ok":
                processes[client] = clients + asked
        elif process in waiting:
            op, kind = waiting[process]
            if op.f != "get" and kind != "never":
                value = [op.value] if op.f == "put" else []
            answers[process] = value
        elif asked < operations:
            asked += 1
            f = "get" if random.random() < 0.5 else "delete" if random.randrange(100) < deletes else "put"
            op = Op(process, "invoke", f, "x", None if f == "get" else asked)
            silent = f != "get" and random.randrange(1000) < unanswered
            waiting[process] = (op, random.choice(["late", "never"]) if silent else "ok")
            events.append(op)
    return events


@pytest.mark.slow
def test_one_stale_read_after_a_hundred_thousand_operations_is_found() -> None:
    events = long(100_000, clients=10, deletes=0, unanswered=5)
    old = next(e.value for e in events if e.type == "ok" and e.f == "get" and e.value)
    events += [Op("reader", "invoke", "get", "x"), Op("reader", "ok", "get", "x", value=old)]
    verdict = Linearizability().check(History(Header(), events))
    [stale] = verdict.anomalies
    assert stale.kind == "stale-read"
    assert stale.witness[-1] == len(events) - 2
    assert 3 <= len(stale.witness) <= 6


def test_a_correct_final_read_is_not_blamed_for_an_earlier_stale_read() -> None:
    history = parse("""
        0      invoke put 1 key=x
        0      ok     put 1 key=x
        0      invoke put 2 key=x
        0      ok     put 2 key=x
        1      invoke get key=x
        1      ok     get [1] key=x
        reader invoke get key=x final=true
        reader ok     get [2] key=x
    """)
    [stale] = Linearizability().check(history).anomalies
    assert stale.message.startswith("Stale read: get of x (event 4) returned 1")


def register_of(events: list[Op]) -> Register:
    history = History(Header(), events)
    found, _ = register("x", list(history.client), RegisterGuarantee())
    return found


@pytest.mark.slow
def test_a_search_visits_few_states() -> None:
    events = long(4_000, clients=10, deletes=20, unanswered=10)
    found = search(register_of(events))
    assert (found.impossible, found.exhausted) == (None, False)
    assert found.visited < 20 * len(events)


def test_more_than_64_calls_may_run_at_once() -> None:
    found = search(register_of(long(900, clients=3, deletes=40, unanswered=200)))
    assert (found.impossible, found.exhausted) == (None, False)


def test_a_search_that_reaches_its_limit_names_the_option_that_raises_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search_module, "STATES_MAX", 1_000)
    history = History(Header(), long(2_000, clients=10, deletes=40, unanswered=0))
    verdict = Linearizability().check(history)
    assert verdict.valid is Valid.UNKNOWN
    assert verdict.reason == (
        "key x: the search for an order reached its limit after 1,000 states; to search longer, run `sunder check` with a higher --time"
    )
    with ResourceLimits(seconds=60_000).history():
        assert Linearizability().check(history).valid is Valid.VALID


def test_a_contradiction_between_many_operations_has_a_small_witness() -> None:
    events = long(3_000, clients=5, deletes=20, unanswered=0)
    events += parse("""
        r invoke delete 8001 key=x
        s invoke put 8002 key=x
        s ok     put 8002 key=x
        t invoke get key=x
        t ok     get [] key=x
        s invoke put 8003 key=x
        s ok     put 8003 key=x
        t invoke get key=x
        t ok     get [] key=x
    """).events
    verdict = Linearizability().check(History(Header(), events))
    [stale] = verdict.anomalies
    assert [i - 6_000 for i in stale.witness] == [0, 1, 3, 5, 7]
    assert stale.message == (
        "Not linearizable: no order of the operations on x explains the get that returned nothing (event 6007) "
        "together with 3 other operations"
    )


@settings(parent=many, max_examples=300)
@given(single_value_histories())
def test_the_operations_of_a_witness_have_no_valid_order_on_their_own(history: History) -> None:
    for anomaly in Linearizability().check(history).anomalies:
        beside = re.search(r"together with (\d+) other operations", anomaly.message)
        if beside and int(beside[1]) >= OPERATIONS_MAX:
            continue  # the sentence counts more operations than a witness can contain
        if anomaly.kind == "stale-read":
            # The sentence may be about all writes of the register, but the witness contains only some of them. So add
            # them all.
            others = set[int]()
            if "although" in anomaly.message:
                others = {o.index for o in history.client if o.f in ("put", "delete", "cas")}
            assert oracles.linearizability(_only(history, {*anomaly.witness} | others)).found


def _only(history: History, wanted: set[int]) -> History:
    ends = {o.complete.index for o in history.operations if o.index in wanted and o.complete is not None}
    return History(Header(), [e for e in history.events if e.index in wanted or e.index in ends])


def test_systems_without_the_guarantee_are_judged_only_on_request() -> None:
    text = """
        0 invoke put 1 key=x context=[]
        0 ok     put 1 key=x
        1 invoke get key=x
        1 ok     get [] key=x
    """
    built_in = parse(text, Header(workload="register", guarantees={"availability": True}))
    assert "linearizability" not in [v.checker for v in judge(built_in).checks]
    assert judge(built_in, ["linearizability"]).message.startswith("invalid: linearizability: ")
    guaranteed = parse(text, Header(workload="register", guarantees={"linearizability": True}))
    assert judge(guaranteed).message == (
        "invalid: linearizability: Stale read: get of x (event 2) returned no value, "
        "although the put of 1 (event 0) had completed and no later operation deleted it"
    )


def test_a_failed_delete_does_not_explain_an_empty_read() -> None:
    verdict = Linearizability().check(
        parse("""
            0 invoke put 1 key=x
            0 ok     put 1 key=x
            0 invoke delete key=x
            0 fail   delete key=x
            1 invoke get key=x
            1 ok     get [] key=x
        """)
    )
    assert verdict.reason.endswith(
        "although the put of 1 (event 0) had completed and no later operation deleted it"
    )


def test_other_systems_are_measured_only_for_declared_guarantees() -> None:
    text = """
        0 invoke put 1 key=x context=[]
        0 ok     put 1 key=x
        1 invoke put 2 key=x context=[]
        1 ok     put 2 key=x
        2 invoke get final=true key=x
        2 ok     get [2] key=x
    """
    guarantees = {"availability": True, "linearizability": True}
    own, other = (
        parse(text, Header(system=name, workload="register", guarantees=guarantees))
        for name in ("dynamo", "etcd")
    )
    assert "lost_writes" in [v.checker for v in judge(own).checks]
    assert {v.checker for v in judge(other).checks} == {"availability", "linearizability", "logs"}


def with_open_writes(count: int, clients: int) -> list[Op]:
    """Returns a correct history in which one write in five got no answer."""
    random, events, value, begun = Random(0), list[Op](), 0, 0
    number = list(range(clients))
    running: dict[int, Op] = {}
    while begun < count or running:
        client = random.randrange(clients)
        if (asked := running.pop(client, None)) is not None:
            answered = asked.f == "get" or random.random() < 0.8
            if asked.f == "put" and (answered or random.random() < 0.5):
                value = asked.value
            if answered:
                events.append(asked.complete_as("ok", [value] if asked.f == "get" and value else None))
            else:
                number[client] += clients
        elif begun < count:
            begun += 1
            f = random.choice(["put", "get"])
            running[client] = Op(number[client], "invoke", f, "x", begun if f == "put" else None)
            events.append(running[client])
    return events


@pytest.mark.parametrize("stale", [False, True])
def test_a_small_history_is_judged_without_a_search_if_the_search_takes_too_long(
    stale: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_module, "STATES_MAX", 1_000)
    events = with_open_writes(200, clients=20)
    for value in (1_001, 1_002):
        events += [Op("late", "invoke", "put", "x", value), Op("late", "ok", "put", "x")]
    events += [Op("late", "invoke", "get", "x"), Op("late", "ok", "get", "x", [1_001 if stale else 1_002])]
    assert search(register_of(events)).exhausted
    verdict = Linearizability().check(History(Header(), events))
    assert verdict.valid is (Valid.INVALID if stale else Valid.VALID)


def swaps(operations: int, *, timeouts: float, seed: int, values: int = 5) -> list[Op]:
    """Returns reads, writes and compare-and-sets of a few values, as Jepsen makes them. Two clients work at once."""
    random, events, value = Random(seed), list[Op](), None
    for number in range(0, operations, 2):
        done: list[Op] = []
        for process in (number, number + 1):
            f, old, new = random.choice(["get", "put", "cas"]), *random.choices(range(values), k=2)
            events.append(op := Op(process, "invoke", f, "x", {"put": new, "cas": [old, new]}.get(f)))
            is_answered = random.random() > timeouts
            works = (f != "cas" or old == value) and (is_answered or random.random() < 0.5)
            value = new if works and f != "get" else value
            shown = [] if value is None else [value]
            done.append(op.complete_as(("ok" if works else "fail") if is_answered else "info", shown))
        events += done
    return events


@pytest.mark.parametrize("values", [5, 50])
def test_a_register_with_many_timeouts_is_valid(values: int) -> None:
    history = History(Header(), swaps(3_000, timeouts=0.3, seed=1, values=values))
    assert Linearizability().check(history).valid is Valid.VALID


def test_a_stale_read_after_many_timeouts_is_found() -> None:
    events = swaps(600, timeouts=0.1, seed=1)
    events += parse("""
        a invoke put 7 key=x
        a ok     put 7 key=x
        a invoke put 8 key=x
        a ok     put 8 key=x
        a invoke get key=x
        a ok     get [7] key=x
    """).events
    [stale] = Linearizability().check(History(Header(), events)).anomalies
    assert stale.message.startswith("Stale read: get of x (event 1204) returned 7")


def test_the_approximations_agree_with_an_exact_search() -> None:
    verdicts: list[bool] = []
    for seed in range(150):
        events, random = swaps(40, timeouts=0.25, seed=seed), Random(seed)
        for at, event in enumerate(events):
            if (event.type, event.f) == ("ok", "get") and at > 30 and random.random() < 0.5:
                events[at] = event.complete_as("ok", [random.randrange(5)])
        of = register_of(events)
        verdicts.append(search(of).impossible is None)
        assert verdicts[-1] == bool(search_module.find_last_states(of, 10**6)), seed
    assert 30 < sum(verdicts) < 120


def test_the_limit_of_the_search_grows_with_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    of = register_of(long(2_000, clients=3, deletes=40, unanswered=0))
    monkeypatch.setattr(search_module, "STATES_MAX", 1_000)
    assert search(of).exhausted
    monkeypatch.setattr(search_module, "LONG_CALLS", 100)
    assert not search(of).exhausted


def test_a_burst_of_writes_in_a_long_history_needs_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_module, "STATES_MAX", 2_000)
    monkeypatch.setattr(search_module, "LONG_CALLS", 3)
    calls = [Op(each, "invoke", "put", "x", each) for each in range(30)]
    calls += [Op(30 + each, "invoke", "get", "x") for each in range(30)]
    of = register_of([*calls, *(op.complete_as("ok", [at % 30]) for at, op in enumerate(calls))])
    tracemalloc.start()
    try:
        assert search(of).exhausted
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 500 * 2_000
