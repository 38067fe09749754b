"""Histories of clients that run transactions on a correct database, with a few answers changed afterwards."""

from random import Random
from typing import Any

from sunder.history.op import Op

Steps = list[list[Any]]


def run(seed: int, transactions: int = 30, *, final: bool = False) -> list[Op]:
    """The events of a run on lists or registers. Up to four random changes make most of the histories wrong.

    With `final`, the run ends with a final read of each key. The database may have lost the last writes of one key.
    """
    random = Random(seed)
    lists = random.random() < 0.6
    keys = random.choice((1, 2, 4, 20))
    state: dict[Any, list[int]] = {key: [] for key in range(keys)}
    written = dict.fromkeys(range(keys), 0)
    open_: dict[int, tuple[Steps, str]] = {}
    answers: dict[int, Steps] = {}
    events: list[Op] = []
    clients, begun = list(range(random.randint(2, 6))), 0
    while begun < transactions or open_:
        place = random.randrange(len(clients))
        client = clients[place]
        if client not in open_:
            if begun == transactions:
                clients = [c for c in clients if c in open_]
                continue
            begun += 1
            steps: Steps = []
            for _ in range(random.randint(1, 4)):
                key = random.randrange(keys)
                if random.random() < 0.5:
                    written[key] += 1
                    steps.append(["append" if lists else "w", key, written[key]])
                else:
                    steps.append(["r", key, None])
            open_[client] = (steps, random.choice(("ok",) * 8 + ("fail", "info")))
            events.append(Op(client, "invoke", "txn", value=[list(step) for step in steps]))
        elif client not in answers:
            steps, fate = open_[client]
            answers[client] = [list(step) for step in steps]
            if fate == "ok" or (fate == "info" and random.random() < 0.5):
                _take_effect(answers[client], state, lists=lists)
        else:
            _, fate = open_.pop(client)
            answer = answers.pop(client)
            events.append(Op(client, fate, "txn", value=answer if fate == "ok" else None))  # type: ignore[arg-type]  a known fate
            if fate == "info":
                clients[place] = client + 10
    if final:
        held = state[random.randrange(keys)]
        del held[len(held) - random.randint(0, min(2, len(held))) :]
        for key in state:
            answer = [["r", key, None]]
            events.append(Op(0, "invoke", "txn", value=[["r", key, None]], meta={"final": True}))
            _take_effect(answer, state, lists=lists)
            events.append(Op(0, "ok", "txn", value=answer, meta={"final": True}))
    for _ in range(random.choice((0, 1, 1, 2, 4))):
        _change(events, random, lists=lists)
    return events


def _take_effect(answer: Steps, state: dict[Any, list[int]], *, lists: bool) -> None:
    for step in answer:
        held = state[step[1]]
        if step[0] != "r":
            held.append(step[2])
        elif lists:
            step[2] = list(held) or None
        else:
            step[2] = held[-1] if held else None


def _change(events: list[Op], random: Random, *, lists: bool) -> None:
    """Changes a committed transaction: one of its steps, or its outcome."""
    at = random.choice([i for i, op in enumerate(events) if op.type == "ok"] or [0])
    op = events[at]
    if op.type != "ok":
        return
    if random.random() < 0.15:
        events[at] = Op(op.process, random.choice(("fail", "info")), "txn")  # type: ignore[arg-type]  a known fate
        return
    step = random.choice(op.value)
    if step[0] != "r":
        step[2] = random.randint(1, step[2] + 1)  # perhaps a value that another transaction wrote
    elif not lists:
        step[2] = random.choice((None, (step[2] or 0) + 1, random.randint(1, 9)))
    else:
        elements: list[int] = list(step[2] or ())
        place = random.randrange(len(elements) + 1)
        match random.choice(("cut", "cut", "cut", "drop", "swap", "add", "nothing")):
            case "cut":
                elements = elements[:place]
            case "drop":
                elements[place : place + 1] = []
            case "swap":
                elements[place : place + 2] = elements[place : place + 2][::-1]
            case "add":
                elements.insert(place, random.randint(1, len(elements) + 2))
            case _:
                elements = []
        step[2] = elements
