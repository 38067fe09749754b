"""The arm `classic`: tests in containers with one round of random faults each, as in Jepsen, instead of a campaign.

The CPU time of containers is not counted, so a try gets as many seconds of wall time as a campaign gets of CPU time. A
campaign has one core, so on a quiet machine that is its wall time too.
"""

import shutil
import subprocess
import sys
import time
from itertools import cycle
from pathlib import Path
from random import Random

import msgspec

from yields.campaigns import CLOSE_SECONDS_MAX, RESULT, SUNDER, Campaign, Job, Subject, locate, read_result
from yields.checkouts import Side

ARM = "classic"
OPTIONS = "--world=docker", "--set=rounds=1", "--no-dense", "--nemesis=all", "--time=20s"
VERDICTS = {0: "valid", 1: "invalid", 2: "unknown"}
"""By the exit code of `sunder run`."""


def run_tests(side: Side, subject: Subject, number: int) -> Campaign:
    """Repeats tests until one is red, or the time is over. Returns the earlier result if the inputs are the same."""
    folder = locate(side, subject.name, number)
    inputs = f"{side.digest}{subject.digest} {subject.cpu_seconds:g}"
    if (earlier := read_result(folder)) and earlier.inputs == inputs:
        return earlier
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    words, random = subject.prepare(folder), Random(f"{side.folder.parent} {folder.name}")
    jobs, found, began = list[Job](), None, time.monotonic()
    ended = began + subject.cpu_seconds
    for workload in cycle(random.sample(subject.classic_workloads, len(subject.classic_workloads))):
        arguments = [*words, *OPTIONS, f"--workload={workload}", f"--seed={random.randrange(10**9)}"]
        if not (verdict := _run_test(side, folder, arguments, ended - time.monotonic())):
            break
        jobs.append(Job(verdict))
        if verdict == "invalid":
            found, ended = f"a red test of the workload {workload}", time.monotonic()
            break
    result = Campaign(
        subject=subject.name,
        number=number,
        inputs=inputs,
        cpu_seconds=0,
        wall_seconds=ended - began,
        jobs=jobs,
        found=found,
    )
    (folder / RESULT).write_bytes(msgspec.json.encode(result))
    return result


def _run_test(side: Side, folder: Path, arguments: list[str], seconds: float) -> str | None:
    """Returns the verdict, or None if the test has not ended in time."""
    with (
        (folder / "log").open("a") as log,
        subprocess.Popen(
            [*SUNDER, "run", *arguments], cwd=folder, env=side.make_environment(), stdout=log, stderr=log
        ) as process,
    ):
        try:
            code = process.wait(seconds)
        except subprocess.TimeoutExpired:
            return None
        finally:
            process.terminate()  # sunder then removes its containers
            process.wait(CLOSE_SECONDS_MAX)
    return VERDICTS.get(code) or sys.exit(
        f"A classic test has failed, so it measures nothing. See {log.name}."
    )
