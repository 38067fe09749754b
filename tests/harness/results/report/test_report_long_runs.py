"""The report of a long run has a bounded size, shows the whole run coarsely, and has every operation around an anomaly."""

from itertools import accumulate
from pathlib import Path

import long_runs
import pytest
import sample_runs
from browser import opened
from long_runs import SECOND, Soak
from test_report_data import unpack
from virtual_world import VirtualWorld

from sunder.harness.core.logs import log_lines
from sunder.harness.core.monitoring import samples
from sunder.harness.explain.run import selection
from sunder.harness.results import run_folder
from sunder.harness.results.report.charts import metrics

HOUR = 3_600


@pytest.fixture(scope="module")
def soak() -> Soak:
    return long_runs.soak(3 * HOUR, rate=500, counted=5_000)


@pytest.fixture(scope="module")
def html(soak: Soak) -> str:
    return soak.render()


def lines_of(data: dict) -> set[int]:
    return {*accumulate(data["line"])}


def test_an_excerpt_is_counted_by_its_timeline_and_shows_only_its_complete_stretch(soak: Soak, html: str):
    data, [(first, last)] = unpack(html), soak.history.complete_ranges
    assert "with 5,000 operations" in html and len(html) < 500_000
    assert sum(map(sum, data["coarse"]["counts"])) == 5_000
    assert lines_of(data) == {o.index for o in soak.history.client if first <= o.index <= last}
    assert len(data["texts"]) == data["count"] == 2_000
    [(start_us, end_us)] = data["coarse"]["stretches"]
    assert (start_us, end_us) == (7_198_000_000, 7_201_998_000)


def test_faults_near_an_anomaly_are_shown_and_the_others_are_merged_around_them(html: str):
    data, lost_us = unpack(html), 2 * HOUR * 10**6
    near = [f for f in data["faults"] if f["from"] < lost_us + 60e6 and f["to"] > lost_us - 60e6]
    assert [f["merged"] for f in near] == [False] * 17
    merged = sum(int(f["label"].split()[0]) for f in data["faults"] if f["merged"])
    assert merged + sum(not f["merged"] for f in data["faults"]) == data["injected"] == 1_543
    assert len(data["faults"]) < 500


def test_a_large_history_keeps_every_operation_around_each_operation_of_a_witness(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(selection, "OPERATIONS_MAX", 500)
    monkeypatch.setattr(selection, "NEAR_MAX", 200)
    history = sample_runs.history(seconds=20, probes=False)
    lost = sample_runs.lost_write(history)
    data = unpack(Soak(history, lost, {}).render())
    shown, stretches = lines_of(data), data["coarse"]["stretches"]
    assert len(shown) < len(history.client) / 2
    for op in history.at(lost.witness):
        assert any(first <= op.invoke.time // 1_000 <= last for first, last in stretches)
    for op in history.client:
        is_near = any(
            op.end_ns // 1_000 > first and op.invoke.time // 1_000 < last for first, last in stretches
        )
        assert op.index in shown or not (is_near or op.key == lost.key)
    assert sum(map(sum, data["coarse"]["counts"])) == sum(o.parent is None for o in history.client)


def test_only_the_lines_around_an_anomaly_are_read_from_a_long_log(soak: Soak, html: str, tmp_path: Path):
    assert "compacted segment 1028-29" in html
    (tmp_path / "nodes").mkdir()
    (tmp_path / "nodes/n1.log").write_text(soak.logs["n1"])
    times = [2 * HOUR * SECOND, (2 * HOUR + 100) * SECOND]
    read = log_lines.read(run_folder.list_logs(tmp_path), None, times)
    assert read == log_lines.read(soak.logs, None, times)
    assert len(read.lines) < soak.logs["n1"].count("\n") / 5
    every = [line.split(" ", 2) for line in soak.logs["n1"].splitlines()]
    expected = [text for at, _, text in every if 2 * HOUR - 200.05 < float(at) < 2 * HOUR + 300.05]
    assert [line.text for line in read.between(times[0] - 200 * SECOND, times[1] + 200 * SECOND)] == expected


@pytest.mark.parametrize(("is_dense", "count"), [(False, 1_000), (True, 30)])
def test_a_weekend_has_few_samples_of_metrics_and_true_rates(is_dense, count):
    class Scraped(VirtualWorld):
        async def scrape(self, node: str) -> bytes:
            return b"dynamo_read_repairs_total %d" % (3 * self.now_ns() // SECOND)

    world, taken = Scraped(), list[samples.Sample]()

    async def weekend() -> None:
        task = world.spawn(
            samples.collect(world, "n1", taken.append, 60 * HOUR * SECOND, is_dense=is_dense), name="metrics"
        )
        await world.sleep(60 * HOUR * SECOND - 1)
        task.cancel()

    world.run(weekend())
    assert count <= len(taken) <= count + 1
    [chart] = metrics.charts(taken)
    assert chart.values[1:] == pytest.approx([3] * (len(taken) - 1), rel=0.01)


@pytest.mark.browser
def test_the_page_draws_each_node_and_a_click_leads_to_the_operations_around_the_anomaly(
    page, html: str, tmp_path: Path
):
    (tmp_path / "report.html").write_text(html)
    seen = opened(page, tmp_path / "report.html")
    page.wait_for_selector("html[data-drawn]", state="attached")
    labels = page.eval_on_selector_all(".panel canvas", "all => all.map(each => each.ariaLabel)")
    assert "Overview: 4864 ok, 136 fail, 0 info in 3 h" in labels
    assert "Open files by node: from 40 to 1040" in labels
    assert [label.partition(" by node")[0] for label in labels[-5:]] == [
        "Median latency",
        "99th percentile",
        "Memory",
        "Disk space",
        "Open files",
    ]
    page.locator(".panel.nodes canvas").last.hover()
    assert "n1: 40\nn2: " in page.text_content(".tooltip")
    page.locator(".panel.witness canvas").click(position={"x": 300, "y": 10})
    assert page.inner_text(".range").startswith("7198.000 to 7201.998 s")
    assert "k0-w3600" in page.inner_text("aside.details")
    assert page.evaluate("document.querySelectorAll('*').length") < 6_000
    assert not seen.errors
