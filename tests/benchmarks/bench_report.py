"""Measures how long reports of runs of different lengths take to write, and to open in chromium.

    python tests/benchmarks/bench_report.py [FOLDER]

The runs are made up. The soak tests have 10,000 operations a second around an anomaly, and a fault every 7 seconds. The
last run is about the largest whose report shows every operation. With a folder, the reports stay there.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from time import perf_counter, process_time

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parents[1] / "harness/results/report"))

import long_runs
import sample_runs
from browser import NAMES
from playwright.sync_api import Browser, sync_playwright

from sunder.harness.results.report.selection import OPERATIONS_MAX


def list_runs() -> Iterator[tuple[str, Callable[[], str]]]:
    for name, seconds in (("5 minutes", 300), ("60 hours", 60 * 3_600)):
        yield name, long_runs.soak(seconds, rate=10_000, counted=500_000).render
    history = sample_runs.history(seconds=30, rate=OPERATIONS_MAX // 21, clients=50, probes=False)
    yield (
        f"{len(history.client)} operations",
        long_runs.Soak(history, sample_runs.lost_write(history), {}).render,
    )


def measure_opening(browser: Browser, file: Path) -> tuple[float, float]:
    """Returns the seconds until the charts are drawn, and the CPU time of the page's process."""
    page = browser.new_page()
    session = page.context.new_cdp_session(page)
    session.send("Performance.enable")
    began = perf_counter()
    page.goto(file.as_uri())
    page.wait_for_selector("html[data-drawn]", state="attached")
    seconds = perf_counter() - began
    measured = {each["name"]: each["value"] for each in session.send("Performance.getMetrics")["metrics"]}
    page.close()
    return seconds, measured["ProcessTime"]


def main(folder: Path) -> None:
    with sync_playwright() as playwright:
        program = next(filter(None, map(shutil.which, NAMES)))
        browser = playwright.chromium.launch(
            executable_path=program, args=["--no-sandbox"] if os.geteuid() == 0 else []
        )
        shortest = 0.0
        for name, render in list_runs():
            began, file = process_time(), folder / f"{name.replace(' ', '-')}.html"
            megabytes = file.write_text(render()) / 1e6
            written = process_time() - began
            opened, busy = min(measure_opening(browser, file) for _ in range(3))
            shortest = shortest or opened
            print(
                f"{name:18} {megabytes:4.1f} MB, written in {written:4.1f} s of CPU, "
                f"opens in {opened:.2f} s ({opened / shortest:.2f} times the first) with {busy:.2f} s of CPU"
            )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(sys.argv[1] if sys.argv[1:] else temporary).resolve())
