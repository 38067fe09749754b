"""The metrics of a node and their page."""

import re

from sunder.store.metrics import RECENT, Gauges, Latencies, Metrics, expose, labels

GAUGES: Gauges = {"keys": ("Keys.", 3), "uptime_seconds": ("Time since the start.", 1.5)}


def samples(page: bytes) -> dict[str, str]:
    return dict(line.rsplit(" ", 1) for line in page.decode().splitlines() if not line.startswith("#"))


def test_quantiles_cover_recent_requests_and_the_sum_covers_all() -> None:
    latencies = Latencies()
    for _ in range(10):
        latencies.observe(1_000_000)
    for i in range(RECENT):
        latencies.observe(i)
    assert latencies.quantiles(0.0, 0.5, 0.999, 1.0) == [0, RECENT // 2, int(0.999 * RECENT), RECENT - 1]
    assert latencies.count == RECENT + 10
    assert latencies.sum_ns == 10_000_000 + sum(range(RECENT))


def test_every_target_of_hints_has_a_series_with_escaped_labels() -> None:
    pending = {labels(target=target): count for target, count in {"b": 5, 'q"\\\n': 1}.items()}
    shown = samples(expose(Metrics(), {"hinted_handoff_pending": ("Hints.", pending)}))
    assert shown['dynamo_hinted_handoff_pending{target="b"}'] == "5"
    assert shown['dynamo_hinted_handoff_pending{target="q\\"\\\\\\n"}'] == "1"


def test_the_page_is_valid_prometheus_text() -> None:
    metrics = Metrics()
    metrics.quorum_failures["get", "primaries"] = 1
    declared: set[str] = set()
    for line in expose(metrics, GAUGES).decode().splitlines():
        if line.startswith("# HELP "):
            continue
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            assert name not in declared
            assert kind in {"counter", "gauge", "summary"}
            declared.add(name)
            continue
        sample = re.fullmatch(r'([a-z_]+)(\{[a-z]+="[^"]*"(,[a-z]+="[^"]*")*\})? (NaN|[0-9.e+-]+)', line)
        assert sample is not None, line
        assert re.sub("_(sum|count)$", "", sample[1]) in declared, line
