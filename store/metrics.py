"""The counters of a node, and the page that shows them to Prometheus."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated

import msgspec

RECENT = 4_096
"""The maximum number of recent requests from which quantiles are computed."""

QUANTILES = (0.5, 0.99, 0.999)


class Latencies:
    """Response times: count and sum since the start, and exact quantiles of the latest `RECENT` requests."""

    __slots__ = ("_recent", "count", "sum_ns")

    def __init__(self) -> None:
        self.count = 0
        self.sum_ns = 0
        self._recent: deque[int] = deque(maxlen=RECENT)

    def observe(self, duration_ns: int) -> None:
        self.count += 1
        self.sum_ns += duration_ns
        self._recent.append(duration_ns)

    def quantiles(self, *quantiles: float) -> list[int | None]:
        """Returns quantiles of the recent response times. All are None if there were no requests."""
        ranked = sorted(self._recent)
        if not ranked:
            return [None] * len(quantiles)
        return [ranked[min(int(q * len(ranked)), len(ranked) - 1)] for q in quantiles]


QUORUM_FAILURES = (
    ("get", "repair"),
    *((op, reason) for op in ("get", "put") for reason in ("primaries", "responders")),
)
"""The (operation, reason) pairs of all possible quorum failures. Their counters are shown even while they are 0.
Otherwise, Prometheus would miss the first increase."""


class Metrics(msgspec.Struct):
    """Counts events since the node's start. On the `/metrics` page, the names of the counters end with `_total`."""

    # Response times of client requests, including those answered with 503. Forwarded requests are counted by
    # the node that received them from the client. Invalid requests are not counted.
    puts: Latencies = msgspec.field(default_factory=Latencies)
    gets: Latencies = msgspec.field(default_factory=Latencies)
    deletes: Latencies = msgspec.field(default_factory=Latencies)
    quorum_failures: dict[tuple[str, str], int] = msgspec.field(default_factory=lambda: defaultdict(int))
    """The number of requests without a quorum, by (operation, reason)."""

    forwards: Annotated[int, "Writes forwarded to a primary replica."] = 0
    read_repairs: Annotated[int, "Replicas updated by a read."] = 0
    clock_truncations: Annotated[int, "Writes that removed old entries from a vector clock."] = 0
    clock_entries_dropped: Annotated[int, "Entries removed from vector clocks by writes."] = 0
    hints_stored: Annotated[int, "Hints stored for other nodes."] = 0
    hints_delivered: Annotated[int, "Hints delivered to their primary replica."] = 0
    replica_writes: Annotated[int, "Writes received as a replica."] = 0
    replica_reads: Annotated[int, "Reads answered as a replica."] = 0
    fsyncs: Annotated[int, "Fsyncs of the log."] = 0
    fsync_records: Annotated[int, "Log records made durable."] = 0
    bad_records: Annotated[int, "Damaged records found in the log."] = 0
    reaped: Annotated[int, "Tombstones removed."] = 0
    expired: Annotated[int, "Expired values replaced by tombstones."] = 0
    stale_writes_refused: Annotated[int, "Outdated writes refused."] = 0
    suspicions: Annotated[int, "How often a peer was marked as down."] = 0
    anti_entropy_exchange_bytes: Annotated[int, "Bytes sent for anti-entropy."] = 0
    messages_refused: Annotated[int, "Invalid messages from peers."] = 0
    # The simulator does not use the following counters.
    frames_dropped: Annotated[int, "Messages to peers dropped."] = 0
    bad_frames: Annotated[int, "Connections closed because of invalid bytes from peers."] = 0
    peer_bytes_sent: Annotated[int, "Bytes sent to peers."] = 0
    peer_connections_lost: Annotated[int, "Broken connections with peers."] = 0
    http_refused: Annotated[int, "Connections and requests over the limits."] = 0
    http_bad_requests: Annotated[int, "Invalid HTTP requests."] = 0

    http_connections: int = 0
    sibling_max: int = 0
    """The largest number of siblings that any request has returned in the current interval."""
    siblings_before: int = 0
    """The largest number of siblings in the previous interval."""
    turns: deque[tuple[int, int]] = msgspec.field(default_factory=lambda: deque(maxlen=2))
    """When the previous and the current interval began, each with the total number of quorum failures until then."""

    def counts(self) -> dict[str, int]:
        """Returns all counters that are plain numbers, by field name."""
        return {name: count for name, count in msgspec.structs.asdict(self).items() if isinstance(count, int)}

    def turn(self, now_ns: int) -> None:
        """Begins a new interval. Metrics about recent requests include the current and the previous interval."""
        self.turns.append((now_ns, sum(self.quorum_failures.values())))
        self.siblings_before, self.sibling_max = self.sibling_max, 0

    def siblings(self) -> int:
        """Returns the largest number of siblings that any request has returned recently."""
        return max(self.sibling_max, self.siblings_before)

    def quorum_failures_per_second(self, now_ns: int) -> float:
        from_ns, before = self.turns[0]
        return (sum(self.quorum_failures.values()) - before) * 1e9 / max(now_ns - from_ns, 1)


_COUNTERS: dict[str, str] = {
    field.name: field.type.__metadata__[0]
    for field in msgspec.structs.fields(Metrics)
    if hasattr(field.type, "__metadata__")
}
"""The help text of each counter."""

Gauges = Mapping[str, tuple[str, float | Mapping[str, float]]]
"""For each gauge, its help text and its value. If the gauge has labels, the value maps the labels to numbers."""


@lru_cache(1_024, typed=True)
def labels(**labels: object) -> str:
    """Returns labels in Prometheus' text format.

    >>> labels(op="get", quantile=0.5)
    '{op="get",quantile="0.5"}'
    """
    return "{" + ",".join(f'{label}="{_escape_label(str(text))}"' for label, text in labels.items()) + "}"


def _escape_label(text: str) -> str:
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def expose(metrics: Metrics, gauges: Gauges) -> bytes:
    """Returns the `/metrics` page of a node, in Prometheus' text format 0.0.4."""
    lines: list[str] = []

    def family(kind: str, name: str, help: str, samples: Mapping[str, float | None]) -> None:
        lines.append(f"# HELP dynamo_{name} {help}\n# TYPE dynamo_{name} {kind}")
        for series, number in samples.items():
            lines.append(f"dynamo_{name}{series} {'NaN' if number is None else number}")

    times: dict[str, float | None] = {}
    for op, latencies in (("delete", metrics.deletes), ("get", metrics.gets), ("put", metrics.puts)):
        for q, duration_ns in zip(QUANTILES, latencies.quantiles(*QUANTILES), strict=True):
            times[labels(op=op, quantile=q)] = None if duration_ns is None else duration_ns / 1e9
        times["_sum" + labels(op=op)] = latencies.sum_ns / 1e9
        times["_count" + labels(op=op)] = latencies.count
    family("summary", "request_seconds", f"Response times; quantiles of the latest {RECENT} requests.", times)
    failures = {pair: metrics.quorum_failures.get(pair, 0) for pair in QUORUM_FAILURES}
    shown = {labels(op=op, reason=reason): count for (op, reason), count in failures.items()}
    family("counter", "quorum_failures_total", "Requests that got too few answers.", shown)
    for name, help in _COUNTERS.items():
        family("counter", f"{name}_total", help, {"": getattr(metrics, name)})
    for name, (help, value) in gauges.items():
        family("gauge", name, help, value if isinstance(value, Mapping) else {"": value})
    return "\n".join([*lines, ""]).encode()
