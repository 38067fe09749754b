"""`sunder run`: runs one test and prints its result."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click
import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.cli import console
from sunder.harness.cli.options import option, with_json, with_plugins, with_verbose
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common import exits, own_processes, progress, screen
from sunder.harness.common.cpu_clock import CpuShare
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.wording import join_items
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration, fault_schedule, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.loading import choose_system
from sunder.harness.config.objects import list_own_options, make_test
from sunder.harness.config.project import place
from sunder.harness.config.project.database import read_defaults
from sunder.harness.config.project.file import read_project
from sunder.harness.config.registry import DATABASES, DEFAULTS, WORLDS, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.core.kinds import choose_kind
from sunder.harness.core.spec.database import list_options
from sunder.harness.core.spec.live_judging import describe_judging
from sunder.harness.core.spec.progress import Progress
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.results import next_steps, output
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import Interrupted, run_in_folder
from sunder.history.plural import count
from sunder.nemeses.schedule import TimedFault

FAULTS_MAX = 4

GROUPS = {
    "What to test": "system options client plugin_names workload checkers waive fail_fast preset planted_bug",
    "Faults": "nemesis nemesis_interval faults dense",
    "Limits": "outage_max convergence_max",
    "Clients": "time recovery_time rate concurrency keys",
    "Where it runs": "world nodes hosts compose containers",
    "Results": "seed date runs verbose as_json dry_run names helps",
    "Further settings": "config assignments",
}
"""The order of the options in `sunder run --help-all`. Those that worlds declare follow."""


class Run(WithSettings):
    """Shows the options in groups. With --system, also shows the options of that database."""

    def group_options(self) -> dict[str, list[str]]:
        own = {
            f"--world {name}": [o.key for o in list_own_options(world).values() if o.has_flag]
            for name, world in WORLDS.items()
        }
        return {title: names.split() for title, names in GROUPS.items()} | {
            t: names for t, names in own.items() if names
        }

    def find_defaults(self, ctx: click.Context) -> dict[str, Any]:
        if system := ctx.params.get("system"):
            return configuration.defaults(None, None, system) | {"system": None}
        if (file := place.find_file()) is None:
            return {}
        found = super().find_defaults(ctx)
        with suppress(UsageError):  # help must also work while the file has mistakes
            project = read_project(file)
            found |= read_defaults(project) | {"system": project.name}
        return found

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_options(ctx, formatter)
        if (system := ctx.params.get("system")) is not None:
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
    brief="nemesis time seed world workload nodes system options verbose names",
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
@with_verbose
@with_json
@option("--list names", "list all workloads, faults, checkers, planted bugs and other names")
@option("-h --help helps", "show this page; with --system, also the options of that database")
def run(
    client: str | None,
    config: Path | None,
    dry_run: bool,
    verbose: bool,
    as_json: bool,
    names: bool,
    helps: bool,
    **flags: Any,
) -> int:
    """Run one test and judge it.

    Tests the database of sunder.yaml. Without this file, tests the built-in store.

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
    settings = configuration.resolve(flags, os.environ, file, file_name=str(config or plugins.FILE))
    restart_with_bug(settings.planted_bug)
    settings = draw_settings(settings)
    return show_plan(settings) if dry_run else execute(settings, as_json=as_json, verbose=verbose)


def restart_with_bug(planted_bug: str | None, *, reads_terminal: bool = False) -> None:
    """Hands the current command over to a new process whose store has this planted bug, and exits with its code.

    Returns if there is no bug to plant, or if this is that process. Raises UsageError if the bug cannot be planted.
    """
    if planted_bug is None or apply.current() is not None:
        return
    from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

    configuration.must_exist("planted_bug", planted_bug)
    with apply.copy_with_bug(PLANTED_BUGS[planted_bug]) as variant:
        environment = variant.environment(os.environ)
        code = wait_for(apply.command(*arguments()), environment, reads_terminal=reads_terminal)
    raise click.exceptions.Exit(code)


def arguments() -> list[str]:
    """Returns the arguments of the current command line."""
    return click.get_current_context().find_root().obj


def wait_for(command: list[str], environment: Mapping[str, str], *, reads_terminal: bool = False) -> int:
    """Runs a command and returns its exit code. After an interrupt, waits until the command has cleaned up."""
    # Start the child in its own process group, so that Ctrl-C reaches only this process, which passes it on to the
    # child. But only the terminal's own group can read from it, as a debugger does.
    group = None if reads_terminal else 0
    child = subprocess.Popen(command, env=own_processes.child_environment(environment), process_group=group)

    def pass_on(number: int, _frame: object) -> None:
        if not reads_terminal:
            child.send_signal(number)

    with own_processes.handling({signal.SIGINT: pass_on}):
        code = child.wait()
    return code if code >= 0 else exits.HARNESS_ERROR


def execute(settings: Settings, *, as_json: bool, verbose: bool) -> int:
    """Runs one test in a new run folder and prints its result."""
    from sunder.harness.reproduce.determinism import confirm_failure

    (test := build_test(settings)).world.prepare(test.database)
    recording = Recording.begin(settings)
    announce(settings)
    try:
        result = run_in_folder(test, recording, watch=watch_run, confirm=confirm_failure)
    except Interrupted as stop:
        if stop.result is not None:
            print_result(recording, stop.result, as_json=as_json, verbose=verbose)
        return exits.INTERRUPTED
    print_result(recording, result, as_json=as_json, verbose=verbose)
    return exits.OF[result.verdict]


def announce(settings: Settings) -> None:
    """Prints the main settings of a run before it starts."""
    planted = f" with the planted bug {settings.planted_bug}" if settings.planted_bug else ""
    faults = join_items(settings.nemesis, FAULTS_MAX) or "no faults"
    test = make_test(settings)
    nodes = count(len(test.nodes) - settings.spares, "node")
    screen.prose(
        f"{settings.system}{planted}: {settings.workload}; {faults}; {nodes}; "
        f"{settings.time_seconds:g} s in {settings.world}; seed {settings.seed}",
        sys.stderr,
    )
    if chosen := test.world.describe_nodes(test.database):
        screen.prose(chosen, sys.stderr)
    if judging := describe_judging(test):
        screen.prose(judging, sys.stderr)


@contextmanager
def watch_run() -> Generator[Callable[[Progress], None]]:
    """Yields a callback for the runner that shows the progress in one line. Meanwhile, SIGTERM acts like Ctrl-C."""
    began: tuple[float, float] | None = None
    anomaly, alarm, is_slow = "", "", False
    share, furthest_seconds = CpuShare(), 0.0
    with own_processes.interruptible(), progress.line() as show:

        def report(state: Progress) -> None:
            nonlocal began, anomaly, alarm, is_slow, furthest_seconds
            # The plan's clock is set back after each wait.
            furthest_seconds = max(furthest_seconds, state.seconds)
            state = msgspec.structs.replace(state, seconds=furthest_seconds)
            if not alarm and (alarm := state.alarm):
                screen.note(f"{alarm[:ALARM_MAX]} (not judged yet; {STOP})")
            if state.anomaly != anomaly:
                anomaly = state.anomaly
                screen.prose(
                    f"{screen.paint('ANOMALY', 'red')}  after {state.seconds:.0f} s: {anomaly}", sys.stderr
                )
            now = time.monotonic()
            # Start measuring at the first progress report, so that the pace does not include the time for starting
            # containers.
            began = began or (now, state.seconds)
            passed = state.seconds - began[1]
            pace = (now - began[0]) / passed if passed > 0 else None
            if not is_slow and (is_slow := passed > 0 and now - began[0] > SLOW_SECONDS + SLOW_PACE * passed):
                share.measure()
                screen.note(share.explain_delay() or SLOW)
            show(lambda: describe(state, pace))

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


def print_result(
    recording: Recording, result: Result, *, as_json: bool = False, verbose: bool = False
) -> None:
    """Prints the result of a saved run, with the path of its report and the next step."""
    _print_error(result)
    recording.note_problems()
    folder, settings = recording.folder, recording.settings
    report = folder / run_files.REPORT
    addresses: dict[str, str] = recording.environment.get("addresses") or {}
    if as_json:
        more = {"report": str(report), "command": recording.command, "planted_bug": settings.planted_bug}
        screen.json(output.project(result, output.RUN, addresses=addresses, **more))
        return
    last = {"repeat": recording.command} if verbose else {}
    worst = [(each.checker, each.kind) for each in result.anomalies[:1]]
    if settings.system in DEFAULTS and ("linearizability", "stale-read") in worst:
        last["hint"] = "if your database allows stale reads, weaken `guarantees` in sunder.yaml"
    if (collected := folder / run_files.COLLECTED).is_dir():
        last["files"] = str(collected)
    last |= {"report": shorten_path(report)} if report.is_file() else {"folder": shorten_path(folder)}
    console.print_result(result, last | _choose_next_step(recording, result), verbose=verbose)
    for node, address in addresses.items():
        screen.out(f"running  {node}  {address}")
    if addresses:
        screen.out(f"remove   sunder reap {recording.environment.get('run_id', '')}".strip())


def _choose_next_step(recording: Recording, result: Result) -> dict[str, str]:
    from sunder.harness.reproduce.determinism import SAME

    if result.again not in (None, SAME):
        command = find_world(recording.settings.world).compares_with or "replay"
        return {
            "again": f"A SECOND RUN DIFFERED: {result.again}",
            "next": next_steps.make_command(command, recording.folder, recording.settings),
        }
    if result.verdict is Valid.INVALID:
        steps = next_steps.after_failure(recording.folder, recording.settings, recording.environment)
        return {"next": next(iter(steps.values())).command}
    if result.verdict is Valid.VALID or recording.environment.get("interrupted"):
        return {}
    if any(
        each.is_untested and each.obligation == result.subject for v in result.checks for each in v.proofs
    ):
        return {"next": "try a longer --time, or another --seed"}
    return {"next": f"remove that cause, and repeat: {recording.command}"}


def show_plan(settings: Settings) -> int:
    """Prints the faults that a run with these settings would inject."""

    assert settings.seed is not None
    test = make_test(settings)
    first = [] if test.script else [TimedFault(0, each) for each in test.first_crashes]
    screen.lines(fault_schedule.format_faults([*first, *choose_kind(test).plan_faults(test)]).rstrip())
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
