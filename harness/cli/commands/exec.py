"""`sunder exec`: run any command in lockstep, and repeat its failures."""

import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import click
from msgspec.structs import replace

from sunder.harness.cli.options import count_option, option, with_debugger, with_workers, writing
from sunder.harness.common import exits, masking, own_processes, progress, scratch, screen
from sunder.harness.common.dates import choose_date, read_date
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.common.shell_commands import sh
from sunder.harness.reproduce import debuggers
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.worlds.lockstep import single_command
from sunder.harness.worlds.lockstep.single_command import FILES, NODE, OUTPUT, Attempt, Attempts
from sunder.harness.worlds.lockstep.stalls import is_overloaded
from sunder.lockstep import End, Hang, Inspection

SEED_MAX = 2**63 - 1
TIMEOUT = "10m"
MEMORY_MB = 250
"""What a seed may need, with its supervisor."""
KEPT_MAX = 10
"""So many failing seeds keep their files, and are listed."""


@click.command("exec", context_settings={"allow_interspersed_args": False})
@click.argument("words", nargs=-1, required=True, metavar="-- COMMAND...")
@option("--seed", "the first seed", "NUMBER", type=click.IntRange(0, SEED_MAX), default=1)
@count_option("--seeds", "how many seeds to try", default=1)
@option("--keep-going", "try all seeds, and print how many fail")
@option("--timeout", "a command hangs if it runs longer in simulated time", "DURATION", default=TIMEOUT)
@option(
    "--output out", "keep the files of failing seeds here  [default: a new temporary folder]", "DIRECTORY"
)
@option("--date", "the clock begins at this time in UTC  [default: the coming midnight]", "DATE")
@with_workers
@option("--debug", "open the command in gdb or dlv, before its first instruction")
@option("--stacks", "if it hangs, print the stacks of all threads, also of Java and Python")
@option("--process", "debug the program of this name, when the command starts it", "NAME")
@with_debugger
def exec_(
    words: tuple[str, ...],
    seed: int,
    seeds: int,
    keep_going: bool,
    timeout: str,
    out: Path | None,
    date: str | None,
    workers: int | None,
    debug: bool,
    stacks: bool,
    process: str | None,
    script: Path | None,
    listen: int | None,
    debugger: str | None,
) -> int:
    """Run any command in lockstep, so that a flaky test repeats.

    The command has your user, variables, files and standard input, but its changes to files vanish. sunder stops at the
    first seed that fails or hangs. It shows the output, keeps the files, and prints the command that repeats it.

    \b
        sunder exec --seeds 100 -- ./raft.test -test.run TestLeaderFails
        sunder exec --seeds 100 --keep-going -- pytest tests/test_pool.py
        sunder exec --seed 17 --debug -- ./raft.test -test.run TestLeaderFails
    """
    try:
        date = read_date(date or choose_date())
    except ValueError as problem:
        raise UsageError(f"--date cannot be {date!r}: {problem}") from None
    start = single_command.plan(words, date, positive_seconds("--timeout", timeout))
    workers = workers or min(own_processes.count_cores(), own_processes.count_fitting(MEMORY_MB))
    attempts = Attempts(start, range(seed, seed + seeds), workers)
    session = debuggers.plan_session(script, listen, debugger)
    is_live = bool(debug or script or listen or debugger or (process and not stacks))
    request = _plan_stop(attempts, session, process, is_live=is_live, stacks=stacks)
    limit = t"" if timeout == TIMEOUT else t" --timeout {timeout}"
    report = Report(attempts, sh(t"--date {date}{limit} -- {words}"), out)
    with session.running(), progress.line() as show:
        running = attempts.run(lambda seeds: show(lambda: report.describe_progress(seeds)))
        with closing(running):
            for attempt in running:
                report.add(attempt)
                if report.lines and not keep_going:
                    break
    status = report.print(has_rate=keep_going)
    if request and not request.has_arrived:
        if is_live:
            raise UsageError(f"the command has started no program {process}: check the name after --process")
        screen.note("stacks  There are none, because the command did not hang.")
    session.check_status()
    return status


def _plan_stop(
    attempts: Attempts, session: debuggers.Session, process: str | None, *, is_live: bool, stacks: bool
) -> debuggers.Request | None:
    """Lets the attempt stop for a debugger or for the stacks, if the user wants either."""
    if not (is_live or stacks):
        return None
    if len(attempts.seeds) > 1:
        raise UsageError("a debugger opens a single run: find a seed first, and give only --seed")
    if is_live and stacks:
        raise UsageError("the debugger stops at a hang by itself: leave out --stacks")
    cores = scratch.until_exit("cores")
    wanted = Inspection(node=NODE, zero_ns=attempts.start.epoch_ns, at_ns=None)
    wanted = replace(wanted, program=process or "") if is_live else replace(wanted, cores=str(cores))
    moment = "at its start" if is_live else "where the command hangs"
    request = debuggers.Request(wanted, moment, cores, session, process, is_live, False, stacks)
    attempts.start, attempts.debugger = replace(attempts.start, inspection=wanted), request.arrive
    return request


@dataclass
class Report:
    """Counts the seeds, and describes the one that matters most: the first that has failed, or else was refused."""

    attempts: Attempts
    arguments: str
    """Those that repeat any seed."""
    out: Path | None
    passed: int = 0
    failed: list[int] = field(default_factory=list[int])
    refused: list[int] = field(default_factory=list[int])
    output: bytes = b""
    lines: list[str] = field(default_factory=list[str])

    def describe_progress(self, running: list[int]) -> str:
        failed = f", {len(self.failed)} failed" if self.failed else ""
        return f"{self.passed} passed{failed}; running seeds: {', '.join(map(str, running))}"

    def add(self, attempt: Attempt) -> None:
        if not (attempt.has_failed or attempt.end.refusal):
            self.passed += 1
            return
        (self.failed if attempt.has_failed else self.refused).append(attempt.seed)
        is_shown = attempt.seed == min(self.failed or self.refused)
        output = masking.mask_file((attempt.folder / OUTPUT).read_bytes())
        kept = (
            self._keep(attempt) if attempt.has_failed and (is_shown or len(self.failed) <= KEPT_MAX) else []
        )
        if is_shown:
            self.output = output
            self.lines = [*_describe(attempt, output), *kept, self._describe_repeat(attempt.seed)]

    def print(self, *, has_rate: bool) -> int:
        """Returns the exit code."""
        seeds = self.attempts.seeds
        click.echo(self.output, nl=False)
        if not self.lines:
            screen.note(
                f"PASSED  seeds {seeds[0]} to {seeds[-1]}" if seeds[1:] else f"PASSED  seed {seeds[0]}"
            )
        for line in self.lines:
            screen.note(line)
        if has_rate:
            rate = Rate(len(self.failed), len(seeds), void=len(self.refused))
            listed = ", ".join(map(str, sorted(self.failed)[:KEPT_MAX])) + (
                ", ..." if self.failed[KEPT_MAX:] else ""
            )
            screen.note(f"rate    It fails in {rate}{f', with the seeds {listed}' if listed else ''}.")
        return exits.INVALID if self.failed else exits.UNKNOWN if self.refused else exits.VALID

    def _describe_repeat(self, seed: int) -> str:
        command = f"repeat  sunder exec --seed {seed} {self.arguments}"
        return f"{command}  # with the same standard input" if self.attempts.start.stdin else command

    def _keep(self, attempt: Attempt) -> list[str]:
        """Returns the lines that say where the files are. In the current folder, they would change the next run."""
        if attempt.end.problem:
            return [f"files   Its files are lost ({attempt.end.problem}). Free some space, and repeat it."]
        files = sum(len(names) for _, _, names in os.walk(attempt.folder / FILES))
        if not (files or self.out):
            return []
        self.out = self.out or Path(tempfile.mkdtemp(prefix="sunder-exec-"))
        names = (f"seed-{attempt.seed}" + (f"-{number}" if number > 1 else "") for number in count(1))
        with writing(folder := next(self.out / each for each in names if not (self.out / each).exists())):
            folder.mkdir(parents=True)
            shutil.move(attempt.folder / FILES, folder / FILES)
            if self.attempts.seeds[1:]:
                masking.copy_file(attempt.folder / OUTPUT, folder / OUTPUT)
        is_seen = folder.resolve().is_relative_to(Path.cwd())
        warning = (
            " The command can see that folder, so move it away before you repeat the seed." if is_seen else ""
        )
        return (
            [f"files   {folder / FILES} has the files that it has written ({files}).{warning}"]
            if files
            else []
        )


def _describe(attempt: Attempt, output: bytes) -> Iterator[str]:
    seed, end, _ = attempt
    if end.refusal:
        yield f"UNKNOWN  seed {seed}: {end.refusal}. Lockstep cannot continue."
    elif end.hang:
        yield from _describe_hang(seed, end.hang)
    else:
        yield f"FAILED  seed {seed}: exit status {end.status}"
    if is_overloaded(seed):
        yield "load    With this seed, a thread may wait 0.2 s for the CPU, as on an overloaded machine."
    yield from _describe_gaps(end, output)


def _describe_hang(seed: int, hang: Hang) -> Iterator[str]:
    if hang.is_deadlock:
        yield f"FAILED  seed {seed}: it hangs, and no thread can ever run again."
    else:
        time = screen.duration(hang.after_ns / 1e9)
        yield f"FAILED  seed {seed}: it still runs after {time} of simulated time. If it needs longer, raise --timeout."
    for (program, activity), threads in Counter(hang.threads).items():
        yield f"hang    {program} has {f'{threads} threads' if threads > 1 else 'a thread'} {activity}."
    yield "        Add --stacks or --debug to see where."


def _describe_gaps(end: End, output: bytes) -> Iterator[str]:
    """Names every gap, because a test runner lives on after a test has failed at one."""
    likely = {
        each.text: each.feature for each in end.gaps if each.failed_ns or each.symptom.encode() in output
    }
    for text in likely:
        yield f"gap     {text}. That may explain the failure."
    if others := dict.fromkeys(each.feature for each in end.gaps if each.feature not in likely.values()):
        yield f"gap     Lockstep has refused {'; '.join(others)}. Many programs only probe that, but a test may need it."
