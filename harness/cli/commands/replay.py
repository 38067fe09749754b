"""`sunder replay`: runs a saved schedule again and says whether it shows the same failure."""

import shutil
from collections.abc import Iterable, Mapping
from contextlib import closing
from math import inf
from pathlib import Path
from typing import Any

import click

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign.config import seeds_of
from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, count_option, option, with_plugins
from sunder.harness.cli.settings_options import with_user_settings
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.config import configuration, plugins
from sunder.harness.config.settings import REPEATABLE, Settings
from sunder.harness.core.outcome import Outcome
from sunder.harness.judging import resource_limits, run_files
from sunder.harness.planted_bugs import apply
from sunder.harness.report import environment as surroundings
from sunder.harness.report import results
from sunder.harness.report.next_steps import next_commands
from sunder.harness.report.recording import Recording
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.reseeding import branch, variant
from sunder.history import journal as journals
from sunder.nemeses import schedule as schedules


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@with_plugins
@option("--world", "replay in another world: sim, docker, ssh or vm", "NAME")
@with_user_settings
@count_option(
    "--times", "number of attempts; in the simulator, each further attempt gets another seed", default=1
)
@option("--time", "simulator: time limit for each attempt, such as 60s  [default: 10m]", "DURATION")
@option("--until", "emulated machine: open a shell at this time of the run; see also --branches", "DURATION")
@option(
    "--branches",
    "continue from --until with this many other seeds, or with a range of seeds such as 21..40",
    "COUNT",
)
def replay(
    path: Path,
    world: str | None,
    times: int,
    time: str | None,
    until: str | None,
    branches: str | None,
    **own: Any,
) -> int:
    """Repeat a saved run.

    RUN is a run folder, a capsule, a history or a schedule. Prints REPRODUCED (exit code 0) if an attempt shows the
    same anomaly again, else NOT REPRODUCED (1). In the simulator, it also says whether the history is equal, byte for
    byte. A schedule file does not contain the original result, so the replay is judged like a new run.

    \b
        sunder replay runs/latest
        sunder replay runs/latest --world docker --times 5
        sunder replay runs/latest --until 12s
        sunder replay runs/latest --until 12s --branches 20
    """
    if until is not None and (times > 1 or time is not None):
        raise UsageError("--until does not repeat the whole run: leave out --times and --time")
    if branches is not None and until is None:
        raise UsageError("--branches needs the time from which to continue: add --until")
    source = inputs.read(path)
    _check_finished(source)
    settings = inputs.settings_in(source, world or source.settings.world, own)
    if settings.mutant is not None and apply.current() is None:
        return running.repeat_with_mutant(settings.mutant)
    note_changes(source.environment)
    schedule = source.paced(settings.world)
    exact = bool(source.folder) and schedule == source.schedule and settings.world == source.settings.world
    # Whether the settings are enough to repeat the run exactly, without its schedule.
    repeats = exact and settings.world in REPEATABLE and not source.environment.get("scheduled")
    if until is not None:
        moment = moment_in(source, until)
        if branches is None:
            return open_shell(settings, None if repeats else schedule, moment)
        if not repeats:
            raise UsageError(
                f"{source.name} cannot continue with other seeds: give the folder of a run in the simulator or the emulated machine, "
                "and not that of a replay"
            )
        seeds = seeds_of(int(branches) if branches.isdecimal() else branches, "--branches")
        return run_branches(settings, moment, seeds)
    if settings.world not in REPEATABLE:
        schedule = schedules.aimed_at_leader(schedule)
    seconds = resource_limits.SECONDS if time is None else positive_seconds("--time", time)
    outcomes = (
        attempt(source, settings, variant(schedule, settings.world, number), seconds, repeats=repeats)
        for number in range(times)
    )
    if source.results is None:
        return print_worst(outcomes)
    return compare(source, source.results, settings, exact, outcomes)


def open_shell(settings: Settings, schedule: schedules.Schedule | None, until_seconds: float) -> int:
    """Repeats a run in the emulated machine up to this time, and opens a shell there. Changes no saved run."""
    from sunder.harness.worlds.vm import requests as emulated

    if settings.world != "vm":
        raise UsageError(
            "without --branches, --until opens a shell in the emulated machine: add --world vm or --branches"
        )
    screen.note(f"repeating the run up to {until_seconds:g} s")
    emulated.shell(settings, schedule, until_seconds)
    return exits.VALID


def run_branches(settings: Settings, seconds: float, seeds: list[int]) -> int:
    """Repeats a run up to this time, and continues it once with each seed. Prints the verdicts, and returns the worst
    exit code.
    """
    from sunder.harness.campaign.jobs import Job
    from sunder.harness.campaign.pool import run_jobs

    jobs = {Job(branch(settings, seconds, seed)): seed for seed in seeds}
    configuration.validate(next(iter(jobs)).settings)
    if settings.world == "vm":
        from sunder.harness.worlds.vm import requests as emulated

        emulated.prepare(settings, seconds)
    codes: list[int] = []
    with closing(run_jobs(jobs, runs=settings.runs)) as running:
        for result in running:
            codes.append(exits.OF[result.verdict])
            screen.prose(f"seed {jobs[result.job]}: {screen.headline(result.verdict, result.answer.message)}")
            if result.verdict is not Valid.VALID and result.answer.folder:
                screen.note(dict(next_commands(result.answer.folder, result.job.settings))["replay"])
    screen.prose(f"{codes.count(exits.INVALID)} of {len(codes)} branches are invalid")
    return exits.worst(codes)


def _check_finished(source: Input) -> None:
    """Raises UsageError for a run without a verdict."""
    if source.folder is None:
        return
    verdict = source.results.verdict if source.results else Valid.HARNESS_ERROR
    interrupted = source.environment.get("interrupted") and verdict is Valid.UNKNOWN
    if interrupted or verdict is Valid.HARNESS_ERROR:
        repeat = results.repeating(results.read_run(source.folder))
        raise UsageError(f"{source.name} did not finish: run it again with `{repeat}`")


def moment_in(source: Input, until: str) -> float:
    """Converts the option `--until` to seconds. Raises UsageError if the run has no such moment."""
    seconds = positive_seconds("--until", until)
    end = journals.read_journal(source.journal).last_ns / 1e9 if source.journal else inf
    if seconds >= end:
        raise UsageError(f"--until {until} is outside the run: choose a time between 0 and {end:.1f} s")
    return seconds


def note_changes(environment: Mapping[str, Any]) -> None:
    """Prints a note if the code or the planted bug changed since the run."""
    variant = apply.current()
    then: Any = environment.get("mutant")
    if variant is not None and then and then.get("digest") != variant.digest:
        screen.note(f"the planted bug {variant.mutant} was changed since this run, so results may differ")
    recorded: dict[str, str] = environment.get("plugins", {})
    for name, digest in plugins.described().items():
        if recorded.get(name, digest) != digest:
            screen.note(f"{name} was changed since this run, so results may differ")
    now = surroundings.revision()
    if environment.get("revision") not in (None, now):
        screen.note(
            f"the run was made at revision {environment['revision']}, this is {now}: results may differ"
        )


def attempt(
    source: Input, settings: Settings, schedule: schedules.Schedule, seconds_max: float, *, repeats: bool
) -> Outcome:
    """Replays the schedule once. On real nodes, writes a run folder.

    `repeats` says whether the settings are enough to repeat the run exactly, without its schedule.

    Raises UsageError if the replay takes longer than `seconds_max` in the simulator.
    """
    from sunder.harness.config.build import run_settings
    from sunder.harness.worlds.vm import recordings

    simulated = settings.world == "sim"
    recording = None if simulated else Recording.begin(settings, repeats="replay")
    folder = recording.folder if recording else None
    if folder is not None and source.folder is not None and repeats:
        for recorded in recordings.find_recordings(source.folder):
            shutil.copy(recorded, folder)
    try:
        with (
            running.progress_line() as progress,
            resource_limits.at_most(seconds_max if simulated else None),
        ):
            # In the emulated machine, sunder's own work affects the timing of the nodes. Choosing operations and faults is
            # a part of this work. So the repeated run must choose them again, or its history would differ.
            planned = None if repeats and settings.world == "vm" else schedule
            outcome = run_settings(settings, planned, folder=folder, progress=progress)
    except resource_limits.TimeIsUp:
        raise UsageError(
            f"{source.name} was stopped after {seconds_max:g} s, so it has no verdict: raise --time"
        ) from None
    except BaseException:
        if recording and not (recording.folder / run_files.HISTORY).exists():
            recording.discard()
        raise
    if recording:
        recording.save_all(outcome)
        running.note_problems(recording)
        screen.note(f"this attempt is in {folder}")
    return outcome


def compare(
    source: Input, original: results.Results, settings: Settings, exact: bool, outcomes: Iterable[Outcome]
) -> int:
    """Prints whether the outcomes show the failure of the original run, and how often. Returns the exit code.

    If `exact` is True, the first outcome should also have the same history as the original run. If it does not, prints
    a note.
    """
    wanted, seen = results.signatures(original.results), set[tuple[str, str]]()
    rate, identical, message = Rate(), True, ""
    for outcome in outcomes:
        shown = results.signatures(outcome.verdicts)
        seen |= shown
        # If the original run had anomalies, the replay must show at least one of them.
        same = outcome.verdict is original.verdict and (not wanted or bool(wanted & shown))
        if same or not rate.matched:
            message = outcome.message
        identical &= rate.times > 0 or outcome.journal == source.journal
        rate = rate.after(same)
    rates = f"  {rate}" if rate.times > 1 else ""
    if not rate.matched:
        screen.prose(f"{screen.paint('NOT REPRODUCED', 'red')}{rates}")
        screen.prose(f"    then  {original.message}")
        screen.prose(f"    now   {message}")
        return exits.INVALID
    repeats = settings.world in REPEATABLE
    how = "  byte for byte" if repeats and identical and rate.times == 1 else ""
    screen.prose(f"{screen.paint('REPRODUCED', 'green')}{rates}{how}  {message}")
    if gone := [f"{checker} ({kind})" for checker, kind in wanted if (checker, kind) not in seen]:
        screen.prose(f"    no longer shown: {', '.join(gone)}")
    if exact and repeats and not identical:
        screen.note(
            "the verdict is the same, but the history differs: the code has changed since the run, or is not deterministic"
        )
    return exits.VALID


def print_worst(outcomes: Iterable[Outcome]) -> int:
    """Prints the worst outcome of a schedule whose original result is unknown. Returns the exit code."""
    worst = min(outcomes, key=lambda outcome: PRECEDENCE.index(outcome.verdict))
    running.print_verdict(results.of(worst), worst.history)
    return exits.OF[worst.verdict]
