"""Measures how long a campaign with many jobs takes to resume, and to write its page.

    python tests/benchmarks/bench_campaign.py [JOBS]

The log gets JOBS outcomes, by default 100,000. They are copies of those of a short campaign, with other seeds. Both times are
compared with those for 1,000 outcomes.
"""

import shutil
import subprocess
import sys
import time
from contextlib import chdir
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, render
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.records import Outcome
from sunder.harness.campaign.triage import triage

FEW_JOBS, RED_EVERY = 1_000, 30

FILE, FOLDER = Path("many.yaml"), Path("runs/many")
CAMPAIGN = """
seeds: 1..%d
shrink: false
workers: 1
defaults: {time: 2s, nemesis_interval: 0.5s, nodes: 3, keys: 2, workload: register, nemesis: [partition, kill]}
settings: [{}, {options: {r: 1, w: 1}, checkers: [linearizability]}]
"""
"""The jobs of the second configuration fail."""

COMMAND = [sys.executable, "-m", "sunder", "campaign", str(FILE)]


def fill_log(jobs: int) -> None:
    """Appends copies of the outcomes in the log. Their seeds are none of the campaign's own."""
    with open_log(FOLDER) as log:
        real = log.select(Outcome)
        green, red = ([job for job in real if job.verdict is each] for each in (Valid.VALID, Valid.INVALID))
        assert green and red, real
        for number, passed, failed in zip(range(jobs), cycle(green), cycle(red)):
            job = passed if number % RED_EVERY else failed
            log.append(replace(job, settings=replace(job.settings, seed=1_000 + number)))


def time_resuming() -> float:
    """Returns the seconds until a resumed campaign has made the folder of its first job."""
    before, began = {*FOLDER.glob("*/*")}, time.monotonic()
    with subprocess.Popen([*COMMAND, "--resume"], stdout=subprocess.DEVNULL) as campaign:
        while {*FOLDER.glob("*/*")} <= before:
            assert campaign.poll() is None, campaign.returncode
            time.sleep(0.05)
        campaign.kill()
        return time.monotonic() - began


def time_page() -> float:
    """Returns the seconds that a running campaign needs to sort its jobs into entries, and to write its page."""
    plan = config.read(FILE)
    with open_log(FOLDER) as log:
        began = time.monotonic()
        render.write_progress(plan, triage(plan.folder, log.records, plan.notes), "")
        return time.monotonic() - began


def measure(jobs: int) -> tuple[float, float]:
    shutil.rmtree(FOLDER)
    shutil.copytree("short", FOLDER, symlinks=True)
    fill_log(jobs)
    return time_resuming(), time_page()


def main(jobs: int) -> None:
    FILE.write_text(CAMPAIGN % 5)
    subprocess.run(COMMAND, stdout=subprocess.DEVNULL, check=False)
    shutil.copytree(FOLDER, "short", symlinks=True)
    FILE.write_text(CAMPAIGN % 50)  # so that jobs are left
    for name, few, many in zip(("resuming", "the page"), measure(FEW_JOBS), measure(jobs), strict=True):
        print(f"{name}: {many:.2f} s with {jobs:,} jobs, {many / few:.1f} times as long as with {FEW_JOBS:,}")


if __name__ == "__main__":
    with TemporaryDirectory(prefix="bench-campaign-") as place, chdir(place):
        main(int(sys.argv[1]) if sys.argv[1:] else 100_000)
