"""Collecting metrics during a run."""

from __future__ import annotations

from pathlib import Path

import pytest

from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.core import samples
from sunder.harness.core.samples import Sample
from sunder.history.journal import read_text

SETTINGS = Settings(
    workload="set",
    nemesis=("partition", "kill", "pause", "clock", "power"),
    time_seconds=6,
    rate=30,
    nemesis_interval_seconds=2,
    seed=5,
)


@pytest.mark.slow
def test_collecting_metrics_does_not_affect_a_run(tmp_path: Path) -> None:
    with_metrics, without = run_settings(SETTINGS, folder=tmp_path), run_settings(SETTINGS)
    assert with_metrics.recorded.trace == without.recorded.trace
    assert read_text(tmp_path / "history.jsonl.gz") == without.recorded.journal
    taken = samples.read_samples(tmp_path / samples.FILE)
    assert {s.node for s in taken} == {"n1", "n2", "n3", "n4", "n5"}
    assert any(s.values is None for s in taken), "every node answered all the time"
    assert any(
        value > 0
        for s in taken
        for series, value in (s.values or {}).items()
        if series.startswith("dynamo_hinted_handoff_pending")
    )


def test_samples_can_be_read_back_and_an_incomplete_line_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / samples.FILE
    taken = [Sample(5, "n1", {'a{b="c"}': 1.5}), Sample(6, "n2", None)]
    writer = samples.Writer(path)
    for sample in taken:
        writer.take(sample)
    writer.close()
    path.write_bytes(path.read_bytes() + b'{"time":7,"no')
    assert samples.read_samples(path) == taken
