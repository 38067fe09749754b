"""The first witness of a verdict is typical, and its headline claims only what the history shows."""

from typing import Any

import pytest

from sunder.checkers.running import check_all
from sunder.checkers.verdict import ANOMALIES_MAX, Anomaly
from sunder.history.op import Header
from sunder.history.text import parse


def find(text: str, checker: str, guarantee: Any = True) -> tuple[Anomaly, ...]:
    [verdict] = check_all(parse(text, Header(guarantees={checker: guarantee})), [checker])
    assert verdict.reason.startswith(verdict.anomalies[0].message)
    return verdict.anomalies


def put(value: int, key: str = "x", outcome: str = "ok") -> str:
    return f"{value} invoke put {value} key={key}\n{value} {outcome} put {value} key={key}\n"


def get(*values: int, key: str = "x", final: bool = False) -> str:
    shown = ",".join(map(str, values))
    return f"0 invoke get key={key}{' final=true' if final else ''}\n0 ok get [{shown}] key={key}\n"


@pytest.mark.parametrize("own", ["k0-after-heal", "k800000001", "preload3"])
@pytest.mark.parametrize(("checker", "guarantee"), [("lost_writes", "causal"), ("linearizability", True)])
def test_a_clients_write_comes_before_one_of_sunder(own: str, checker: str, guarantee: Any) -> None:
    text = put(1, own) + put(2) + get(key=own, final=True) + get(final=True)
    assert [each.key for each in find(text, checker, guarantee)] == ["x", own]


def test_many_lost_sentinels_leave_room_for_a_clients_write() -> None:
    keys = [*(f"k{800_000_001 + n}" for n in range(ANOMALIES_MAX)), "x"]
    text = "".join(put(n, key) + get(key=key, final=True) for n, key in enumerate(keys, 1))
    assert find(text, "lost_writes", "causal")[0].key == "x"


def test_the_most_common_kind_of_loss_comes_first() -> None:
    text = put(1, "y") + put(2) + put(3) + put(4) + get(key="y", final=True) + get(4, final=True)
    assert [each.kind for each in find(text, "lost_writes", "causal")] == [
        "clobbered",
        "clobbered",
        "vanished",
    ]
