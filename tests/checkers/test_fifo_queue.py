"""For random operations on a queue, the checker gives the same result as a search through all orders."""

from collections import Counter
from itertools import permutations
from random import Random
from typing import Any

import pytest

from sunder.checkers import models
from sunder.checkers.collections.queue import Queue
from sunder.checkers.search import search
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header, Op


def fifo(messages: tuple[int, ...], f: str, value: Any) -> Any:
    if f == "enqueue":
        return (*messages, value), None
    if f == "drain":
        return (), messages
    return messages[1:], messages[0] if messages else None


def unordered(messages: tuple[int, ...], f: str, value: Any) -> Any:
    if f == "enqueue":
        return tuple(sorted((*messages, value))), None
    if f == "drain":
        return [((), order) for order in permutations(messages)]
    rest = [(messages[:i] + messages[i + 1 :], taken) for i, taken in enumerate(messages)]
    return rest or (messages, None)


def random_history(seed: int, order: str, *, unique: bool) -> History:
    """Three clients send and take messages. Some answers are missing, and some are wrong."""
    random = Random(seed)
    held: list[int] = []
    events: list[Op] = []
    running: dict[int, tuple[str, Any]] = {}
    """For each busy client, its operation, and the result after the operation has taken effect. Before that, the result is ..."""
    left = random.randint(3, 8)
    while left or running:
        client = random.randrange(3)
        f, result = running.get(client, ("", ...))
        if not f and left:
            left -= 1
            f = random.choice(("enqueue",) * 5 + ("dequeue",) * 4 + (("drain",) if unique else ()))
            value = (left if unique else random.randint(1, 3)) if f == "enqueue" else None
            events.append(Op(client, "invoke", f, "queue", value))
            running[client] = f, ...
        elif f and result is ... and random.random() < 0.7:
            if f == "enqueue":
                held.append(next(e.value for e in reversed(events) if e.process == client))
                running[client] = f, None
            elif f == "drain":
                running[client] = f, [held.pop() for _ in held[random.random() < 0.1 :]][::-1]
            else:
                taken = held.pop(0) if held else None
                wrong = random.choice([None, *held])
                running[client] = f, wrong if random.random() < 0.25 else taken
        elif f and random.random() < 0.5:
            del running[client]
            answered = result is not ... and (f == "drain" or random.random() < 0.85)
            events.append(Op(client, "ok" if answered else "info", f, "queue", result if answered else None))
    if not unique:
        rest = held if random.random() < 0.8 else random.sample(held, len(held))
        events += [Op(3, "invoke", "drain", "queue"), Op(3, "ok", "drain", "queue", rest)]
    return History(Header(guarantees={"queue": {"order": order}}), events)


@pytest.mark.slow
@pytest.mark.parametrize(("order", "step"), [("fifo", fifo), ("any", unordered)])
@pytest.mark.parametrize("unique", [True, False])
def test_a_queue_is_judged_like_a_model(
    monkeypatch: pytest.MonkeyPatch, order: str, step: Any, *, unique: bool
) -> None:
    monkeypatch.setitem(models.MODELS, "a queue", models.Model((), step))
    seen: Counter[bool] = Counter()
    missed = 0
    for seed in range(500):
        history = random_history(seed, order, unique=unique)
        possible = search(models.Modelled("a queue", "queue", history.client)).impossible is None
        valid = Queue().check(history).valid
        if not possible and not unique and valid is Valid.VALID:
            missed += 1  # equal messages cannot always be distinguished
            continue
        assert valid not in ({Valid.INVALID} if possible else {Valid.VALID, Valid.UNKNOWN}), (
            f"seed {seed}: {history.events}"
        )
        seen[possible] += 1
    assert min(seen.values()) > 10, seen
    assert missed < 2
