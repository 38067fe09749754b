"""Prints how much CPU a campaign needs to find each known bug, if nobody aims.

    python tests/benchmarks/bench_search.py FOLDER [--aimed] [--campaigns N] [--seconds S] [BUG...]

The bugs are the patches in raft/, and the bugs of real releases in published/. `none` is the Raft store without a bug, which
must never be red. A campaign runs on one core, until its first red job with the bug's signs. That core must be quiet, because all
of its work counts. With `--aimed`, each bug's written schedule runs instead, which proves that the bug can be found.
Those in raft/later, raft/events and raft/health have none.

FOLDER gets the builds and the runs. The releases in FOLDER/releases are reused. It needs lockstep, Go, and Maven for ZooKeeper.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from sunder.harness.campaign.coverage import FAULT
from sunder.harness.campaign.entries import list_jobs
from sunder.harness.campaign.log import FILE, NotWritten, open_log
from sunder.harness.campaign.records import Outcome
from sunder.harness.worlds.containers.image import fetch_jars

RAFT = Path(__file__).absolute().parent / "raft"
PATCHES = {each.stem: each for each in sorted(RAFT.glob("*/*.patch"))}
CONTROL = "none"

ZOOKEEPER_BUGS = {
    "zookeeper-2332": (
        "3.9.2",
        r"Unable to load database on disk\n.*EOFException\n(.*\n){2}.*FileHeader\.deserialize",
    ),
    "zookeeper-4394": ("3.9.2", r"NullPointerException.*\n.*Learner\.syncWithLeader"),
    "zookeeper-4925": ("3.9.3", r"Learner - Got zxid 0x(\w+)\w{8} expected 0x\1\w{8}\b"),
}
"""The release and the signs of each bug, by the number of its issue."""

ZOOKEEPER_NEEDS = (
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "org.slf4j:slf4j-api:1.7.30",
    "org.slf4j:slf4j-simple:1.7.30",
)


class Subject(NamedTuple):
    """A database with a bug."""

    unaimed: list[str]
    """The arguments of `sunder campaign` that name it."""
    aimed: list[str]
    """Likewise, with a campaign file that is aimed at the bug."""
    seconds: int
    signs: str = ""
    """A pattern for the log of a node. It tells this bug from the others that a release has."""

    def shows_in(self, run: Path) -> bool:
        logs = (each.read_text(errors="replace") for each in run.glob("nodes/*.log"))
        return not self.signs or any(re.search(self.signs, log) for log in logs)


def build_raft(bug: str, folder: Path) -> Subject:
    shutil.copytree(RAFT, folder)
    if bug != CONTROL:
        subprocess.run(
            ["patch", "--silent", "--no-backup-if-mismatch", "-p1", "-i", PATCHES[bug]],
            cwd=folder,
            check=True,
        )
    subprocess.run(["make", "--silent"], cwd=folder, check=True)
    plugin = "--plugin=sunder.yaml"
    return Subject([plugin], [str(RAFT / f"bugs/{bug}.yaml"), plugin], 1800 if bug == CONTROL else 180)


def build_zookeeper(bug: str, folder: Path) -> Subject:
    version, signs = ZOOKEEPER_BUGS[bug]
    folder.mkdir(parents=True)
    if not (release := folder.parent / f"releases/zookeeper-{version}").exists():
        fetch_jars([f"org.apache.zookeeper:zookeeper:{version}", *ZOOKEEPER_NEEDS], folder)
        # Without a configuration, Logback would write every debug message.
        shutil.copytree(folder / "jars", release, ignore=shutil.ignore_patterns("logback-*"))
    option, aimed = f"--option=release={release.resolve()}", RAFT.parent / f"published/{bug}.yaml"
    return Subject(["--system=zookeeper", option], [str(aimed), option], 1800, signs)


BUGS = dict.fromkeys(PATCHES, build_raft) | dict.fromkeys(ZOOKEEPER_BUGS, build_zookeeper)


def read_cpu_seconds() -> float:
    """Returns how long this process's core has worked. Unlike `getrusage`, this includes processes that were killed."""
    [core] = os.sched_getaffinity(0)
    [line] = (each for each in Path("/proc/stat").read_text().splitlines() if each.startswith(f"cpu{core} "))
    user, nice, system, _idle, _waiting, *interrupts = map(int, line.split()[1:8])
    return (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK")


def read_jobs(folder: Path) -> list[tuple[Outcome, Path]]:
    """Returns the judged jobs of a campaign, which may not have begun yet, each with its run folder."""
    for file in folder.glob(f"runs/*/{FILE}"):
        with suppress(NotWritten), open_log(file.parent) as log:
            return [(each, file.parent / each.run) for each in list_jobs(log.records) if each.verdict]
    return []


def search(subject: Subject, words: list[str], folder: Path) -> str:
    """Runs a campaign until its first red job with the signs of the bug, and describes the result."""
    began, found, red = read_cpu_seconds(), list[str](), set[tuple[str, Path]]()
    command = [sys.executable, "-m", "sunder", "campaign", *words, "--workers", "1", "--no-shrink"]
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as run,
    ):
        while not found and run.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                run.wait(timeout=1)
            new = {(job.message, place) for job, place in read_jobs(folder) if job.verdict == "invalid"} - red
            found = [message for message, place in new if subject.shows_in(place)]
            red |= new
        seconds = read_cpu_seconds() - began
        run.terminate()
    ended = [job for job, _ in read_jobs(folder)]
    if not (jobs := Counter(str(job.verdict) for job in ended)):
        return f"no job has ended: see {folder / 'log'}"
    faults = sum(sum(job.coverage.get(FAULT, {}).values()) for job in ended)
    work = f"{faults} faults; jobs: {', '.join(f'{count} {each}' for each, count in sorted(jobs.items()))}"
    if others := len(red) - len(found):
        work += f"; {others} red without the bug's signs"
    return (
        f"red after {seconds:.0f} s ({work}): {found[0]}" if found else f"not red in {seconds:.0f} s ({work})"
    )


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("bugs", nargs="*", default=[*BUGS])
    parser.add_argument("--aimed", action="store_true")
    parser.add_argument("--campaigns", type=int, default=1)
    parser.add_argument("--seconds", type=int)
    options = parser.parse_intermixed_args()
    if unknown := {*options.bugs} - {*BUGS, CONTROL}:
        parser.error(f"there is no bug {min(unknown)}: choose among {', '.join(BUGS)}")
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    for number in range(1, options.campaigns + 1):
        for bug in options.bugs:
            folder = options.folder.absolute() / f"{bug}-{'aimed-' if options.aimed else ''}{number}"
            shutil.rmtree(folder, ignore_errors=True)  # a campaign learns from the earlier ones
            subject = BUGS.get(bug, build_raft)(bug, folder)
            if options.aimed and not Path(subject.aimed[0]).exists():
                print(f"{bug}: has no written schedule")
                continue
            plan = subject.aimed if options.aimed else [*subject.unaimed, "--world", "lockstep"]
            budget = f"--budget={options.seconds or subject.seconds}s"
            print(f"{bug}: {search(subject, [*plan, budget], folder)}", flush=True)


if __name__ == "__main__":
    main()
