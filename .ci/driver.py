"""Runs the parts of `.ci/run`, `.ci/night` or `.ci/measure`, and keeps their logs and a summary in build/ci.

The exit code is 1 if a test fails, hangs or is skipped. No failed test runs again.

Tests in containers mostly wait. So they run in one lane, and all other parts use the spare CPU in two more.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from threading import Event
from typing import NamedTuple
from xml.etree import ElementTree

from parts import ROOT, TIERS, Part

CLEAN_UP_SECONDS = 30
"""How long an interrupted command may take to remove its containers."""

GIVE_WAY = """
renice -n 8 $$ >/dev/null
group=/sys/fs/cgroup/cpu/sunder-ci
[ -w $(dirname $group)/cpu.shares ] && mkdir -p $group && echo 512 >$group/cpu.shares && echo $$ >$group/tasks ||
  echo 8 2>/dev/null >/proc/self/autogroup
"""
"""Lowers the priority of a shell and its children, because real nodes must answer in time.

Linux gives each new session as much CPU as all containers together, and lockstep starts many sessions. A control group
of version 1 holds them all. Without one, only the shell's own session gives way.
"""

PROGRESS = re.compile(r"(?m)^(tests/\S+::.*|.* PASSED .*)\n")
"""Matches the lines of a log that only say which test runs."""

SLOWEST = 15

SUNDER = "sunder"
"""What every part needs: sunder itself, with the packages of its tests."""

interrupted = Event()


class Check(NamedTuple):
    """A test or a command that has ended. It has passed if it has no problem."""

    name: str
    seconds: float
    problem: str = ""


class Result(NamedTuple):
    part: str
    seconds: float
    checks: Sequence[Check]

    @property
    def failures(self) -> list[Check]:
        return [each for each in self.checks if each.problem]


def main(tier: str, *arguments: str) -> int:
    parts = choose_parts(tier, arguments)
    # SIGINT too, because shells start background commands with it ignored. The tests would inherit this.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: interrupted.set())
    (folder := ROOT / f"build/ci/{tier}-{datetime.now(UTC):%Y%m%dT%H%M%S}-{os.getpid()}").mkdir(parents=True)
    os.environ["CI_FOLDER"] = str(folder)
    commit, began = subprocess.getoutput("git describe --always --dirty '--exclude=*'"), time.monotonic()
    results = run_parts(parts, folder, in_lanes=tier != "measure")
    has_failed = any(each.failures for each in results)
    outcome = f"has {'failed' if has_failed else 'passed'} on {commit}, in {clock(time.monotonic() - began)}"
    summary = "\n".join([f"# .ci/{tier} {outcome}\n", *summarize(results)])
    (folder / "summary.md").write_text(f"{summary}\n", "utf-8")
    print(f"\n{summary}")
    return int(has_failed)


def choose_parts(tier: str, arguments: Sequence[str]) -> list[Part]:
    parser = argparse.ArgumentParser(
        prog=f".ci/{tier}",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {part.name:<18}{part.description}" for part in TIERS[tier]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="PART", help="run only these parts")
    names, known = parser.parse_args(arguments).names, [part.name for part in TIERS[tier]]
    if unknown := [name for name in names if name not in known]:
        parser.error(f"there is no part {unknown[0]!r}. Choose from: {', '.join(known)}.")
    return [part for part in TIERS[tier] if part.name in (names or known)]


def run_parts(parts: Sequence[Part], folder: Path, *, in_lanes: bool) -> list[Result]:
    """Installs everything first, because a run in lockstep repeats only while the machine stays the same."""
    needs = install(parts, folder)
    checks = [check for each in needs.values() for check in each.checks]
    installed = Result("install", sum(each.seconds for each in needs.values()), checks)

    def run(part: Part, prefix: str = "") -> Result:
        if missing := [need for need in (*part.needs.split(), SUNDER) if needs[need].failures]:
            problem = f"it was not begun, because the installation of {missing[0]} has failed"
            return Result(part.name, 0, [Check(part.name, 0, problem)])
        return run_part(part, folder, prefix)

    if not in_lanes:
        return [installed, *map(run, parts)]
    with ExitStack() as stack:
        lanes = {lane: stack.enter_context(ThreadPoolExecutor(1)) for lane in {part.lane for part in parts}}
        started = [
            lanes[part.lane].submit(run, part, "" if part.has_real_nodes else GIVE_WAY) for part in parts
        ]
        return [installed, *(each.result() for each in started)]


def install(parts: Sequence[Part], folder: Path) -> dict[str, Result]:
    """Installs each need with a command, a log and a time limit of its own, so that a failure stops no other."""
    needs = sorted({need for part in parts for need in part.needs.split()})
    # sunder comes last, because the first need has usually installed it meanwhile.
    commands = {need: f".ci/install {need}" for need in needs} | {SUNDER: ".ci/install"}
    return {
        need: run_part(Part(f"install-{need}", command, commands=(command,)), folder)
        for need, command in commands.items()
    }


def run_part(part: Part, folder: Path, prefix: str = "") -> Result:
    """Runs each command, also after one has failed, and then the tests. Prints the log if something has failed."""
    log, report, began = folder / f"{part.name}.log", folder / f"{part.name}.xml", time.monotonic()
    print(f"=== {part.name}: {part.description} ({log.relative_to(ROOT)})", flush=True)

    def run(command: str) -> Check:
        start = time.monotonic()
        problem = run_shell(prefix + command, log, began + 60 * part.minutes_max)
        return Check(command, time.monotonic() - start, problem)

    checks = [run("sunder image")] if part.has_containers else []
    checks += map(run, part.commands)
    if tests := part.tests:
        selected = f'--part {part.name} {tests.path} --junitxml "$CI_FOLDER/{report.name}"'
        problem = run(f"{tests.prefix} pytest -v {tests.options} {selected}").problem
        checks += read_report(report) if report.exists() else []
        checks += [Check(f"pytest --part {part.name}", 0, problem)] if problem else []
    result = Result(part.name, time.monotonic() - began, checks)
    if result.failures:
        print(PROGRESS.sub("", log.read_text("utf-8", "replace")))
    print(
        f"=== {part.name}: {'failed' if result.failures else 'passed'} in {clock(result.seconds)}", flush=True
    )
    return result


def run_shell(command: str, log: Path, deadline: float) -> str:
    """Returns what went wrong, or an empty text. `deadline` is a time of `time.monotonic`."""
    # The output goes to a file, because a server that the command leaves running would keep a pipe open.
    with log.open("ab") as output:
        if interrupted.is_set():
            return "it was not begun"
        words = ["bash", "-c", command]
        process = subprocess.Popen(
            words, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
    while process.poll() is None:
        if interrupted.is_set() or time.monotonic() > deadline:
            end_group(process)
            return "it was interrupted" if interrupted.is_set() else "its time ran out"
        time.sleep(0.1)
    return f"exit code {process.returncode}" if process.returncode else ""


def end_group(process: subprocess.Popen[bytes]) -> None:
    end = time.monotonic() + CLEAN_UP_SECONDS
    with suppress(ProcessLookupError):  # the last process of the group has ended
        os.killpg(process.pid, signal.SIGINT)
        while time.monotonic() < end:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(0.1)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def read_report(file: Path) -> Iterator[Check]:
    """Reads pytest's JUnit XML. A skipped test has shown nothing, so it has a problem."""
    for case in ElementTree.parse(file).iterfind(".//testcase[@name]"):
        name = f"{case.attrib['classname'].replace('.', '/')}.py::{case.attrib['name']}"
        bad = (each for each in case if each.tag in ("failure", "error", "skipped"))
        problem = next((f"{each.tag}: {each.get('message')}" for each in bad), "")
        yield Check(name, float(case.attrib["time"]), problem.partition("\n")[0][:300])


def summarize(results: Sequence[Result]) -> Iterator[str]:
    """Yields lines of Markdown, which also read well in a terminal."""
    row = "| {:<16} | {:>6} | {:>6} | {:>6} |".format
    yield row("part", "time", "passed", "failed")
    yield row("---", "--:", "--:", "--:")
    for each in results:
        yield row(each.part, clock(each.seconds), len(each.checks) - len(each.failures), len(each.failures))
    checks = sorted((check for each in results for check in each.checks), key=lambda check: -check.seconds)
    yield "\n## Slowest\n"
    yield from (f"* {each.seconds:.0f} s: `{each.name}`" for each in checks[:SLOWEST])
    if failures := [check for each in results for check in each.failures]:
        yield "\n## Failed\n"
        yield from (f"* `{each.name}`: {each.problem}" for each in failures)
    yield f"\n{len(checks) - len(failures)} passed, {len(failures)} failed"


def clock(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
