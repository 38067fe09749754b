"""Prints how long it takes to read the log of a year of campaigns, to triage it, and to write the page.

    python tests/benchmarks/bench_campaign_page.py FOLDER

The outcomes are copies of those of two short real campaigns, of which one has a planted bug. They are spread over the year in
one log, and all in the last campaign in another. FOLDER keeps the logs. Exits with 1 if either takes too long.
"""

import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path
from random import Random

from msgspec.structs import replace

from sunder.harness.campaign import log
from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.campaign.render import page
from sunder.harness.campaign.triage import triage

NIGHTS, OUTCOMES, RED_SHARE, SECONDS_MAX = 365, 100_000, 0.02, 10

CAMPAIGN = """
systems: [dynamo]
workloads: [register]
nemeses: [[partition, kill, clock]]
defaults: {time: 10s, nemesis_interval: 3s, rate: 20}
seeds: 6
"""


def run_campaign(folder: Path, name: str, *options: str) -> tuple[Started, list[Outcome]]:
    if not (folder / name).exists():
        (folder / "night.yaml").write_text(CAMPAIGN)
        words = ["campaign", "night.yaml", "--no-shrink", "--workers=1", f"--runs={name}", *options]
        subprocess.run([sys.executable, "-m", "sunder", *words], cwd=folder, check=False)
    with log.open_log(next((folder / name).rglob(log.FILE)).parent) as saved:
        return saved.select(Started)[-1], saved.select(Outcome)


def write_log(folder: Path, sizes: list[int]) -> None:
    """Writes a log with a campaign of each size."""
    started, green = run_campaign(folder.parent, "green")
    _, red = run_campaign(folder.parent, "red", "--plant=lww-wall-clock")
    random = Random(1)
    folder.mkdir()
    with log.open_log(folder) as saved:
        for night, size in enumerate(sizes):
            at, revision = started.at + timedelta(days=night), random.randbytes(6).hex()
            saved.records.clear()  # so that each report is made from its own campaign alone
            saved.append(replace(started, at=at, revision=revision, planned=size), begins_campaign=True)
            for seed in range(size):
                job = random.choice(red if random.random() < RED_SHARE else green)
                settings = replace(green[0].settings, seed=seed)
                saved.append(replace(job, settings=settings, run=job.run and f"{job.run}-{night}-{seed}"))
            saved.append(triage(folder, saved.records, {}, at).report)


def measure(folder: Path) -> float:
    began = time.perf_counter()
    with log.open_log(folder) as saved:
        read = time.perf_counter()
        summary = triage(folder, saved.records, {}, saved.select(Started)[-1].at)
    sorted_at = time.perf_counter()
    size = (folder / "index.html").write_text(page.render(summary))
    ended = time.perf_counter()
    parts = f"read {read - began:.1f} s, triage {sorted_at - read:.1f} s, page {ended - sorted_at:.1f} s"
    print(f"{folder.name}: {ended - began:.1f} s ({parts}); the page has {size / 1e6:.1f} MB")
    return ended - began


def main(folder: Path) -> int:
    folder.mkdir(parents=True, exist_ok=True)
    shapes = {"spread": [OUTCOMES // NIGHTS + 1] * NIGHTS, "last": [*[3] * (NIGHTS - 1), OUTCOMES]}
    for name, sizes in shapes.items():
        if not (folder / name).exists():
            write_log(folder / name, sizes)
    return int(max(measure(folder / name) for name in shapes) > SECONDS_MAX)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
