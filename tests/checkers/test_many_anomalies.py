"""A badly broken history is counted in full, but only the anomalies that a verdict shows are put into words."""

from pathlib import Path
from typing import Any

import pytest
from bench_wrong_answers import write_history

import sunder
from sunder.checkers import verdict
from sunder.checkers.running import check_all
from sunder.checkers.transactions import explanation
from sunder.harness.judging.histories import parse_options, read_history


@pytest.mark.parametrize(
    ("model", "way"),
    [
        ("txn", "invented"),
        ("txn", "flipped"),
        ("set", "invented"),
        ("queue/batches", "repeated"),
        ("log/consumers", "invented"),
        ("set-full", "lost"),
        ("set-full", "repeated"),
    ],
)
def test_only_the_anomalies_that_can_be_shown_are_described(
    model: str, way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made, real = list[Any](), verdict.Anomaly
    for module in verdict, explanation:
        monkeypatch.setattr(module, "Anomaly", lambda **fields: made.append(fields) or real(**fields))
    write_history(path := tmp_path / "history.json", model, way, 150_000)
    found = read_history(path, parse_options(model=model.partition("/")[0]))
    [judged] = check_all(found.history, found.judged_by, witnesses=False)
    assert len(made) < judged.more / 5
    assert sum(judged.evidence["kinds"].values()) == len(judged.anomalies) + judged.more


def test_a_witness_with_a_huge_answer_is_neither_quoted_whole_nor_judged_again_and_again() -> None:
    def pair(step: list[Any], answer: list[Any]) -> list[dict[str, Any]]:
        return [
            {"process": 0, "type": t, "f": "txn", "value": [v]} for t, v in (("invoke", step), ("ok", answer))
        ]

    append, read = ["append", 1, 1], pair(["r", 1, None], ["r", 1, [1] * 3_000])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sunder.checkers.witness.minimal_witness.LINES_MAX", 100)
        [repeated] = sunder.check([*pair(append, append), *read]).anomalies
    assert "2,990 more" in repeated.message and "too large" in repeated.unproven
