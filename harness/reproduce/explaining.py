"""Adds to the explanation of a saved run what only a replay can show."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from sunder.harness.core.spec.test import Test
from sunder.harness.explain import decisive, explanation
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.explain.stacks import Moment, Stacks
from sunder.harness.judging import run_files
from sunder.harness.reproduce import debugging, inputs
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results import recording, run_folder
from sunder.harness.results.shrunk_runs import choose_anomaly
from sunder.history import versions
from sunder.history.capture import Event

SAVED_MAX = 8
SUMMARY_LINES = 4


def find_decisive(source: Input, events: Sequence[Event]) -> Moment | None:
    """Returns the decisive moment of a run's main failure. Its node is "" if none stands out."""
    if not (examined := _examine(source, events)):
        return None
    case, finding = examined
    return explanation.find_moment(case, finding) or Moment(finding.node, finding.at_ns)


def _examine(source: Input, events: Sequence[Event]) -> tuple[Case, Finding] | None:
    history, others = source.history, [*source.anomalies]
    if not (history and others):
        return None
    anomaly = others.pop(choose_anomaly(source.environment, others))
    # Only a run on real nodes has polls, and it cannot be replayed.
    return decisive.examine(RunData(history, [anomaly, *others]), anomaly, others, events, polls=(), lines=())


def prepare_replay(source: Input, own: Mapping[str, Any]) -> tuple[Input, Test]:
    """Adds the user's `own` settings to a run, and builds its test. Raises UsageError if it cannot be repeated."""
    replay = inputs.plan_replay(source, own)
    return replay.source, debugging.prepare(replay)


def save_stacks(folder: Path, new: Stacks) -> None:
    """Raises OSError."""
    known = [each for each in run_folder.read_stacks(folder) if each.moment != new.moment]
    content = run_folder.encode_items(versions.STACKS, [*known, new][-SAVED_MAX:])
    run_folder.write_file(folder / run_files.STACKS, content)


def summarize(source: Input, own: Mapping[str, Any]) -> tuple[str, list[str]]:
    """Returns the decisive sentence of a run's failure, and the first lines of its stack. The run's report gets them too.

    Raises UsageError if the run cannot be repeated, and OSError if its folder cannot be written.
    """
    assert source.folder is not None, source
    examined = _examine(source, events := debugging.read_events(source))
    if not (examined and (moment := explanation.find_moment(*examined))):
        return "", []
    case, finding = examined
    save_stacks(source.folder, taken := debugging.take_stacks(*prepare_replay(source, own), moment, events))
    recording.renew_report(run_folder.read_run(source.folder), case.run.history)
    lines = [*taken.write_lines()][:SUMMARY_LINES] if taken.frames or taken.groups else []
    return next(iter(finding.clues), ""), lines
