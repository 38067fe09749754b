"""Charts of the built-in store's metrics."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import msgspec

from sunder.harness.core.monitoring.samples import PERIOD_NS, Sample
from sunder.harness.results.report.charts.nodes import OF_THE_STORE

Nodes = Mapping[str, Mapping[str, float]]
"""The metrics of each node that answered."""


class MetricChart(msgspec.Struct, frozen=True, kw_only=True):
    """One metric over time. A value is None if no node answered at that time. The chart marks the `limit` for alerts."""

    title: str
    unit: str
    at_us: list[int]
    values: list[float | None]
    limit: float | None


class _Metric(NamedTuple):
    """Describes the chart of one metric. The regular expression `series` selects the time series. `combine` turns their
    values at one time into a single value.

    If the unit is per second, the chart shows how fast a counter grows.
    """

    title: str
    unit: str
    series: str
    combine: Callable[[Iterable[float]], float]
    limit: float | None = None


METRICS = (
    _Metric(
        "Consistency horizon (maximum age of a difference)",
        "s",
        "dynamo_consistency_horizon_seconds",
        max,
        300,
    ),
    _Metric("Hints pending", "", "dynamo_hinted_handoff_pending", sum, 1_000),
    _Metric("Slowest 1 % of the last 4,096 requests", "s", 'dynamo_request_seconds{.*quantile="0.99"', max),
    _Metric("Quorum failures", "/s", "dynamo_quorum_failures_total", sum),
    _Metric("Read repairs", "/s", "dynamo_read_repairs_total", sum),
    _Metric("Most siblings of one key", "", "dynamo_siblings", max),
    _Metric("Anti-entropy traffic", "B/s", "dynamo_anti_entropy_exchange_bytes_total", sum),
    _Metric(
        "Anti-entropy lag (time since a full exchange)", "s", "dynamo_anti_entropy_lag_seconds", max, 300
    ),
)


@lru_cache(maxsize=4096)
def is_drawn(series: str) -> bool:
    """Whether a chart of the report needs this series."""
    return series in OF_THE_STORE or any(re.match(metric.series, series) for metric in METRICS)


def _find_period_ns(samples: Sequence[Sample]) -> int:
    """Returns the usual time between two samples of a node."""
    times = sorted(sample.time for sample in samples if sample.node == samples[0].node)
    gaps = sorted(later - earlier for earlier, later in pairwise(times))
    return PERIOD_NS * max(1, round(gaps[len(gaps) // 4] / PERIOD_NS)) if gaps else PERIOD_NS


def charts(samples: Sequence[Sample]) -> list[MetricChart]:
    """Returns a chart for each metric that was ever above zero."""
    period_ns = _find_period_ns(samples)
    periods: dict[int, dict[str, Mapping[str, float]]] = {}
    for sample in sorted(samples, key=lambda sample: sample.time):
        answered = periods.setdefault(sample.time // period_ns, {})
        if sample.values is not None:
            answered[sample.node] = sample.values
    at_us = [number * period_ns // 1_000 for number in periods]
    names = {name for sample in samples for name in sample.values or ()}
    found: list[MetricChart] = []
    for metric in METRICS:
        series = [name for name in names if re.match(metric.series, name)]
        values = [*_values(metric, series, periods.values(), period_ns)]
        if any(values):
            title, unit, limit = metric.title, metric.unit, metric.limit
            found.append(MetricChart(title=title, unit=unit, at_us=at_us, values=values, limit=limit))
    return found


def _values(
    metric: _Metric, series: Sequence[str], periods: Iterable[Nodes], period_ns: int
) -> Iterator[float | None]:
    before: dict[str, float] = {}
    for answered in periods:
        now = {
            node: metric.combine([0.0, *(page.get(name, 0.0) for name in series)])
            for node, page in answered.items()
        }
        values = [*now.values()]
        if metric.unit.endswith("/s"):
            # When a node restarts, its counters begin at zero again.
            grown = [
                new - before[node] if new >= before[node] else new
                for node, new in now.items()
                if node in before
            ]
            values, before = [growth * 1e9 / period_ns for growth in grown], now
        yield float(f"{metric.combine(values):.4g}") if values else None
