"""Runs the campaigns of both sides at the same time, each until it has used its CPU time."""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from threading import Event

import msgspec

from sunder.harness.common.own_processes import count_cores
from yields.checkouts import Side
from yields.cpu import Counted, start_counted

SUNDER = (sys.executable, "-P", "-m", "sunder")
RESULT, LEDGERS = "result.json", "ledgers"
POLL_SECONDS = 0.25

CLOSE_SECONDS_MAX = 180
"""How long a stopped campaign may take to judge its last job."""


@dataclass(frozen=True, kw_only=True)
class Subject:
    """A database to search."""

    name: str
    prepare: Callable[[Path], list[str]]
    """Builds it in an empty folder. Returns the arguments of `sunder run` that name it."""
    digest: str = ""
    """Changes with its files, unless the digest of a side covers them."""
    cpu_seconds: float
    campaigns: int = 1
    world: str = "lockstep"
    """The world of all jobs. If it is empty, the campaign chooses."""
    needs: str = ""
    """A file of sunder. A side that lacks it leaves the subject out."""
    file: Path | None = None
    """A campaign file that is aimed at its bug."""
    variables: Mapping[str, str] = field(default_factory=dict)
    ends_when_found: bool = False
    counts_last_job: bool = True
    """Whether the job that the limit interrupts may still be a find."""
    is_secret: bool = False
    """The output says nothing about its jobs and failures."""
    classic_workloads: Sequence[str] = ()
    """The workloads of the arm `classic`, which leaves out subjects without any."""
    signs: str = ""
    """A pattern for the log of a node. It tells this bug from the others that a release has."""

    def shows_in(self, run: Path) -> bool:
        logs = (each.read_text(errors="replace") for each in run.glob("nodes/*.log"))
        return not self.signs or any(re.search(self.signs, log) for log in logs)


class Job(msgspec.Struct, frozen=True):
    """The few fields of a campaign's records that the benchmark needs. It must read the logs of other revisions too."""

    verdict: str | None = None
    message: str = ""
    run: str = ""
    coverage: dict[str, dict[str, int]] = {}


class Campaign(msgspec.Struct, frozen=True, kw_only=True):
    """A campaign that has ended."""

    subject: str
    number: int
    inputs: str = ""
    """Identifies the code and the limit that it ran with."""
    cpu_seconds: float
    """Ends at the find, if there is one."""
    wall_seconds: float = 0
    jobs: list[Job] = []
    found: str | None = None
    """The message of the first red job with the signs of the bug."""
    ledgers: dict[str, float] = {}
    """The campaign's CPU seconds when each ledger began."""

    def count(self, kind: str) -> int:
        """Returns how often the jobs have reached goals of a kind, such as `fault`."""
        return sum(sum(job.coverage.get(kind, {}).values()) for job in self.jobs)


Results = Mapping[Side, Sequence[Campaign]]


def locate(side: Side, subject: str, number: int) -> Path:
    return side.folder / f"{subject}-{number}"


def read_result(folder: Path) -> Campaign | None:
    """Returns the campaign that has ended in this folder, if any."""
    with suppress(FileNotFoundError):
        return msgspec.json.decode((folder / RESULT).read_bytes(), type=Campaign)
    return None


def run_all(sides: Sequence[Side], subjects: Sequence[Subject]) -> Iterator[tuple[Side, Campaign]]:
    """Runs one campaign on each core. The sides take turns, because the speed of a machine changes from minute to minute."""
    tasks = [
        (side, subject, number)
        for number in range(1, max(each.campaigns for each in subjects) + 1)
        for place, subject in enumerate(subjects)
        for side in (sides if (number + place) % 2 else reversed(sides))
        if number <= subject.campaigns and (side.code / subject.needs).exists()
    ]
    free, stopping = [*os.sched_getaffinity(0)], Event()
    # A campaign inherits the core of the thread that starts it.
    with ThreadPoolExecutor(
        count_cores(), initializer=lambda: os.sched_setaffinity(0, {free.pop()})
    ) as cores:
        try:
            yield from cores.map(lambda task: (task[0], _run_once(*task, stopping)), tasks)
        finally:
            stopping.set()


def _run_once(side: Side, subject: Subject, number: int, stopping: Event) -> Campaign:
    """Runs a campaign, unless it has ended before with the same inputs."""
    folder = locate(side, subject.name, number)
    inputs = f"{side.digest}{subject.digest} {subject.cpu_seconds:g}"
    if (earlier := read_result(folder)) and earlier.inputs == inputs:
        return earlier
    shutil.rmtree(folder, ignore_errors=True)  # a campaign learns from the earlier ones
    (folder / LEDGERS).mkdir(parents=True)
    words = subject.prepare(folder)
    usual = [*words, f"--world={subject.world}"] if subject.world else words
    plan = [str(subject.file), *(each for each in words if "--system" not in each)] if subject.file else usual
    budget = f"--budget={subject.cpu_seconds:g}s"
    # Both sides get the same seeds. Each folder has other ones.
    first_seed = Random(f"{side.folder.parent} {folder.name}").randrange(10**12)
    environment = side.make_environment(FIRST_SEED=str(first_seed), **subject.variables)
    with (folder / "log").open("w") as log:
        options = {"cwd": folder, "env": environment, "stdout": log, "stderr": log}
        # The first run of new code fills the caches of lockstep. That is no cost of the search.
        if subject.world:
            subprocess.run([*SUNDER, "run", *usual, "--time=1s", "--runs=warm-up"], check=False, **options)
        for each in (folder / LEDGERS).iterdir():
            each.unlink()
        with start_counted(
            [*SUNDER, "campaign", *plan, budget, "--workers=1", "--no-shrink"], **options
        ) as counted:
            campaign = msgspec.structs.replace(
                _watch(counted, subject, number, folder, stopping), inputs=inputs
            )
    if campaign.cpu_seconds < subject.cpu_seconds and not (
        campaign.found or (subject.file and campaign.jobs)
    ):
        sys.exit(f"A campaign of {side.name} has ended early, so it measures nothing. See {folder / 'log'}.")
    (folder / RESULT).write_bytes(msgspec.json.encode(campaign))
    return campaign


def _watch(counted: Counted, subject: Subject, number: int, folder: Path, stopping: Event) -> Campaign:
    """Stops the campaign at its limit, or when it has found the bug. Its last job is then judged as far as it got."""
    ledgers, examined, process = dict[str, float](), set[str](), counted.process

    def find_bug() -> str | None:
        for job in read_jobs(folder) if subject.ends_when_found else ():
            if job.verdict == "invalid" and job.run not in examined:
                examined.add(job.run)
                if subject.shows_in(Path(job.run)):
                    return job.message
        return None

    found, seconds, began = None, 0.0, time.monotonic()
    while found is None and seconds < subject.cpu_seconds and process.poll() is None:
        if stopping.wait(POLL_SECONDS):
            raise KeyboardInterrupt
        found, seconds = find_bug(), counted.read_seconds()
        ledgers = dict.fromkeys(os.listdir(folder / LEDGERS), seconds) | ledgers
    wall_seconds = time.monotonic() - began
    process.terminate()
    process.wait(CLOSE_SECONDS_MAX)
    if stopping.wait(POLL_SECONDS):  # Ctrl-C has ended the campaign early
        raise KeyboardInterrupt
    if found is None and subject.counts_last_job:
        found, seconds = find_bug(), counted.read_seconds()
    jobs = read_jobs(folder)
    return Campaign(
        subject=subject.name,
        number=number,
        cpu_seconds=seconds,
        wall_seconds=wall_seconds,
        jobs=jobs,
        found=found,
        ledgers=ledgers,
    )


def read_jobs(folder: Path) -> list[Job]:
    """Returns the judged jobs of a campaign, which may not have begun yet. Each `run` is an absolute path, or empty."""
    for file in folder.glob("runs/*/log.sqlite"):
        with closing(sqlite3.connect(file)) as log:
            if not log.execute("SELECT 1 FROM sqlite_master WHERE name = 'record'").fetchall():
                break
            rows = log.execute("SELECT content FROM record ORDER BY rowid").fetchall()
        contents = (msgspec.msgpack.decode(zlib.decompress(row)) for (row,) in rows)
        records = (each for content in contents for each in content.get("packed") or [content])
        jobs = (
            msgspec.convert(each, Job)
            for each in records
            if each.get("type") == "Outcome" and each["verdict"]
        )
        return [msgspec.structs.replace(job, run=job.run and str(file.parent / job.run)) for job in jobs]
    return []
