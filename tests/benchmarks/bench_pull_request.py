"""Measures the check of pull requests in examples/go-store: its answers, and the CPU that it takes.

    python tests/benchmarks/bench_pull_request.py [SCENE...]

By default, it plays `stale-read` and `no-fsync` five times, until `junit.xml` has the failure. Four of five must be red within
two minutes of CPU. `harmless` must end green, and `proof` must end red and name the commit of the missing fsync. Otherwise, the
exit code is 1. It needs Go, lockstep and psutil.
"""

import os
import subprocess
import sys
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
    if scene == "proof":
        guilty, began = project.change(*NO_FSYNC), measure_cpu()
        answer = project.campaign("--since", "main", "--workers", "1")
        print(f"proof: exit code and commits {answer} after {measure_cpu() - began:.0f} s of CPU", flush=True)
        return answer == (1, [guilty])
    if scene == "harmless":
        project.change_harmlessly(1)
    else:
        project.change(*BUGS[scene])
    began, junit, is_red = measure_cpu(), project.results / "junit.xml", False
    command = [sys.executable, "-m", "sunder", "campaign", "--since", "main", "--workers", "1"]
    with subprocess.Popen(command, cwd=folder) as check:
        while not is_red and check.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                check.wait(timeout=0.5)
            is_red = junit.exists() and "<failure" in junit.read_text()
        seconds = measure_cpu() - began
        check.terminate()
    print(
        f"{scene}: {'red' if is_red else f'exit code {check.returncode}'} after {seconds:.0f} s of CPU",
        flush=True,
    )
    return is_red and seconds <= CPU_SECONDS_MAX if scene in BUGS else not (is_red or check.returncode)


if __name__ == "__main__":
    with TemporaryDirectory() as place:
        scenes = sys.argv[1:] or [*BUGS] * 5 + ["harmless", "proof"]
        wrong = [scene for n, scene in enumerate(scenes) if not play(scene, Path(place, str(n)))]
    sys.exit(any(each not in BUGS or wrong.count(each) > scenes.count(each) / 5 for each in wrong))
