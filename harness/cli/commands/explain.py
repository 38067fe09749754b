"""`sunder explain`: says on one page what broke, what the failure needs, what led to it, and where to look next."""

import dataclasses
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from sunder.checkers.registry import CHECKERS
from sunder.checkers.verdict import Anomaly, Valid, Verdict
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
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.config import configuration
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.judging import run_files, sources
from sunder.harness.judging.archives import UNPACKED
from sunder.harness.judging.histories import FormatOptions, check_file
from sunder.harness.judging.resource_limits import ResourceLimits, TimeIsUp, at_most
from sunder.harness.planted_bugs import apply
from sunder.harness.results import recording, run_folder
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why import explanation
from sunder.harness.results.report.why.needs import Needs
from sunder.harness.results.run_folder import SavedRun
from sunder.history.history import History

OTHERS_MAX = 2
BUDGET = "4m"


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

    PATH is a saved run or history. Shows the witness, what the failure needs, the events that lead to it, and the
    commands that look closer. A run in simulated time is first repeated with changes, to find out which faults it needs.
    Its folder and its report keep these results. A capsule runs only with --budget. The exit code is that of `sunder check`.

    \b
        sunder explain runs/latest
        sunder explain runs/latest --budget 0 --json
        sunder explain runs/latest --checkers lost_writes --anomaly 2
    """
    seconds = 0 if budget in ("0", "0s") else positive_seconds("--budget", budget or BUDGET)
    place = sources.open_source(path)
    is_run = (place if place.is_dir() else place.parent).joinpath(run_files.SETTINGS).is_file()
    saved = run_folder.read_run(place) if is_run else None
    if saved:  # the commands that it prints need the user's paths too
        run_folder.refuse_links(saved.folder)
        chosen = configuration.read(own)
        withheld = tuple(each for each in saved.settings.withheld if each[0] not in chosen)
        saved = replace(
            saved, settings=replace(configuration.override(saved.settings, chosen), withheld=withheld)
        )
    checkers = checkers or (saved.settings.checkers if saved else None)
    with allowed.history():
        result = check_file(
            place, checkers or (), reading, partial=partial, allowed=allowed, progress=progress_on
        )
    found = sorted(((v, a) for v in result.checks for a in v.anomalies), key=lambda each: not each[0].judged)
    if not found:
        note_remarks(path, result)
        why = "" if result.verdict is Valid.VALID else f" ({result.message})"
        screen.json({}) if as_json else screen.prose(f"{path}: no anomaly was found{why}")
        return exits.OF[result.verdict]
    if number is not None and not 1 <= number <= len(found):
        raise UsageError(f"there is no anomaly {number}: {path} has anomalies 1 to {len(found)}")
    verdict, anomaly = found[(number or 1) - 1]
    evidence = explanation.Evidence() if saved is None else recording.read_evidence(saved)
    if saved and seconds and verdict.fails and (budget or _is_due(saved, evidence, anomaly)):
        if saved.settings.planted_bug is not None and apply.current() is None:
            from sunder.harness.cli.commands.run import repeat_with_bug

            return repeat_with_bug(saved.settings.planted_bug)
        try:
            new = _experiment(saved, verdict, anomaly, own, seconds, allowed)
            known = [*(each for each in evidence.needs if each.anomaly != new.anomaly), new]
            evidence = dataclasses.replace(evidence, needs=known)
            _save(saved, known, result.history)
        except UsageError as problem:
            screen.note(f"no experiment could run, so all of this is only clues: {problem}")
    note_remarks(path, result)
    with allowed.history(), allowed.step("explain"):
        page = _explain(saved, verdict, anomaly, result.history, evidence)
    if as_json:
        screen.json({"checker": verdict.checker, "kind": anomaly.kind, **msgspec.to_builtins(page)})
        return exits.OF[result.verdict]
    screen.prose(f"{number or 1}  {_name(verdict, anomaly)}")
    screen.lines("\n".join(explanation.write_text(page)))
    if number is None:
        for i, other in enumerate(found[1 : 1 + OTHERS_MAX], 2):
            screen.prose(f"{i}  {_name(*other)}")
        if more := len(found[1 + OTHERS_MAX :]):
            screen.prose(f"and {more:,} more anomalies")
    return exits.OF[result.verdict]


def _name(verdict: Verdict, anomaly: Anomaly) -> str:
    return (
        f"{verdict.checker}/{anomaly.kind}{'' if verdict.judged else ' (measured only)'}: {anomaly.message}"
    )


def _is_due(saved: SavedRun, evidence: explanation.Evidence, anomaly: Anomaly) -> bool:
    """Whether to experiment without being asked. A capsule may come from a stranger."""
    is_exact = find_world(saved.settings.world).deterministic and not saved.environment.get("interrupted")
    is_capsule = saved.folder.resolve().is_relative_to(UNPACKED.resolve())
    return (
        is_exact
        and not is_capsule
        and not any(each.anomaly == anomaly.message and each.attempts for each in evidence.needs)
    )


def _experiment(
    saved: SavedRun,
    verdict: Verdict,
    anomaly: Anomaly,
    own: dict[str, Any],
    seconds: float,
    allowed: ResourceLimits,
) -> Needs:
    """Raises UsageError if the run cannot be repeated."""
    from sunder.harness.reproduce import experiments, inputs
    from sunder.harness.reproduce.changes import note_changes

    source = inputs.read(saved.folder, allowed)
    world, key = find_world(source.settings.world), (verdict.checker, anomaly.kind, anomaly.key)
    if not world.deterministic:
        raise UsageError(f"runs {world.where} do not repeat exactly: use `sunder shrink`")
    if source.anomaly(key) is None:
        raise UsageError("the run itself was judged without this anomaly")
    settings = inputs.settings_in(source, world.name, own)
    note_changes(source)
    screen.note(f"experimenting {world.where} for at most {seconds:.0f} s; Ctrl-C shows what is known so far")
    try:
        # The simulator runs in this process, so a stranger's schedule must not take all its memory or time.
        with (
            allowed.memory() if world.simulated else nullcontext(),
            at_most(2 * seconds if world.simulated else None),
        ):
            found = experiments.find_needs(
                inputs.retune(source, own), settings, key, anomaly.message, seconds
            )
    except TimeIsUp:
        raise UsageError("one attempt takes longer than the budget: raise --budget") from None
    if found is None:
        raise UsageError("the failure has not shown again: see what `sunder replay` says")
    return found


def _save(saved: SavedRun, known: list[Needs], history: History) -> None:
    try:
        run_folder.write_file(saved.folder / run_files.NEEDS, msgspec.json.encode(known))
        recording.renew_report(saved, history)
    except OSError as problem:
        screen.note(f"{saved.folder} cannot keep these results: {problem.strerror}")


def _explain(
    saved: SavedRun | None,
    verdict: Verdict,
    anomaly: Anomaly,
    history: History,
    evidence: explanation.Evidence,
) -> explanation.Explanation:
    """First finds out which operations the proof needs, unless the checker has done that."""
    if not (verdict.judged and anomaly.without):
        from sunder.checkers.witness.minimal_witness import Examination
        from sunder.checkers.witness.subhistory import Source

        anomaly = Examination(Source(history), CHECKERS[verdict.checker]()).of(anomaly)
    run, began = RunData(history, [anomaly]), evidence.environment.get("began_ns")
    texts = run_folder.list_logs(saved.folder) if saved else {}
    logs = log_lines.read(texts, began if isinstance(began, int) else None, run.witness_times_ns)
    return explanation.explain(run, anomaly, logs.lines, evidence)
