"""Charts with a line for each node: its latency, memory, disk space and open files over the whole run."""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from sunder.checkers.guarantees import ResourceGuarantee, guarantee_of
from sunder.checkers.health.resources import RESOURCES, SAMPLED, list_points, read_samples
from sunder.harness.core.monitoring.samples import Sample
from sunder.history.history import History, Malformed
from sunder.history.timeline import Timeline

NODES_MAX = 12
"""If a run has more nodes, a chart shows those with the highest peaks."""
POINTS_MAX = 1_200
LATENCY_POINTS_MAX = 300
OPERATIONS_A_POINT = 20

OF_THE_STORE = {"dynamo_log_bytes": ("Size of the data files", "B"), "dynamo_keys": ("Stored keys", "")}
"""The metrics of the built-in store that show its growth, each with a title and a unit."""

Points = Sequence[tuple[int, float | None]]
"""Times in nanoseconds, each with a value."""


class Line(msgspec.Struct, frozen=True):
    """The values of one node. None interrupts the line."""

    node: str
    at_us: list[int]
    values: list[float | None]


class NodeChart(msgspec.Struct, frozen=True):
    """One quantity of all nodes over time. Latencies have the unit `s`, and get a logarithmic scale."""

    title: str
    unit: str
    lines: list[Line]
    limit: float | None


def charts(history: History, timeline: Timeline, samples: Sequence[Sample]) -> list[NodeChart]:
    """Returns a chart for each quantity that was ever above zero."""
    try:
        limits = guarantee_of(history, "resources", ResourceGuarantee).by_resource()
        usage = read_samples(history)
    except msgspec.ValidationError, Malformed:  # the verdict says what is wrong
        limits, usage = {}, {}
    medians, slowest = _latencies(timeline)
    found = [
        _chart("Median latency by node", "s", medians),
        _chart("99th percentile by node", "s", slowest, limits.get("latency", 0) / 1e9),
    ]
    for name in SAMPLED:
        resource = RESOURCES[name]
        points = {node: [p[:2] for p in list_points(own, name)] for node, own in usage.items()}
        found.append(
            _chart(f"{resource.title.capitalize()} by node", resource.unit, points, limits.get(name))
        )
    for series, (title, unit) in OF_THE_STORE.items():
        values: dict[str, list[tuple[int, float | None]]] = {}
        for sample in samples:
            values.setdefault(sample.node, []).append((sample.time, (sample.values or {}).get(series)))
        found.append(_chart(f"{title} by node", unit, values))
    return [chart for chart in found if chart.lines]


def _latencies(timeline: Timeline) -> Iterator[dict[str, Points]]:
    """Yields the medians and then the 99th percentiles of each node, in seconds."""
    bins, nodes = timeline.bins, [*filter(None, timeline.nodes)]
    points = min(LATENCY_POINTS_MAX, timeline.tally().ok // (OPERATIONS_A_POINT * max(1, len(nodes))))
    step = max(1, -(-len(bins) // max(1, points)))
    parts = [bins[i : i + step] for i in range(0, len(bins), step)]
    times_ns = [(part.start + part.stop) * timeline.width_ns // 2 for part in parts]
    tallies = {node: [timeline.tally([node], part) for part in parts] for node in nodes}
    for quantile in (0.5, 0.99):
        found: dict[str, Points] = {}
        for node, own in tallies.items() if len(parts) > 1 else ():
            latencies_ns = (each.latency_ns(quantile) for each in own)
            found[node] = [
                (at, ns / 1e9 if ns else None) for at, ns in zip(times_ns, latencies_ns, strict=True)
            ]
        yield found


def _chart(title: str, unit: str, points: Mapping[str, Points], limit: float | None = None) -> NodeChart:
    peaks = {node: max((value or 0 for _, value in own), default=0) for node, own in points.items()}
    shown = sorted((node for node in peaks if peaks[node] > 0), key=lambda node: -peaks[node])[:NODES_MAX]
    return NodeChart(title, unit, [_line(node, points[node]) for node in sorted(shown)], limit or None)


def _line(node: str, points: Points) -> Line:
    """If there are too many points, keeps the highest of each few."""
    step = -(-len(points) // POINTS_MAX)
    kept = [max(points[i : i + step], key=lambda point: point[1] or 0) for i in range(0, len(points), step)]
    values = [None if value is None else float(f"{value:.4g}") for _, value in kept]
    return Line(node, [at_ns // 1_000 for at_ns, _ in kept], values)
