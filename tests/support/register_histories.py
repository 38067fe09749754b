"""Random histories of registers, for every variant of the guarantee."""

from random import Random
from typing import Any

from hypothesis import strategies as st

from sunder.history.history import History
from sunder.history.op import Header, Op

VERBS = (
    ("get", "put"),
    ("get", "put", "cas"),
    ("get", "get", "put", "cas", "cas"),
    ("get", "put", "delete", "cas"),
    ("get", "append"),
    ("get", "get", "append", "append", "put"),
    ("get", "append", "put", "delete", "cas"),
)


def register_model_histories(size_max: int = 20) -> st.SearchStrategy[History]:
    """Calls take effect at random moments. Some values are written again, some calls are unanswered, and some answers are wrong."""
    return st.builds(
        write,
        st.integers(0, size_max),
        st.sampled_from([0, 0, 5, 20]),
        st.sampled_from([0, 15, 40]),
        st.integers(0, 2**32),
    )


def write(size: int, wrong: int, unanswered: int, seed: int) -> History:
    random = Random(seed)
    verbs = random.choice(VERBS)
    strings = "append" in verbs
    initial: Any = random.choice([None, "", "a"]) if strings else random.choice([None, None, 0, 1])
    observes = random.random() < 0.5
    terms = {
        "initial": initial,
        "nil_reads": random.choice(["nothing", "nothing", "anything"]),
        "failed_cas": "observes" if observes else "nothing",
    }
    few = random.random() < 0.6
    value = initial
    held = [initial]
    events: list[Op] = []
    waiting: dict[int, Op] = {}
    answers: dict[int, Any] = {}
    clients = random.choice([2, 3, 4])
    named = list(range(clients))
    last = 0

    def chance(percent: int) -> bool:
        return random.randrange(100) < percent

    def fresh() -> Any:
        new = random.choice([1, 2]) if few else last
        return (
            f"{'abc'[new % 3] * random.choice([1, 1, 2])}"
            if strings and few
            else f"{new};"
            if strings
            else new
        )

    def take_effect(process: int) -> None:
        nonlocal value
        op = waiting[process]
        answers[process] = True
        match op.f:
            case "get":
                answers[process] = value
            case "cas":
                answers[process] = op.value[0] == value
                value = op.value[1] if op.value[0] == value else value
            case "append":
                value = (value or "") + op.value
            case _:
                value = op.value if op.f == "put" else None
        held.append(value)

    for _ in range(size):
        client = random.randrange(clients)
        process = named[client]
        if process not in waiting:
            f = random.choice(verbs)
            last += 1
            argument: Any = None
            if f == "cas":
                argument = [random.choice(held[-2:]), fresh()]
            elif f in ("put", "append"):
                argument = fresh()
            waiting[process] = Op(process, "invoke", f, "x", argument)
            events.append(waiting[process])
        elif process not in answers and chance(60):
            take_effect(process)
        else:
            is_wrong = chance(wrong)
            silent = chance(unanswered)
            if process not in answers and not is_wrong and (not silent or chance(50)):
                take_effect(process)
            op = waiting.pop(process)
            answer = answers.pop(process, None)
            if silent:
                events.append(op.complete_as("info"))
                named[client] = clients + last
            elif op.f == "get":
                shown = random.choice([*held, answer]) if is_wrong else answer
                events.append(op.complete_as("ok", [] if shown is None else [shown]))
            else:
                done = answer if op.f == "cas" else True
                events.append(
                    op.complete_as("ok" if bool(done) != (is_wrong and op.f == "cas") else "fail", op.value)
                )
    return History(Header(guarantees={"linearizability": terms}), events)


def several_registers(size_max: int = 40) -> st.SearchStrategy[History]:
    """Histories of one to three registers, all with the same guarantee."""
    return st.builds(
        _beside,
        st.lists(register_model_histories(size_max), min_size=1, max_size=3),
        st.integers(0, 2**32),
    )


def _beside(histories: list[History], seed: int) -> History:
    random = Random(seed)
    rest = {f"k{i}": list(h.events) for i, h in enumerate(histories) if h.events}
    events: list[Op] = []
    while rest:
        key = random.choice(list(rest))
        e = rest[key].pop(0)
        events.append(Op(f"{key}-{e.process}", e.type, e.f, key, e.value))
        if not rest[key]:
            del rest[key]
    return History(histories[0].header, events)


def overlapping_histories(calls_max: int = 9) -> st.SearchStrategy[History]:
    """Returns histories of one register with long concurrent calls. Each read returns any of the written values, so
    some reads are wrong."""
    return st.builds(_overlapping, st.integers(1, calls_max), st.booleans(), st.integers(0, 2**32))


def _overlapping(calls: int, again: bool, seed: int) -> History:
    random = Random(seed)
    values = [random.randint(1, 2) if again else i + 1 for i in range(random.randint(1, max(1, calls // 2)))]
    asked = [("put", v) for v in values] + [("get", None)] * (calls - len(values))
    random.shuffle(asked)
    order = [i for i in range(len(asked)) for _ in range(2)]
    random.shuffle(order)
    for at in range(1, len(order)):  # most calls are short
        if random.random() < 0.4:
            order[at - 1], order[at] = order[at], order[at - 1]
    shown: list[int | None] = [None, *values, *values, *values]
    events: list[Op] = []
    begun: dict[int, Op] = {}
    for i in order:
        f, value = asked[i]
        if i not in begun:
            begun[i] = Op(i, "invoke", f, "x", value)
            events.append(begun[i])
        elif f == "get":
            found = random.choice(shown)
            events.append(begun[i].complete_as("ok", [] if found is None else [found]))
        else:
            events.append(begun[i].complete_as("ok" if random.random() < 0.85 else "info", value))
    return History(Header(guarantees={"linearizability": True}), events)
