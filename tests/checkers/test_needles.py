"""A single anomaly is found among thousands of correct transactions. Without it, the history is valid."""

from functools import cache
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from test_golden import FILES, VERDICTS, told
from two_paths import kernels_judge_every_history

import sunder
from sunder.checkers.running import run_checker
from sunder.checkers.transactions import arbitration
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse

LEFT_OUT = {
    "unknown-nothing-was-read": "the harmless transactions read something",
    "unknown-every-write-failed": "the harmless transactions write something",
    "unknown-no-write-was-answered": "the harmless transactions write something",
}

PLANTED = [f for f in FILES if f.parent.name == "transactions" and f.stem not in LEFT_OUT]
"""Small histories that together show every kind of anomaly. Some of them are valid, because their isolation level
allows the anomaly."""

CLIENTS, KEYS, HARMLESS = 10, 10, 2_000


@cache
def harmless(*, lists: bool, initial: Any) -> list[Op]:
    """The events of a strictly serializable database."""
    random = Random(1)
    state: dict[int, Any] = {}
    open_: dict[int, list[Any]] = {}
    answered: set[int] = set()
    events: list[Op] = []
    written = ended = 0
    while ended < HARMLESS:
        client = random.randrange(CLIENTS)
        if client not in open_:
            steps: list[Any] = []
            for _ in range(random.randint(1, 4)):
                # A key is replaced by a new one after some time, so that lists stay short.
                key = random.randrange(KEYS) + written // 500 * KEYS
                written += (writing := random.random() < 0.5)
                steps.append(
                    [("append" if lists else "w") if writing else "r", key, written if writing else None]
                )
            open_[client] = steps
            events.append(Op(client, "invoke", "txn", value=[list(step) for step in steps]))
        elif client not in answered:
            answered.add(client)
            for step in open_[client]:
                f, key, value = step
                if f == "r":
                    step[2] = state.get(key, [] if lists else initial)
                else:
                    state[key] = [*state.get(key, []), value] if lists else value
        else:
            answered.discard(client)
            events.append(Op(client, "ok", "txn", value=open_.pop(client)))
            ended += 1
    return events


@pytest.mark.nightly
@pytest.mark.parametrize("file", PLANTED, ids=lambda f: f.stem)
def test_harmless_transactions_do_not_change_the_verdict(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Larger histories have more writes whose order is open. Few attempts must be enough nevertheless.
    monkeypatch.setattr(arbitration, "TRIED_MAX", 0)
    monkeypatch.setattr(arbitration, "TRIES_MIN", 5)
    text = file.read_text()
    expected = told(text)
    events = parse(text).events
    guarantee = expected["guarantees"]["transactions"]
    steps = [step for op in events for step in op.value or ()]
    lists = any(f == "append" or isinstance(value, list) for f, _, value in steps)
    keys = {key: -1 - i for i, key in enumerate(dict.fromkeys(key for _, key, _ in steps))}
    planted = [
        Op(
            CLIENTS + int(op.process),
            op.type,
            op.f,
            value=op.value and [[f, keys[key], value] for f, key, value in op.value],
            meta=op.meta,
        )
        for op in events
    ]
    initial = guarantee.get("initial") if isinstance(guarantee, dict) else None
    others = harmless(lists=lists, initial=initial)
    middle = len(others) // 2
    history = History(
        Header(guarantees={"transactions": guarantee}), [*others[:middle], *planted, *others[middle:]]
    )
    with kernels_judge_every_history():
        verdict = run_checker("transactions", history)
    assert verdict.valid is VERDICTS[file.stem.partition("-")[0]], verdict
    assert {a.kind for a in verdict.anomalies} == {kind for kind, *_ in expected.get("anomalies", [])}


@pytest.mark.slow
def test_the_search_is_short_once_the_guarantee_is_refuted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The history comes from a Redis that never synced. A weaker level of it is very hard to decide."""
    monkeypatch.setattr(arbitration, "_try_orders", tries := Mock(wraps=vars(arbitration)["_try_orders"]))
    assert sunder.check(Path(__file__).with_name("lost-commits.jsonl.gz")).verdict == "invalid"
    assert 50 < tries.call_count < 500
