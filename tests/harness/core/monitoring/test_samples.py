"""Collecting metrics during a run."""

from pathlib import Path

import pytest

from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.core.monitoring import samples
from sunder.harness.core.monitoring.samples import Sample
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


@pytest.mark.parametrize(
    ("page", "values"),
    [
        ('a{b="c"} 2 1700000000000\nd 3 1700000000000', {'a{b="c"}': 2, "d": 3}),
        ('a{b="c d"}\t2\nd\t3\t1700000000000\ne 4\t1700000000000', {'a{b="c d"}': 2, "d": 3, "e": 4}),
        ('  a{z="1", b="2",}   2  \r\n  # a remark\r\nd +Inf\r\n', {'a{z="1",b="2"}': 2}),
        (r'a{b="\"} 1 \\ \n"} 2', {r'a{b="\"} 1 \\ \n"}': 2}),
        ("# TYPE a counter\na 2\n# TYPE b_total counter\nb_total 3", {"a": 2, "b_total": 3}),
        ('a_total 2 # {trace="x"} 7\n# EOF', {"a_total": 2}),
        ("<html>\na{b= 1\na{,\na\na b\n \nd 3", {"d": 3}),
    ],
    ids=["timestamps", "tabs", "blanks", "escapes", "counters", "exemplar", "invalid lines"],
)
def test_a_page_is_read_as_prometheus_reads_it(page: str, values: dict[str, float]) -> None:
    assert samples.parse_metrics(page.encode()) == values


def test_the_slow_parser_reads_each_series_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    assert samples.parse_metrics(b'a{b="c"} 1\n') == {'a{b="c"}': 1}
    monkeypatch.delattr("prometheus_client.parser.text_string_to_metric_families")
    assert samples.parse_metrics(b'a{b="c"} 2\n') == {'a{b="c"}': 2}


def test_a_saved_run_with_an_infinite_value_opens(tmp_path):
    (file := tmp_path / "metrics.jsonl").write_text('{"time":1,"node":"n1","values":{"a":null,"b":2}}\n')
    assert samples.read_samples(file) == [Sample(1, "n1", {"b": 2})]
