"""The report's charts of metrics."""

from sunder.harness.core.monitoring.samples import Sample
from sunder.harness.results.report.charts import metrics

HALF = 500_000_000


def samples_of(node: str, *pages: dict[str, float] | None) -> list[Sample]:
    """One sample every half second; None if the node did not answer."""
    return [Sample(i * HALF, node, page) for i, page in enumerate(pages)]


def values(samples: list[Sample], title: str) -> list[float | None]:
    return next(c for c in metrics.charts(samples) if c.title == title).values


def test_the_horizon_of_a_run_is_the_largest_horizon_of_its_nodes() -> None:
    h = "dynamo_consistency_horizon_seconds"
    (chart,) = metrics.charts(
        [*samples_of("a", {h: 1}, {h: 5}, None), *samples_of("b", {h: 2}, {h: 3}, None)]
    )
    assert (chart.title, chart.values) == ("Consistency horizon (maximum age of a difference)", [2, 5, None])
    assert chart.at_us == [0, 500_000, 1_000_000]


def test_the_rate_of_a_restarted_counter_is_never_negative() -> None:
    def failed(puts: int) -> dict[str, float]:
        return {
            'dynamo_quorum_failures_total{op="put",reason="responders"}': puts,
            'dynamo_quorum_failures_total{op="put",reason="primaries"}': 0,
        }

    samples = samples_of("a", failed(0), failed(3), failed(2), None, failed(8), failed(8))
    assert values(samples, "Quorum failures") == [None, 6, 4, None, None, 0]


def test_metrics_that_were_always_zero_have_no_chart() -> None:
    still = {"dynamo_consistency_horizon_seconds": 0.0, "dynamo_read_repairs_total": 3.0}
    assert metrics.charts(samples_of("a", still, still)) == []
    assert metrics.charts([]) == []
