"""Repeats a saved run in lockstep, and stops it at one moment for a look at a node."""

import dataclasses
import math

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import build_test
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.core.spec.test import Test
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import replaying
from sunder.harness.reproduce.changes import find_first_difference, note_changed_inputs
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why import decisive
from sunder.harness.results.report.why.case import Case
from sunder.harness.worlds.lockstep.world import InspectedLockstep, Lockstep
from sunder.history import capture
from sunder.history.durations import duration_seconds
from sunder.history.limits import printable
from sunder.lockstep import Inspection, InspectionHook


def prepare(source: Input, settings: Settings) -> Test:
    """Returns the test that repeats a run exactly. Raises UsageError unless it ran in lockstep."""
    test = build_test(
        settings, None if replaying.repeats_from_seed(source, settings) else source.pace(settings.world)
    )
    began_ns = source.environment.get("began_ns")
    if not (isinstance(test.world, Lockstep) and isinstance(began_ns, int) and 0 < began_ns < 1 << 62):
        raise UsageError(
            "a debugger needs real processes that repeat exactly: give the folder of a run in lockstep, "
            f"such as one of `sunder replay {source.name} --world lockstep`"
        )
    return test


def choose_moment(source: Input, test: Test, moment: str | None) -> Inspection:
    """Reads a moment such as `n1@2.5s`. By default, it is that of the wrong answer, on the node that sends it.

    Raises UsageError if the node or the time does not exist.
    """
    node, _, time = (moment or "").partition("@")
    nodes, output = (*test.nodes, *test.supporting_nodes), b""
    if node and node not in nodes:
        raise UsageError(f"{moment} names none of {', '.join(nodes)}: write it like {nodes[0]}@2.5s")
    if time:
        at_ns = _read_time(time)
        source.check_moment(time, at_ns / 1e9)
    elif (history := source.read_history()) and source.result and (anomalies := source.result.anomalies):
        events = capture.read(source.folder / run_files.CAPTURE) if source.folder else []
        found = decisive.find(Case(RunData(history, anomalies[:1]), anomalies[0], events))
        node, at_ns = node or found.node, found.at_ns
        if found.event is not None and node == found.node:
            output = events[found.event].content
    else:
        raise UsageError(
            f"{source.name} has no wrong answer to stop at: add a moment such as {nodes[0]}@2.5s"
        )
    if node not in nodes:
        raise UsageError(f"no single node stands out: add one, as in {nodes[0]} or {nodes[0]}@2.5s")
    return Inspection(node=node, zero_ns=source.environment["began_ns"], at_ns=at_ns, output=output)


def _read_time(text: str) -> int:
    """Reports print seconds without their unit too."""
    try:
        seconds = float(text) if text.replace(".", "", 1).isdecimal() else duration_seconds(text)
    except ValueError as problem:
        raise UsageError(f"the time cannot be {text!r}: {problem}") from None
    if not (math.isfinite(seconds) and 0 <= seconds < 1e9):
        raise UsageError(f"the time cannot be {text!r}: choose one between 0s and the end of the run")
    return round(seconds * 1e9)


def replay(test: Test, hook: InspectionHook) -> Result:
    """Runs the whole test, and stops on the way. Raises the UsageError of the hook's debugger."""
    fields = {each.name: getattr(test.world, each.name) for each in dataclasses.fields(test.world)}
    result = execution.run(dataclasses.replace(test, world=InspectedLockstep(**fields, hook=hook)))
    if result.recorded.mistake:  # a run that is already invalid does not raise it
        raise UsageError(result.recorded.mistake)
    return result


def compare(source: Input, result: Result) -> bool:
    """Prints whether a replay was the same as the saved run. Returns False if it has not even shown its failure."""
    if result.recorded.trace == source.environment.get("trace"):
        screen.note("the replay was the same as the run, byte for byte")
        return True
    note_changed_inputs(source.environment, result)
    if replaying.has_same_anomaly(result, source):
        screen.note(
            "the replay differed from the run, but has shown the same failure, perhaps at another time"
        )
        return True
    screen.note(
        "the replay has gone another way, so you may have seen another state: see what `sunder replay` says"
    )
    if (history := source.read_history()) and (difference := find_first_difference(history, result.history)):
        screen.note(f"the first difference: {printable(difference)}")
    return False
