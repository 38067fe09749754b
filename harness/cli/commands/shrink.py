"""`sunder shrink`: reduces a failing run to the events that cause the failure, and writes a regression test."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
import msgspec

from sunder.harness.campaign.config import budget_of
from sunder.harness.cli.commands import replay
from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, option, with_plugins
from sunder.harness.cli.settings_options import with_user_settings
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config.settings import REPEATABLE, Settings
from sunder.harness.judging import run_files
from sunder.harness.planted_bugs import apply
from sunder.harness.report import next_steps, results
from sunder.harness.report.charts.fault_text import describe_fault
from sunder.harness.report.recording import Recording
from sunder.harness.reproduce import emitting, inputs, smallest
from sunder.harness.reproduce.regression import Failure
from sunder.harness.reproduce.shrinking import Shrunk, constants
from sunder.harness.reproduce.smallest import WHERE
from sunder.nemeses.schedule import TimedFault, TimedOp


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@with_plugins
@option("--anomaly", "anomaly that must remain: checker or checker/kind  [default: the worst]", "NAME")
@option("--emit", "write a pytest file that fails while the bug exists", "FILE")
@option(
    "--world",
    "shrink in this world  [default: the simulator, or the run's own world if the simulator does not show the failure]",
    "NAME",
)
@with_user_settings
@option(
    "--budget", "time limit; a search that stops early may leave unnecessary events", "DURATION", default="5m"
)
def shrink(
    path: Path, anomaly: str | None, emit: Path | None, world: str | None, budget: str, **own: Any
) -> int:
    """Reduce a failing run to the events that cause the failure.

    Removes operations and faults as long as the run fails in the same way. Then shows what would happen without each of
    the remaining events. RUN is a run folder, a capsule or a history. Runs on real nodes are shrunk in the simulator if
    it shows the failure, else on real nodes. The exit code is 0, or 2 if the schedule does not fail again. Ctrl-C keeps
    the smallest schedule so far.

    \b
        sunder shrink runs/latest
        sunder shrink runs/latest --emit tests/regressions/test_lost_hint.py
        sunder shrink runs/latest --world docker --budget 10m
    """
    budget_seconds = budget_of(budget)
    if emit is not None:
        emitting.check_writable(emit)
    source = inputs.read(path)
    if source.results is None:
        raise UsageError(
            f"{path} does not say which failure to look for: run it with `sunder replay {path}`, or give a run folder"
        )
    if not results.signatures(source.results.results):
        raise UsageError(
            f"{path} shows no failure, so there is nothing to shrink: choose a run that is invalid"
        )
    if source.settings.mutant is not None and apply.current() is None:
        return running.repeat_with_mutant(source.settings.mutant)
    wanted = _wanted(source, anomaly)
    replay.note_changes(source.environment)
    settings, shrunk = smallest.shrink(source, own, wanted, budget_seconds, world)
    return conclude(source, settings, shrunk, emit)


def _wanted(source: inputs.Input, anomaly: str | None) -> list[Failure]:
    """Returns the failures of which the smaller schedule must show one: only the failure that the user named or, by
    default, all failures of the run, the worst first.

    Raises UsageError if the run does not show the failure that the user named.
    """
    known = source.failures()
    if anomaly is None:
        return known
    if named := [failure for failure in known if anomaly in (failure[0], "/".join(failure[:2]))]:
        return named[:1]
    names = dict.fromkeys("/".join(s[:2]) for s in known)
    raise UsageError(f"{source.name} shows no {anomaly!r}: choose one of {', '.join(names)}")


def conclude(source: inputs.Input, settings: Settings, shrunk: Shrunk, emit: Path | None) -> int:
    """Prints the smaller schedule and saves a run of it. Also writes a regression test if the user asked for one."""
    last = shrunk.outcome
    if last is None:
        if shrunk.interrupted:
            screen.note(
                f"interrupted after {shrunk.attempts} attempts, before a smaller schedule was confirmed"
            )
            return exits.INTERRUPTED
        screen.prose(f"{screen.paint('NOT REPRODUCED', 'red')}  {WHERE[settings.world]}: {shrunk.why}")
        return exits.UNKNOWN
    if shrunk.interrupted:
        screen.note("interrupted: this is the smallest schedule so far")
    total, left = len(source.schedule.events), shrunk.schedule.events
    end = (
        "each of them is needed"
        if shrunk.minimal
        else "the search stopped early, so some of them may be unnecessary: use a longer --budget"
    )
    screen.prose(
        f"{screen.paint('SHRUNK', 'green')}  from {total} to {len(left)} operations and faults in {shrunk.attempts} executions; {end}"
    )
    instead = {id(n.event): n.instead for n in shrunk.needed}
    for event in sorted(left, key=lambda e: (e.time, e.order)):
        screen.prose(f"    {event.time / 1e9:7.3f} s  {words(event, shrunk.schedule.nodes)}")
        if id(event) in instead:
            screen.prose(f"{'':15}without it {instead[id(event)]}")
    for name, value in constants(shrunk.schedule).items():
        screen.prose(f"    with the store's constant {name} = {value}")
    running.print_verdict(results.of(last), last.history)
    if settings.world not in REPEATABLE:
        repeated = (
            "" if shrunk.schedule.faults else "; each attempt repeats the operations many times, on new keys"
        )
        screen.out(f"rate     the smaller schedule failed in {shrunk.rate}{repeated}")
    test = emitting.write_test(source, settings, shrunk, emit) if emit is not None else None
    saved = Recording.begin(msgspec.structs.replace(settings, seed=last.seed), repeats="small")
    saved.environment["shrunk_from"] = source.name
    saved.save_all(last)
    running.note_problems(saved)
    screen.out(f"report   {saved.folder / run_files.REPORT}")
    screen.out(f"replay   {saved.command}")
    if source.settings.world != settings.world == "sim":
        screen.out(f"confirm  {saved.command} --world {source.settings.world} --times 3")
    if test is None:
        screen.out(f"test     {dict(next_steps.next_commands(saved.folder, settings))['shrink']}")
    else:
        for word, command in next_steps.test_commands(test):
            screen.out(f"{word:<8} {command}")
        if settings.mutant is not None:
            screen.note("this test passes, because the bug was planted only in a copy of the store")
    return exits.INTERRUPTED if shrunk.interrupted else exits.VALID


def words(event: TimedOp | TimedFault, nodes: Sequence[str]) -> str:
    """Describes an operation or fault of a schedule in words."""
    if isinstance(event, TimedOp):
        parts = (event.f, event.key, event.value)
        return f"client {event.thread}: {' '.join(str(part) for part in parts if part is not None)}"
    return describe_fault(event.fault, nodes)[1]
