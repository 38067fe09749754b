"""`sunder shrink`: reduces a failing run to the events that cause the failure, and writes a regression test."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.checkers.witness.explanation import describe_options
from sunder.harness.campaign.config import budget_of
from sunder.harness.cli import console
from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, option, with_memory_limit, with_plugins, with_verbose
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, screen
from sunder.harness.common.paths import shorten_path
from sunder.harness.config.objects import make_test, read_tuning
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.explain.run.fault_labels import describe_fault
from sunder.harness.judging import run_files
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.reproduce import emitting, inputs, shrinking
from sunder.harness.reproduce.changes import note_changes, note_sabotage
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.results import next_steps
from sunder.history.plural import count
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.workloads import find_workload, large_values
from sunder.workloads.connection import METHODS

LISTED_MAX = 40


@click.command(cls=WithSettings, takes=is_users_choice, brief="emit budget anomaly")
@click.argument("path", type=FILE, metavar="RUN")
@with_plugins
@option("--anomaly", "anomaly that must remain: checker or checker/kind  [default: the worst]", "NAME")
@option("--emit", "write a pytest file that fails while the bug exists", "FILE")
@option(
    "--world",
    "shrink in this world  [default: the fastest that shows the failure]",
    "NAME",
)
@option(
    "--budget", "time limit; a search that stops early may leave unnecessary events", "DURATION", default="5m"
)
@with_verbose
@with_memory_limit
def shrink(
    path: Path,
    anomaly: str | None,
    emit: Path | None,
    world: str | None,
    budget: str,
    verbose: bool,
    allowed: ResourceLimits,
    **own: Any,
) -> int:
    """Reduce a failing run to the events that cause the failure.

    Removes operations and faults as long as the run fails in the same way. Then shows what would happen without each of
    the remaining events. RUN is a run folder, a capsule or a history. A run from containers is shrunk in the simulator
    or in lockstep, if the failure shows there. The exit code is 0, or 2 if no smaller schedule fails again. Ctrl-C keeps
    the smallest schedule so far.

    \b
        sunder shrink runs/latest
        sunder shrink runs/latest --emit tests/regressions/test_lost_hint.py
        sunder shrink runs/latest --world docker --budget 10m
    """
    budget_seconds = budget_of(budget)
    if emit is not None:
        emitting.check_writable(emit)
    source = inputs.read(path, allowed)
    wanted = source.choose_failures(anomaly)
    running.restart_with_bug(source.settings.planted_bug)
    note_sabotage(source.settings)
    note_changes(source)
    with allowed.memory() if find_world(world or source.settings.world).simulated else nullcontext():
        keeps_kind = "/" in (anomaly or "")
        settings, shrunk = shrinking.shrink(source, own, wanted, budget_seconds, world, keeps_kind=keeps_kind)
    return conclude(source, settings, shrunk, emit, budget_seconds, verbose=verbose)


def conclude(
    source: inputs.Input,
    settings: Settings,
    shrunk: Shrunk,
    emit: Path | None,
    budget_seconds: float,
    *,
    verbose: bool = False,
) -> int:
    """Prints the smaller schedule and saves a run of it. Also writes a regression test if the user asked for one."""
    last, world = shrunk.result, find_world(settings.world)
    if last is None:
        if shrunk.interrupted:
            screen.note(
                f"interrupted after {count(shrunk.attempts, 'attempt')}, before a smaller schedule was confirmed"
            )
            return exits.INTERRUPTED
        screen.prose(f"{screen.paint('NOT REPRODUCED', 'red')}  {world.where}: {shrunk.why}")
        return exits.UNKNOWN
    if shrunk.interrupted:
        screen.note("interrupted: this is the smallest schedule so far")
    total, left = len(source.schedule.events), shrunk.schedule.events
    if len(left) == total and not shrunk.minimal and not (emit or shrunk.interrupted):
        screen.prose(
            f"{screen.paint('NOT SHRUNK', 'yellow')}  only the whole run has failed again, "
            f"in {count(shrunk.attempts, 'attempt')}: use a longer --budget"
        )
        return exits.UNKNOWN
    screen.prose(f"{screen.paint('SHRUNK', 'green')}  {shrunk.summarize(total)}{_describe_rest(shrunk)}")
    _print_schedule(source, settings, shrunk)
    saved = shrinking.save(source, settings, shrunk)
    if shrunk.is_rare:
        screen.prose(
            "    the failure stays rare: only its own seed is known to show it. Shrink the new run with a longer --budget, "
            "to find the random choices that cause it"
        )
    saved.note_problems()
    step = saved.command
    if source.settings.world != settings.world:
        step += f" --world {source.settings.world} --times 3"
    if emit is not None:
        rate = emitting.measure(
            settings, shrunk, saved.folder, 0 if shrunk.interrupted else budget_seconds / 4
        )
        if rate.times:
            screen.prose(f"    it failed in {rate}")
        if test := emitting.write_test(source, settings, shrunk, emit, rate):
            step = " && ".join(command for _, command in next_steps.test_commands(test))
        if test and settings.planted_bug is not None:
            screen.note("the new test passes, because the bug was planted only in a copy of the store")
    lines = {"report": shorten_path(saved.folder / run_files.REPORT), "next": step}
    console.print_result(replace(last, path=str(saved.folder)), lines, verbose=verbose)
    return exits.INTERRUPTED if shrunk.interrupted else exits.VALID


def _describe_rest(shrunk: Shrunk) -> str:
    """Says whether the remaining events are all needed."""
    left = len(shrunk.schedule.events)
    if not left:
        return "; the failure shows without any operation or fault of the schedule"
    if shrunk.minimal:
        return "; it is needed" if left == 1 else "; each of them is needed"
    some = "it" if left == 1 else "some of them"
    return f"; the search stopped early, so {some} may be unnecessary: shrink the new run to go on"


def _print_schedule(source: inputs.Input, settings: Settings, shrunk: Shrunk) -> None:
    left = shrunk.schedule.events
    instead = dict(zip(map(id, left), shrunk.instead, strict=False))
    bytes_max = make_test(settings, shrunk.schedule).value_bytes_max
    for event in sorted(left, key=lambda e: (e.time, e.order))[:LISTED_MAX]:
        screen.prose(
            f"    {event.time / 1e9:7.3f} s  {describe_event(event, shrunk.schedule)}{_note_size(event, bytes_max)}"
        )
        if id(event) in instead:
            screen.prose(f"{'':15}without it {instead[id(event)]}")
    if len(left) > LISTED_MAX:
        screen.prose(f"    and {len(left) - LISTED_MAX} more")
    for name, value in read_tuning(shrunk.schedule).items():
        screen.prose(f"    with the option {name} = {value}")
    if settings.nodes < source.settings.nodes:
        screen.prose(f"    on {count(settings.nodes, 'node')} instead of {source.settings.nodes}")
    if pins := shrunk.schedule.pins:
        screen.prose(
            "    other seeds often miss the failure, so the schedule keeps these random choices of the failing run:"
        )
        for line in pins.describe():
            screen.prose(f"{'':8}{line}")


def _note_size(event: TimedOp | TimedFault, bytes_max: int) -> str:
    """Returns the size of the value that an operation writes, if that is large."""
    if not (
        bytes_max and isinstance(event, TimedOp) and METHODS.get(event.f, event.f) in large_values.WRITES
    ):
        return ""
    written = large_values.pad(event.value[-1] if event.f == "cas" else event.value, bytes_max)
    return f" (as {len(written):,} bytes)" if isinstance(written, str) else ""


def describe_event(event: TimedOp | TimedFault, schedule: Schedule) -> str:
    """Describes an operation or fault of a schedule in words."""
    if isinstance(event, TimedOp):
        node = f" of {schedule.nodes[event.thread % len(schedule.nodes)]}" if schedule.nodes else ""
        request = find_workload(schedule.workload).format_operation(event.f, event.key, event.value)
        return f"client {event.thread}{node}: {request}{describe_options(event.meta)}"
    return describe_fault(event.fault, schedule.nodes)[1]
