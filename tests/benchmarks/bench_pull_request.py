"""Measures the check of pull requests in examples/go-store: its answers, and the CPU that it takes.

    python tests/benchmarks/bench_pull_request.py [SCENE...]

By default, it plays `stale-read` and `no-fsync` once, and `harmless` ten times. It needs Go, lockstep and psutil. The exit code
is 1 if an answer is wrong, or if `junit.xml` does not have it within two minutes of CPU. The proof may take longer.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
from bench_guilty_commit import NO_FSYNC, Project

CPU_SECONDS_MAX = 120

BUGS = {
    "no-fsync": NO_FSYNC,
    "stale-read": ("Read from the own disk", "server/main.go", "nodes.get)", 'Nodes{"127.0.0.1:8000"}.get)'),
}


def measure_cpu() -> float:
    """Returns the seconds of CPU that all processes below this one have used, including those that still run."""
    seconds = sum(os.times()[2:4])
    for each in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            seconds += sum(each.cpu_times()[:4])
    return seconds


def play(scene: str, folder: Path) -> bool:
    project = Project(folder)
    project.git("checkout", "--quiet", "-b", "feature")
    if scene == "harmless":
        project.change_harmlessly(1)
    wanted = (0, []) if scene == "harmless" else (1, [project.change(*BUGS[scene])])
    began, junit = measure_cpu(), project.results / "junit.xml"
    with ThreadPoolExecutor() as threads:
        check = threads.submit(project.campaign, "--since", "main", "--workers", "1")
        while not (junit.exists() or check.done()):
            wait([check], timeout=0.2)
        seconds, is_red = measure_cpu() - began, junit.exists() and "<failure" in junit.read_text()
    is_right = check.result() == wanted and is_red == (scene in BUGS)
    print(
        f"{scene}: {'right' if is_right else 'WRONG'} after {seconds:.0f} s of CPU; "
        f"ended after {measure_cpu() - began:.0f} s, at a load of {os.getloadavg()[0]:.1f}",
        flush=True,
    )
    return is_right and seconds <= CPU_SECONDS_MAX


if __name__ == "__main__":
    with TemporaryDirectory() as place:
        scenes = sys.argv[1:] or [*BUGS, *["harmless"] * 10]
        sys.exit(sum(not play(scene, Path(place, str(n))) for n, scene in enumerate(scenes)) > 0)
