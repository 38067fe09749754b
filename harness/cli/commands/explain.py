"""`sunder explain`: says on one page what broke, what the failure needs, what led to it, and where to look next."""

import dataclasses
import os
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext, suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec
from msgspec.structs import replace

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Anomaly, Valid
from sunder.harness.cli.commands.check import note_remarks, progress_on
from sunder.harness.cli.options import (
    FILE,
    option,
    with_checkers,
    with_format,
    with_json,
    with_limits,
    with_partial,
    with_plugins,
)
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import MachineProblem, UsageError, positive_seconds
from sunder.harness.common.wording import clock
from sunder.harness.config import configuration
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.explain import explanation
from sunder.harness.explain.explanation import Evidence, Explanation
from sunder.harness.explain.needs import Needs
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.explain.stacks import Moment, Stacks
from sunder.harness.judging import run_files, sources
from sunder.harness.judging.archives import UNPACKED
from sunder.harness.judging.failure import Failure, find_again
from sunder.harness.judging.histories import FormatOptions, check_file
from sunder.harness.judging.resource_limits import ResourceLimits, TimeIsUp, at_most
from sunder.harness.judging.result import Result
from sunder.harness.results import next_steps, recording, run_folder, shrunk_runs
from sunder.harness.results.run_folder import SavedRun
from sunder.history import versions
from sunder.history.plural import count
from sunder.machine.disk.sabotage import SABOTAGE, explain_sabotage

OTHERS_MAX = 2
BUDGET, STACK_SECONDS = "4m", 240

UNASKED = "A capsule or an interrupted run is repeated only if you ask for it: add `--budget 1m`."

_note_once = cache(screen.note)


@click.command(cls=WithSettings, takes=is_users_choice)
@click.argument("path", type=FILE, metavar="PATH")
@with_plugins
@with_checkers
@option("--anomaly number", "number of the anomaly  [default: the worst]", "N", type=int)
@option(
    "--budget",
    f"time for new experiments, or 0 for none  [default: {BUDGET}, once for each anomaly]",
    "DURATION",
)
@with_json
@with_partial
@with_limits
@with_format
def explain(
    path: Path,
    checkers: tuple[str, ...] | None,
    number: int | None,
    budget: str | None,
    as_json: bool,
    partial: bool,
    allowed: ResourceLimits,
    reading: FormatOptions,
    **own: Any,
) -> int:
    """Say why a run is red.

    PATH is a saved run or history. Shows the witness, the decisive event with its stack, what the failure needs, and the
    events that lead to it. If the failure was shrunk, it explains the small run. A run in simulated time is repeated once
    for the stack, and then with changes, to find out which faults it needs. Its folder and its report keep these results.
    A capsule runs only with a --budget above 0. The exit code is that of `sunder check`.

    \b
        sunder explain runs/latest
        sunder explain runs/latest --budget 0 --json
        sunder explain runs/latest --checkers lost_writes --anomaly 2
    """
    seconds = 0 if budget in ("0", "0s") else positive_seconds("--budget", budget or BUDGET)
    place = sources.open_source(path)
    is_run = (place if place.is_dir() else place.parent).joinpath(run_files.SETTINGS).is_file()
    saved = _adopt(run_folder.read_run(place), own) if is_run else None

    def check(place: Path) -> Result:
        names = checkers or (saved.settings.checkers if saved else None) or ()
        with allowed.history():
            return check_file(place, names, reading, partial=partial, allowed=allowed, progress=progress_on)

    result = check(place)
    found = _list_anomalies(result)
    code = exits.OF[result.verdict]
    if not found:
        note_remarks(path, result)
        why = "" if result.verdict is Valid.VALID else f" ({result.message})"
        screen.json({}) if as_json else screen.prose(f"{path}: no anomaly was found{why}")
        return code
    if number is not None and not 1 <= number <= len(found):
        raise UsageError(f"there is no anomaly {number}: {path} has anomalies 1 to {len(found)}")
    chosen = number - 1 if number else shrunk_runs.choose_anomaly(saved.environment if saved else {}, found)
    subject, small = _Subject(saved, result, found[chosen]), None
    if saved and not (number or checkers or _is_capsule(saved)):
        small = shrunk_runs.find(saved, Failure.of(saved.settings.system, subject.anomaly))
    if small and (shown := _list_anomalies(checked := check(small.folder))):
        anomaly = shown[shrunk_runs.choose_anomaly(small.environment, shown)]
        subject = _Subject(_adopt(small, own), checked, anomaly)
    page = _investigate(subject, own, allowed, seconds, is_asked=bool(budget and seconds))
    note_remarks(path, result)
    if sabotage := explain_sabotage(result.history.header.config.get(SABOTAGE)):
        screen.note(sabotage)
    where = os.path.relpath(small.folder) if small and subject.saved is not saved else None
    if as_json:
        named = {"checker": subject.anomaly.checker, "kind": subject.anomaly.kind, "small_run": where}
        screen.json(named | msgspec.to_builtins(page))
        return code
    if where:
        screen.lines(f"This explains the small run {where}. For the whole run, add `--anomaly {chosen + 1}`.")
    screen.prose(f"{chosen + 1}  {_name(subject.result, subject.anomaly)}")
    screen.lines("\n".join(explanation.write_text(page)))
    others = [] if number or where else [(i, each) for i, each in enumerate(found, 1) if i != chosen + 1]
    for i, other in others[:OTHERS_MAX]:
        screen.prose(f"{i}  {_name(result, other)}")
    if more := len(others[OTHERS_MAX:]):
        screen.prose(f"and {count(more, 'more anomaly', 'more anomalies')}")
    return code


class _Subject(NamedTuple):
    """The anomaly to explain, and its run."""

    saved: SavedRun | None
    result: Result
    anomaly: Anomaly


def _investigate(
    subject: _Subject, own: dict[str, Any], allowed: ResourceLimits, seconds: float, *, is_asked: bool
) -> Explanation:
    """Repeats the run for what its folder lacks."""
    saved = subject.saved
    evidence = known = Evidence() if saved is None else recording.read_evidence(saved)
    with allowed.history(), allowed.step("explain"):
        explain_with = _prepare(subject)
        page = explain_with(evidence)
    if not (saved and subject.anomaly in subject.result.anomalies):
        return page
    if not (is_asked or _may_run_unasked(saved)):
        is_missing = page.moment and not page.stacks
        evidence = dataclasses.replace(evidence, no_stack=UNASKED) if is_missing else evidence
    else:
        is_tested = any(each.is_about(subject.anomaly) and each.attempts for each in evidence.needs)
        experiments = seconds > 0 and (is_asked or not is_tested)
        moment = page.moment if not page.stacks or page.stacks.may_improve else None
        if experiments or moment:
            from sunder.harness.cli.commands.run import restart_with_bug

            restart_with_bug(saved.settings.planted_bug)
        with suppress(KeyboardInterrupt):
            if moment:
                evidence = _add_stacks(saved, evidence, moment, own, allowed)
            if experiments:
                evidence = _add_needs(saved, evidence, subject, own, seconds, allowed)
        if evidence is not known:
            with _saving(saved):
                recording.renew_report(saved, subject.result.history)
    with allowed.history(), allowed.step("explain"):
        return page if evidence is known else explain_with(evidence)


def _adopt(saved: SavedRun, own: dict[str, Any]) -> SavedRun:
    """Adds the user's own settings to a run. The commands on the page need the user's paths too."""
    run_folder.refuse_links(saved.folder)
    chosen = configuration.read(own)
    withheld = tuple(each for each in saved.settings.withheld if each[0] not in chosen)
    return replace(saved, settings=replace(configuration.override(saved.settings, chosen), withheld=withheld))


def _list_anomalies(result: Result) -> list[Anomaly]:
    """Unlike `Result.anomalies`, includes those that are only measured. They come last."""
    return [each for v in sorted(result.checks, key=lambda v: not v.judged) for each in v.anomalies]


def _name(result: Result, anomaly: Anomaly) -> str:
    note = "" if anomaly in result.anomalies else " (measured only)"
    return f"{anomaly.checker}/{anomaly.kind}{note}: {anomaly.message}"


def _is_capsule(saved: SavedRun) -> bool:
    return saved.folder.resolve().is_relative_to(UNPACKED.resolve())


def _may_run_unasked(saved: SavedRun) -> bool:
    """A capsule may come from a stranger."""
    is_exact = find_world(saved.settings.world).deterministic and not saved.environment.get("interrupted")
    return is_exact and not _is_capsule(saved)


def _add_stacks(
    saved: SavedRun, evidence: Evidence, moment: Moment, own: dict[str, Any], allowed: ResourceLimits
) -> Evidence:
    from sunder.harness.reproduce import debugging, explaining, inputs

    test = None
    try:
        source = inputs.read(saved.folder, allowed)
        with _confining(saved, allowed, None), at_most(STACK_SECONDS):
            source, test = explaining.prepare_replay(source, own)
            screen.note(
                f"replaying up to {clock(moment.at_ns)} for the stack; Ctrl-C shows the page without it"
            )
            new = debugging.take_stacks(source, test, moment, evidence.events)
        with _saving(saved):
            explaining.save_stacks(saved.folder, new)
    except (UsageError, MachineProblem) as problem:
        lacks = f"The run could not be repeated: {' '.join(str(problem).split()).rstrip('.')}."
        if test is None and (command := next_steps.complete_explain(saved)):
            lacks += f"\nThen run: {command}"
        new = Stacks(moment, lacks=lacks)
    except TimeIsUp:
        new = Stacks(moment, lacks="The replay takes too long: `sunder debug --stacks` waits for it.")
    return dataclasses.replace(evidence, stacks=[new])


def _add_needs(
    saved: SavedRun,
    evidence: Evidence,
    subject: _Subject,
    own: dict[str, Any],
    seconds: float,
    allowed: ResourceLimits,
) -> Evidence:
    try:
        new = _experiment(saved, subject.anomaly, own, seconds, allowed)
    except UsageError as problem:
        screen.note(f"no experiment could run, so all of this is only clues: {problem}")
        return evidence
    known = [*(each for each in evidence.needs if not each.is_about(subject.anomaly)), new]
    with _saving(saved):
        run_folder.write_file(saved.folder / run_files.NEEDS, run_folder.encode_items(versions.NEEDS, known))
    return dataclasses.replace(evidence, needs=known)


@contextmanager
def _confining(saved: SavedRun, allowed: ResourceLimits, seconds: float | None) -> Generator[None]:
    """The simulator runs in this process, so a stranger's schedule must not take all its memory or time."""
    is_simulated = find_world(saved.settings.world).simulated
    with allowed.memory() if is_simulated else nullcontext(), at_most(seconds if is_simulated else None):
        yield


def _experiment(
    saved: SavedRun,
    anomaly: Anomaly,
    own: dict[str, Any],
    seconds: float,
    allowed: ResourceLimits,
) -> Needs:
    """Raises UsageError if the run cannot be repeated."""
    from sunder.harness.reproduce import experiments, inputs
    from sunder.harness.reproduce.changes import note_changes

    source = inputs.read(saved.folder, allowed)
    world = find_world(source.settings.world)
    if not world.deterministic:
        raise UsageError(f"runs {world.where} do not repeat exactly: use `sunder shrink`")
    if not (original := find_again(source.settings.system, anomaly, source.anomalies)):
        raise UsageError("the run itself was judged without this anomaly")
    replay = inputs.plan_replay(source, own)
    note_changes(source)
    screen.note(f"experimenting {world.where} for at most {seconds:.0f} s; Ctrl-C shows what is known so far")
    try:
        with _confining(saved, allowed, 2 * seconds):
            found = experiments.find_needed_faults(replay, original, seconds)
    except TimeIsUp:
        raise UsageError("one attempt takes longer than the budget: raise --budget") from None
    if found is None:
        raise UsageError("the failure has not shown again: see what `sunder replay` says")
    return found


@contextmanager
def _saving(saved: SavedRun) -> Generator[None]:
    """Prints an error instead of raising it, so that a read-only folder still gets its explanation."""
    try:
        yield
    except OSError as problem:
        _note_once(f"{saved.folder} cannot keep these results: {problem.strerror}")


def _prepare(subject: _Subject) -> Callable[[Evidence], Explanation]:
    """First finds out which operations the proof needs, unless the checker has done that."""
    saved, result, anomaly = subject
    history, others = result.history, [each for each in result.anomalies if each is not anomaly]
    if not (anomaly in result.anomalies and anomaly.without):
        from sunder.checkers.witness.minimal_witness import Examination
        from sunder.checkers.witness.subhistory import Source

        anomaly = Examination(Source(history), CHECKERS[anomaly.checker]()).of(anomaly)
    run, began = RunData(history, [anomaly, *others]), saved and saved.environment.get("began_ns")
    texts = run_folder.list_logs(saved.folder) if saved else {}
    logs = log_lines.read(texts, began if isinstance(began, int) else None, run.witness_times_ns)
    return lambda evidence: explanation.explain(run, anomaly, logs.lines, evidence, others)
