"""Kernels find an anomaly even if it comes after thousands of correct operations on other keys."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from test_golden import GOLDEN, told
from two_paths import kernels_judge_every_history

from sunder.checkers.registry import CHECKERS
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse

CROWD = 2_000
KEYS = 7

BAD = sorted(file for name in ("linearizability", "set_full") for file in GOLDEN.glob(f"{name}/bad-*.txt"))


def crowd(checker: str) -> Iterator[Op]:
    """Returns correct operations. Each key is used by only one client."""
    last: dict[str, int] = {}
    for i in range(CROWD):
        process, key, id = 1_000 + i % KEYS, f"crowd-{i % KEYS}", 1_000_000 + i
        if checker == "set_full":
            asked, answer = Op(process, "invoke", "add", key, id), id
        elif i // KEYS % 2:
            asked, answer = Op(process, "invoke", "get", key), [last[key]]
        else:
            context = [last[key]] if key in last else []
            asked, answer = Op(process, "invoke", "put", key, id, meta={"context": context}), id
            last[key] = id
        yield asked
        yield asked.complete_as("ok", answer)


@pytest.mark.slow
@pytest.mark.parametrize("file", BAD, ids=lambda f: f"{f.parent.name}/{f.stem}")
def test_anomalies_are_found_after_many_correct_operations(file: Path) -> None:
    text, checker = file.read_text(), CHECKERS[file.parent.name]()
    header = Header(guarantees=told(text)["guarantees"])
    few, before = parse(text, header), list(crowd(file.parent.name))
    alone = [(a.kind, a.key, a.witness) for a in checker.check(few).anomalies]
    with kernels_judge_every_history():
        found = checker.check(History(header, [*before, *few.events])).anomalies
    assert alone
    assert [(a.kind, a.key, tuple(event - len(before) for event in a.witness)) for a in found] == alone
