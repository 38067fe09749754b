"""`sunder run`: runs one test and prints its verdict, its report and the command that repeats it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from sunder.checkers.health.gaps import describe_gaps
from sunder.checkers.obligations import Status
from sunder.checkers.verdict import Valid
from sunder.harness.cli.options import option, with_json, with_plugins
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common import exits, processes, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration, fault_schedule, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.loading import choose_system
from sunder.harness.config.objects import list_own_options, make_test
from sunder.harness.config.registry import DATABASES, DEFAULTS, WORLDS, find_world
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.core.spec.database import list_options
from sunder.harness.core.spec.live_judging import describe_judging
from sunder.harness.core.spec.planning import plan_faults
from sunder.harness.core.spec.progress import Progress
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.results import coverage, next_steps, output, tally
from sunder.harness.results.explanation import explain_worst
from sunder.harness.results.file_system import describe_file_system
from sunder.harness.results.recording import Recording
from sunder.harness.results.report import agreement, costs
from sunder.harness.results.running import Interrupted, run_in_folder
from sunder.harness.results.wording import count

GROUPS = {
    "What to test": "system options client plugin_names workload checkers waive fail_fast go_on_after vary preset planted_bug",
    "Faults": "nemesis rounds nemesis_interval faults dense weather failpoints file_system synced_start creeping_rot unrestricted",
    "Limits": "outage_max convergence_max memory_max disk_max files_max latency_max alarm_lines known_lines known_errors",
    "Clients": "time recovery_time rate concurrency keys hold preload",
    "Where it runs": "world nodes spares hosts compose roles containers leave_running",
    "Results": "seed reseed runs as_json dry_run config names helps",
}
"""The order of the options in `sunder run --help-all`. Those that worlds declare follow."""


class Run(WithSettings):
    """Shows the options in groups. With --system, also shows the options of that database."""

    def group_options(self) -> dict[str, list[str]]:
        own = {
            f"--world {name}": [o.key for o in list_own_options(world).values()]
            for name, world in WORLDS.items()
        }
        return {title: names.split() for title, names in GROUPS.items()} | {
            t: names for t, names in own.items() if names
        }

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_options(ctx, formatter)
        if (system := ctx.params.get("system")) is not None:
            configuration.must_exist("system", system)
            rows = [
                (f"{o.key}={o.metavar or 'true|false'}", o.help)
                for o in list_options(DATABASES[system]).values()
                if o.description
            ]
            with formatter.section(f"Options of {system} (--option NAME=VALUE)"):
                formatter.write_dl(rows or [("none", "")])


ALARM_MAX = 200
STOP = "Ctrl-C ends the run, and judges it so far"
SLOW_SECONDS, SLOW_PACE = 20, 3
"""A run is slow if it needs SLOW_PACE real seconds for each of its own, and SLOW_SECONDS on top."""
SLOW = (
    "simulated time passes slowly, because it waits while nodes compute. To speed it up, use an optimised build, "
    f"log less, and avoid loops that never sleep. {STOP}"
)


@click.command(
    cls=Run,
    add_help_option=False,
    brief="nemesis time seed world workload nodes system options planted_bug names",
)
@with_plugins
@option(
    "--client",
    "without a sunder.yaml: client of your database, as a Python file or a program",
    "FILE",
    type=str,
)
@option("--config", "read settings from a YAML file; options and SUNDER_* override it", "FILE")
@option("--dry-run", "print the planned faults in the format that --faults reads, and run nothing")
@with_json
@option("--list names", "list all workloads, faults, checkers, planted bugs and other names")
@option("-h --help helps", "show this page; with --system, also the options of that database")
def run(
    client: str | None,
    config: Path | None,
    dry_run: bool,
    as_json: bool,
    names: bool,
    helps: bool,
    **flags: Any,
) -> int:
    """Run one test and judge it.

    Tests the database of sunder.yaml, whose defaults replace those below. Without this file, tests the built-in store.

    \b
        sunder run --nemesis partition,kill --time 30s
        sunder run --seed 7 --world docker
    """
    if client is not None:
        requested, flags["system"] = flags["system"], plugins.system_in(client)
        if requested not in (None, flags["system"]):
            raise UsageError(
                f"{client} already chooses the database: leave out --system, or write `system = {requested!r}` into that file"
            )
    file = read_yaml(config) if config is not None else {}
    if flags["system"] or not helps:
        overrides = {key: value for key, value in flags.items() if value is not None}
        chosen = file | configuration.variables(os.environ) | overrides
        flags |= choose_system(
            chosen,
            has_input=bool(
                dry_run or helps or names or config or fault_schedule.file_of(chosen.get("faults"))
            ),
        )
    if helps:
        context = click.get_current_context()
        context.params["system"] = flags["system"]
        screen.lines(context.get_help())
        return exits.VALID
    if names:
        return show_names()
    settings = configuration.resolve(flags, os.environ, file, file_name=str(config))
    if settings.planted_bug is not None and apply.current() is None:
        return repeat_with_bug(settings.planted_bug)
    settings = draw_settings(settings)
    return show_plan(settings) if dry_run else execute(settings, as_json=as_json)


def repeat_with_bug(planted_bug: str) -> int:
    """Runs the current command line again in a new process whose store has this planted bug.

    Raises UsageError if the bug cannot be planted.
    """
    from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

    configuration.must_exist("planted_bug", planted_bug)
    with apply.copy_with_bug(PLANTED_BUGS[planted_bug]) as variant:
        return wait_for(apply.command(*arguments()), variant.environment(os.environ))


def arguments() -> list[str]:
    """Returns the arguments of the current command line."""
    return click.get_current_context().find_root().obj


def wait_for(command: list[str], environment: Mapping[str, str]) -> int:
    """Runs a command and returns its exit code. After an interrupt, waits until the command has cleaned up."""
    # Start the child in its own process group, so that Ctrl-C reaches only this process, which passes it on to the
    # child.
    child = subprocess.Popen(command, env=processes.child_environment(environment), process_group=0)

    def pass_on(number: int, _frame: object) -> None:
        child.send_signal(number)

    with processes.handling({signal.SIGINT: pass_on}):
        code = child.wait()
    return code if code >= 0 else exits.HARNESS_ERROR


def execute(settings: Settings, *, as_json: bool) -> int:
    """Runs one test in a new run folder and prints its result."""
    from sunder.harness.reproduce.determinism import confirm_failure

    test, recording = build_test(settings), Recording.begin(settings)
    announce(settings)
    try:
        result = run_in_folder(test, recording, watch=watch_run, confirm=confirm_failure)
    except Interrupted as stop:
        if stop.result is not None:
            print_result(recording, stop.result, as_json=as_json)
        return exits.INTERRUPTED
    print_result(recording, result, as_json=as_json)
    return exits.OF[result.verdict]


def announce(settings: Settings) -> None:
    """Prints the main settings of a run before it starts."""
    planted = f", with the planted bug {settings.planted_bug}" if settings.planted_bug else ""
    faults = ", ".join(settings.nemesis) or "none"
    test = make_test(settings)
    nodes = count(len(test.nodes) - settings.spares, "node")
    spare = f" and {settings.spares} spare" if settings.spares else ""
    of = " of the built-in store" if settings.system == BUILT_IN else f" of {settings.system}"
    screen.prose(
        f"{settings.title}: workload {settings.workload}; faults: {faults}; {nodes}{spare}{of}; "
        f"{settings.time_seconds:g} s in {settings.world}{planted}; seed {settings.seed}",
        sys.stderr,
    )
    if chosen := test.world.describe_nodes(test.database):
        screen.prose(chosen, sys.stderr)
    if judging := describe_judging(test):
        screen.prose(judging, sys.stderr)
    if about := test.world.about_repeats:
        screen.note(f"The seed repeats the operations and faults of this run, but {about}.")


@contextmanager
def watch_run() -> Generator[Callable[[Progress], None]]:
    """Yields a callback for the runner that shows the progress in one line. Meanwhile, SIGTERM acts like Ctrl-C."""
    began: tuple[float, float] | None = None
    anomaly, alarm, is_slow = "", "", False
    with processes.interruptible(), screen.line() as show:

        def report(progress: Progress) -> None:
            nonlocal began, anomaly, alarm, is_slow
            if not alarm and (alarm := progress.alarm):
                screen.note(f"{alarm[:ALARM_MAX]} (not judged yet; {STOP})")
            if progress.anomaly != anomaly:
                anomaly = progress.anomaly
                screen.prose(
                    f"{screen.paint('ANOMALY', 'red')}  after {progress.seconds:.0f} s: {anomaly}", sys.stderr
                )
            now = time.monotonic()
            # Start measuring at the first progress report, so that the pace does not include the time for starting
            # containers.
            began = began or (now, progress.seconds)
            passed = progress.seconds - began[1]
            pace = (now - began[0]) / passed if passed > 0 else None
            if not is_slow and (is_slow := passed > 0 and now - began[0] > SLOW_SECONDS + SLOW_PACE * passed):
                screen.note(SLOW)
            show(lambda: describe(progress, pace))

        yield report


def describe(p: Progress, pace: float | None = None) -> str:
    """Returns one line of text with the phase, time, operations and active faults.

    `pace` is the number of real seconds for each second of the run.

    >>> describe(Progress(phase="safety", seconds=20, total_seconds=60, ok=1500, fail=95, info=5, faults=("pause", "skew")), 0.15)
    'testing  33%, 6s left  1500 ok 95 fail 5 info  80 a second  faults: pause, skew'
    >>> describe(Progress(phase="safety", seconds=102, total_seconds=60, ok=3060), 1.0)
    'testing  the last round goes on  3060 ok 0 fail 0 info  30 a second'
    >>> describe(Progress(phase="recovery", seconds=61.5, total_seconds=60, ok=4500))
    'recovery  4500 ok 0 fail 0 info'
    """
    done = p.ok + p.fail + p.info
    phase = "testing" if p.phase == "safety" else p.phase
    words = [f"{phase:8}", f"{p.ok} ok {p.fail} fail {p.info} info"]
    if p.phase == "safety" and p.seconds > 0:
        left = p.total_seconds - p.seconds
        if left < -1:
            words[0] += " the last round goes on"
        else:
            # The plan's clock stands still at times, so its seconds would contradict those of the witness.
            words[0] += f" {p.seconds / max(p.seconds, p.total_seconds):.0%}"
            words[0] += "" if pace is None else f", {screen.duration(max(left, 0) * pace)} left"
        words.append(f"{done / p.seconds:.0f} a second")
    if p.anomaly:
        words.append("INVALID")
    if p.faults:
        words.append(f"faults: {', '.join(p.faults)}")
    return "  ".join(words)


def _print_error(result: Result) -> None:
    if "\n" in result.error:  # the message leaves out errors with several lines
        screen.lines(result.error, sys.stderr)
    elif result.error and result.verdict is Valid.INVALID:
        screen.note(f"the run also had an error, which does not explain its anomalies: {result.error}")


def print_result(recording: Recording, result: Result, *, as_json: bool) -> None:
    """Prints the verdict, the witness, the path of the report, and commands for the next steps."""
    _print_error(result)
    recording.note_problems()
    folder, settings, history, again = recording.folder, recording.settings, result.history, result.again
    report = folder / run_files.REPORT
    addresses: dict[str, str] = recording.environment.get("addresses") or {}
    if as_json:
        more = {"report": str(report), "command": recording.command, "planted_bug": settings.planted_bug}
        screen.json(output.project(result, output.RUN, addresses=addresses, **more))
        return
    print_verdict(result)
    if settings.system in DEFAULTS and "linearizability: Stale read" in result.message:
        screen.prose("hint     if your database allows stale reads, weaken `guarantees` in sunder.yaml")
    if tested := coverage.in_words(history, result.obligations, result.checks):
        screen.prose(f"tested   {tested}")
        screen.prose(f"controls {coverage.describe_controls(history)}")
    if failed := coverage.describe_errors(result.checks, is_brief=result.verdict is not Valid.UNKNOWN):
        screen.prose(f"errors   {failed}")
    _print_gaps(result)
    print_file_system(result)
    counted = tally.make_tally(result.checks)
    for word, said in (
        ("writes", tally.describe_writes(counted)),
        ("siblings", tally.describe_siblings(counted)),
    ):
        if said:
            screen.out(f"{word:8} {said}")
    if cost := costs.read_costs(result.checks):
        screen.out(f"down     {costs.in_words(cost)}")
    if time := tally.read_agreement(result.checks):
        screen.out(f"agreed   {agreement.in_words(time)}")
    for verdict in result.checks:
        if verdict.checker == "resources" and (growth := verdict.evidence.get("summary")):
            screen.prose(f"usage    {growth}")
        if verdict.checker in ("properties", "logs") and (never := verdict.evidence.get("never")):
            screen.out(f"never    {'; '.join(never)}")
    if settings.planted_bug is not None:
        caught = "was found" if result.verdict is Valid.INVALID else "was not found by this run"
        screen.out(f"planted  the bug {settings.planted_bug} {caught}")
    for node, address in addresses.items():
        screen.out(f"running  {node}  {address}")
    if addresses:
        screen.out(f"remove   sunder reap {recording.environment.get('run_id', '')}".strip())
    if (collected := recording.folder / run_files.COLLECTED).is_dir():
        files = sum(path.is_file() for path in collected.glob("*/**/*"))
        screen.out(f"files    {files or 'none'} collected in {collected}")
    if again is not None:
        from sunder.harness.reproduce.determinism import SAME

        screen.out(
            "again    a second run gave the same history, byte for byte"
            if again == SAME
            else f"again    A SECOND RUN DIFFERED: {again}"
        )
        if again != SAME and (command := find_world(settings.world).compares_with):
            screen.out(
                f"compare  {dict(next_steps.next_commands(folder, settings))['replay'].replace('replay', command, 1)}"
            )
    if about := find_world(settings.world).about_times:
        screen.out(f"times    {about}; long faults and recoveries come on top of --time")
    screen.out(f"report   {report}" if report.is_file() else f"folder   {folder}")
    screen.out(f"repeat   {recording.command}")
    if result.verdict is Valid.INVALID:
        for word, next_command in next_steps.next_commands(folder, settings):
            screen.out(f"{word:8} {next_command}")


def print_verdict(result: Result) -> None:
    """Prints the verdict, and explains the worst anomaly."""
    screen.prose(screen.headline(result.verdict, result.message))
    for text in explain_worst(result.checks, result.history, result.message, result.obligations):
        screen.prose(f"    {text}")


def _print_gaps(result: Result) -> None:
    """Names the gaps of lockstep if nothing explains the errors of clients, or why a node does not serve."""
    unclear = [
        each.text
        for each in result.obligations
        if each.status is Status.OPEN and each.name.startswith(("errors", "node:"))
    ]
    if unclear and (gaps := describe_gaps(result.history)) and not any(gaps in each for each in unclear):
        screen.prose(f"gaps     {gaps}. If the database needs that, use --world docker")


def print_file_system(result: Result) -> None:
    """Prints the line `disk`, if real nodes have lost power."""
    if disk := describe_file_system(result.history, result.verdict):
        screen.prose(f"disk     {disk}")


def show_plan(settings: Settings) -> int:
    """Prints the faults that a run with these settings would inject."""

    assert settings.seed is not None
    screen.lines(fault_schedule.format_faults(plan_faults(make_test(settings))).rstrip())
    screen.note(f"seed {settings.seed}; nothing was run")
    return exits.VALID


def show_names() -> int:
    """Prints the names that options such as --workload accept, each with a description."""
    for kind in [kind for kind in configuration.REGISTRIES if kind != "world"]:
        screen.out(screen.paint("nemeses" if kind == "nemesis" else f"{kind.replace('_', ' ')}s", "bold"))
        for name, description in list_descriptions(kind).items():
            screen.out(f"    {name:28} {description}".rstrip())
    return exits.VALID


def list_descriptions(kind: str) -> dict[str, str]:
    """Returns all names of one kind, such as "checker", with their descriptions."""
    known = configuration.REGISTRIES[kind]
    if kind == "system":
        return {name: DATABASES.describe(name) for name in known}
    if kind == "checker":
        return {name: f"Checks that {each.claim}." if each.claim else "" for name, each in known.items()}
    return {name: each.description for name, each in known.items()}
