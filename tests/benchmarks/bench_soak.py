"""Runs one Redis at the highest rate under faults, for a short and a long time, and compares sunder's memory.

    python tests/benchmarks/bench_soak.py [SHORT_MINUTES] [LONG_MINUTES]

Needs Docker and Linux. The defaults are 5 and 30 minutes. Each run has two planted losses, and sunder must find both:
one write in the first minute, and at the end 1 % of the keys that retired in the first third of the run.
Memory is the highest sum of the proportional set sizes of sunder and all its processes, including the report.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

import redis

import sunder
from sunder.harness.judging import run_files
from sunder.history.stream import JournalStream
from sunder.workloads.keys import generation_of

MEMORY_MB_MAX, GROWTH_MAX, VERDICT_SECONDS_MAX = 500, 1.2, 10

FAULT_SECONDS = 20
"""The time between two faults. Each is short, because the only node serves nobody meanwhile."""


CLIENTS = 10
"""The clients of the load have the numbers below this one. sunder's own readers have others."""


def plant_losses(db: redis.Redis, key: str) -> None:
    """Destroys data just before an auditor reads it. Auditors run in several processes, so files say what is done."""
    place, generation = Path(os.environ["SOAK_PLACE"]), generation_of(key) or 0
    if 5 <= generation < 100 and not (place / "write.json").exists() and db.exists(key):
        destroy(db, place / "write.json", [key])
    is_over = time.time() - (place / "began").stat().st_mtime > float(os.environ["SOAK_SECONDS"])
    if is_over and not (place / "old keys.json").exists():
        generations = {name.decode(): generation_of(name.decode()) or 0 for name in db.scan_iter(count=1000)}
        newest = max(generations.values())
        early = sorted(name for name, number in generations.items() if 0 < number < newest / 3)
        destroy(db, place / "old keys.json", random.sample(early, max(1, len(early) // 100)))


def destroy(db: redis.Redis, note: Path, keys: list[str]) -> None:
    with suppress(FileExistsError), note.open("x") as file:  # another process may have come first
        json.dump(keys, file)
        db.delete(*keys)


class Client(sunder.Client):
    def open(self, node):
        self.db = redis.Redis(node.address, node.port, retry=None)

    def read(self, key):
        if self.number >= CLIENTS and generation_of(key) is not None:
            plant_losses(self.db, key)
        return self.db.get(key)

    def write(self, key, value):
        self.db.set(key, value)


class OneRedis(sunder.Database):
    packages = ("redis-server",)
    port = 6379

    def command(self, node, nodes):
        log = "--appendonly yes --appendfsync no --auto-aof-rewrite-min-size 8mb"  # it survives a kill
        return f"exec redis-server --protected-mode no --save '' --dir {self.data} {log}"

    def set_up(self, cluster):
        Path(os.environ["SOAK_PLACE"], "began").touch()


class Measured(NamedTuple):
    memory_mb: float
    verdict_seconds: float
    has_found_both: bool


def measure_memory_mb(pid: int) -> float:
    total = 0.0
    with suppress(OSError, StopIteration):
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        total += int(next(line for line in lines if line.startswith("Pss:")).split()[1]) * 1024 / 1e6
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(measure_memory_mb(int(child)) for child in children.read_text().split())
    return total


def measure(minutes: float, place: Path) -> Measured:
    seconds = round(minutes * 60)
    kinds = zip(range(FAULT_SECONDS, seconds - 5, FAULT_SECONDS), cycle(["kill", "pause"]), strict=False)
    faults = "".join(f"- {{at: {at}s, for: 1s, fault: {kind}, nodes: n1}}\n" for at, kind in kinds)
    (place / "faults.yaml").write_text(faults)
    words = (
        f"run --nodes 1 --concurrency {CLIENTS} --rate max --time {seconds}s --faults faults.yaml --client"
    )
    command = [sys.executable, "-m", "sunder", *words.split(), str(Path(__file__).resolve())]
    peak_mb = 0.0
    with subprocess.Popen(
        command, cwd=place, env=os.environ | {"SOAK_SECONDS": str(seconds), "SOAK_PLACE": str(place)}
    ) as run:
        while run.poll() is None:
            peak_mb = max(peak_mb, measure_memory_mb(run.pid))
            time.sleep(0.5)
    folder = place / "runs" / run_files.LATEST
    stream, last_read_ns = JournalStream(folder / run_files.HISTORY), 0
    while events := stream.read():
        last_read_ns = next((each.time for each in reversed(events) if each.f == "get"), last_read_ns)
    stream.close()
    began_ns = json.loads((folder / run_files.ENVIRONMENT).read_text())["began_ns"]
    verdict_seconds = ((folder / run_files.RESULTS).stat().st_mtime_ns - began_ns - last_read_ns) / 1e9
    checks = {
        each["checker"]: each for each in json.loads((folder / run_files.RESULTS).read_text())["results"]
    }
    named = {each["key"] for each in checks["linearizability"]["anomalies"]}
    planted: dict[str, list[str]] = {each.stem: json.loads(each.read_text()) for each in place.glob("*.json")}
    found = {what: len(named.intersection(keys)) for what, keys in planted.items()}
    sent, size = checks["availability"]["evidence"]["sent"], (folder / run_files.HISTORY).stat().st_size
    print(
        f"\n{minutes:g} minutes: {sent:,} operations, {sent / seconds:,.0f} a second, {size / sent:.0f} bytes each"
    )
    print(f"  {peak_mb:.0f} MB of memory; the verdict came {verdict_seconds:.1f} s after the last read")
    for what, keys in planted.items():
        print(f"  lost {what}: {len(keys)} planted, {found[what]} named in the verdict")
    alarms = named.difference(*planted.values())
    print(
        f"  {checks['linearizability']['evidence'].get('invalid_windows', 1)} invalid windows; false alarms: {len(alarms)}"
    )
    return Measured(peak_mb, verdict_seconds, len(found) == 2 and all(found.values()) and not alarms)


def main(short_minutes: float = 5, long_minutes: float = 30) -> int:
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        short, long = measure(short_minutes, Path(first)), measure(long_minutes, Path(second))
    print(f"\nthe long run needs {long.memory_mb / short.memory_mb:.2f} times the memory of the short one")
    is_small = long.memory_mb <= min(MEMORY_MB_MAX, GROWTH_MAX * short.memory_mb)
    return 0 if is_small and long.verdict_seconds <= VERDICT_SECONDS_MAX and long.has_found_both else 1


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
