"""Large files of Plume and AWDIT are read into columns, and give exactly the same history as small ones."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec import UNSET

from sunder.harness.plugins.formats import sessions, sessions_columns
from sunder.history.compiled import NoColumns
from sunder.history.formats import catalog
from sunder.history.formats.meaning import interpret
from sunder.history.steps import Transactions, read_transactions

PLUME = catalog.formats_by_name()["plume"]


def written(seed: int) -> bytes:
    """Returns a file with random transactions of one to four sessions. Some writes are aborted. In some files, the
    lines are shuffled."""
    random = Random(seed)
    lines: list[str] = []
    clients = random.randint(1, 4)
    for number in range(random.randint(1, 12)):
        session = random.randrange(clients)
        for _ in range(random.randint(1, 4)):
            f, key, value = random.choice("rw"), random.randint(-1, 1), random.randrange(4)
            aborted = f == "w" and random.random() < 0.2
            lines.append(f"{f}({key},{value},{session},{-1 if aborted else number})")
    if random.random() < 0.3:
        random.shuffle(lines)
    return "\n".join(lines).encode()


def steps(table: Transactions) -> list[tuple[int, ...]]:
    """The steps of all transactions. Keys are numbered in the order of their first use."""
    keys: dict[int, int] = {}
    columns: Any = (column.tolist() for column in table.steps)
    return [(row, keys.setdefault(key, len(keys)), *more) for row, key, *more in zip(*columns, strict=True)]


@pytest.mark.slow
def test_both_readers_give_the_same_events_and_steps() -> None:
    compared = 0
    for seed in range(200):
        body = written(seed)
        plain = interpret(sessions.plume(body), PLUME).history
        if not plain.events:
            continue  # transactions that only describe the initial state are left out
        compared += 1
        fast = sessions_columns.read_columns(body, PLUME, model="", initial=UNSET).history
        assert list(fast.events) == list(plain.events), body
        assert fast.header == plain.header
        assert steps(fast.once(read_transactions)) == steps(read_transactions(plain)), body
        for name in ("invoked", "completed", "end", "kind"):
            assert getattr(fast.columns, name).tolist() == getattr(plain.columns, name).tolist()
    assert compared > 150


@pytest.mark.parametrize(
    "line", ["w(1,2,3)", "w(1)2,3,4)", "x(1,2,3,4)", "w(1,2,3,4) w(1,2,3,4)", "", "w(1,,2,3)"]
)
def test_a_damaged_line_is_left_to_the_reader_that_can_name_it(line: str) -> None:
    with pytest.raises(NoColumns):
        sessions_columns.read_columns(
            f"w(1,2,3,4)\n{line}\nr(1,2,3,4)".encode(), PLUME, model="", initial=UNSET
        )
