"""Repeats a saved run in simulated time, and stops it at one moment for a look at a node."""

import dataclasses
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import FrameType

from msgspec.structs import replace

from sunder.harness.common import masking, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.core import execution
from sunder.harness.core.spec.test import Test
from sunder.harness.explain.decisive import PARTIAL
from sunder.harness.explain.stacks import Moment, Stacks, summarize
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import backtraces, replaying
from sunder.harness.reproduce.changes import find_first_difference, note_changed_inputs
from sunder.harness.reproduce.inputs import Input, Replay
from sunder.harness.worlds.lockstep.world import InspectedLockstep, Lockstep
from sunder.harness.worlds.simulator.inspection import InspectedSimulator
from sunder.history import capture
from sunder.history.capture import Awaited, Event
from sunder.history.durations import duration_seconds
from sunder.history.limits import printable
from sunder.lockstep import Inspection, InspectionHook, Stop

NO_THREAD = "The replay has met no thread that causes this event."
DIFFERS = "The replay has gone another way before this moment: see what `sunder replay` says."


def prepare(replay: Replay) -> Test:
    """Returns the test that repeats a run exactly. Raises UsageError unless it ran in lockstep or in the simulator."""
    source, test = replay.source, replay.build_test()
    began_ns = source.environment.get("began_ns")
    is_lockstep = isinstance(test.world, Lockstep) and isinstance(began_ns, int) and 0 < began_ns < 1 << 62
    if not (source.folder and (is_lockstep or test.world.simulated)):
        raise UsageError(
            "a debugger needs a run that repeats exactly: give the folder of a run in lockstep, "
            f"such as one of `{sh(t'sunder replay {source.name} --world lockstep')}`"
        )
    return test


def read_events(source: Input) -> list[Event]:
    """Returns the capture as a replay would make it, so with the secrets that the user has given again."""
    return _unmask(capture.read(source.folder / run_files.CAPTURE)) if source.folder else []


def _unmask(events: list[Event]) -> list[Event]:
    for each in events if masking.has_secrets() else ():
        if b"*" in each.content:
            each.content = masking.unmask_binary(each.content)
    return events


def choose_moment(
    source: Input, test: Test, text: str | None, find_decisive: Callable[[], Moment | None]
) -> Moment:
    """Reads a moment such as `n1@2.5s`. Without a time, it is the decisive one.

    Raises UsageError if the node or the time does not exist.
    """
    node, _, time = (text or "").partition("@")
    nodes = (*test.nodes, *test.supporting_nodes)
    if node and node not in nodes:
        raise UsageError(f"{text} names none of {', '.join(nodes)}: write it like {nodes[0]}@2.5s")
    if time:
        moment = Moment(node, _read_time(time))
        source.check_moment(time, moment.at_ns / 1e9)
    elif decisive := find_decisive():
        moment = decisive if node in ("", decisive.node) else Moment(node, decisive.at_ns)
    else:
        raise UsageError(f"{source.name} has no failure to stop at: add a moment such as {nodes[0]}@2.5s")
    if moment.node not in nodes:
        raise UsageError(f"no single node stands out: add one, as in {nodes[0]} or {nodes[0]}@2.5s")
    return moment


def _read_time(text: str) -> int:
    """Reports print seconds without their unit too."""
    try:
        seconds = float(text) if text.replace(".", "", 1).isdecimal() else duration_seconds(text)
    except ValueError as problem:
        raise UsageError(f"the time cannot be {text!r}: {problem}") from None
    if not (math.isfinite(seconds) and 0 <= seconds < 1e9):
        raise UsageError(f"the time cannot be {text!r}: choose one between 0s and the end of the run")
    return round(seconds * 1e9)


def plan_inspection(source: Input, moment: Moment, events: Sequence[Event]) -> Inspection:
    """Returns what makes a run in lockstep stop at a moment. `events` are those of its capture."""
    zero_ns = source.environment["began_ns"]
    return Inspection(node=moment.node, zero_ns=zero_ns, at_ns=moment.at_ns, event=_await(moment, events))


def _await(moment: Moment, events: Sequence[Event]) -> Awaited | None:
    return None if moment.event is None else Awaited.at(events, moment.event, moment.offset)


def replay(test: Test, hook: InspectionHook) -> Result:
    """Runs the whole test in lockstep, and stops on the way. Raises the UsageError of the hook's debugger."""
    fields = {each.name: getattr(test.world, each.name) for each in dataclasses.fields(test.world)}
    return _run(dataclasses.replace(test, world=InspectedLockstep(**fields, hook=hook)))


def simulate(
    test: Test, moment: Moment, events: Sequence[Event], arrive: Callable[[list[list[FrameType]]], None]
) -> Result:
    """Does the same in the simulator. `arrive` is that of `InspectedSimulator`, and must not raise an exception."""
    fields = {each.name: getattr(test.world, each.name) for each in dataclasses.fields(test.world)}
    event = _await(moment, events)
    world = InspectedSimulator(**fields, node=moment.node, at_ns=moment.at_ns, event=event, arrive=arrive)
    return _run(dataclasses.replace(test, world=world))


def _run(test: Test) -> Result:
    result = execution.run(test, keeps_evidence=True)
    if result.recorded.mistake:  # a run that is already invalid does not raise it
        raise UsageError(result.recorded.mistake)
    return result


class _Taken(BaseException):
    """Ends a replay that has given its stacks or files."""


def look(test: Test, hook: InspectionHook, events: Sequence[Event]) -> Result | None:
    """Like `replay`, but ends the run at its stop, and returns None, if it has been the same up to there."""
    wanted = hook.inspection

    def arrive(stop: Stop) -> None:
        hook.debugger(stop)
        if events and stop.recent == capture.hash_recent(events, wanted.node, wanted.at_ns or 0):
            raise _Taken
        screen.note("the replay goes on to its end, to find out whether it differs from the run")

    with suppress(_Taken):
        return replay(test, InspectionHook(wanted, arrive))
    screen.note(f"up to there, {wanted.node} has done the same as in the run")
    return None


def take_stacks(source: Input, test: Test, moment: Moment, events: Sequence[Event]) -> Stacks:
    """Replays a run once. If that gives no stack, the result says why. Raises UsageError if the run cannot be repeated."""
    found = Stacks(moment, lacks=NO_THREAD)
    if moment.node not in (*test.nodes, *test.supporting_nodes):
        raise UsageError(f"{printable(moment.node)} is no node of this run")
    if isinstance(events, capture.PartialCapture):
        return Stacks(moment, lacks=PARTIAL)
    recent: int | None = None

    def read_frames(stacks: list[list[FrameType]]) -> None:
        nonlocal found
        found = summarize(moment, "", [backtraces.read_simulated(each) for each in stacks])

    def read_core(stop: Stop) -> None:
        nonlocal found, recent
        found, recent = _read_core(moment, stop, cores), stop.recent
        raise _Taken

    if test.world.simulated:
        replayed = capture.unpack(simulate(test, moment, events, read_frames).recorded.capture)
        recent = capture.hash_recent(_unmask(replayed), moment.node, moment.at_ns)
    else:
        with scratch.folder("cores") as cores, suppress(_Taken):
            wanted = plan_inspection(source, moment, events)
            is_message = wanted.event is not None and wanted.event.event.is_message
            replay(
                test, InspectionHook(replace(wanted, cores=str(cores), lists_functions=is_message), read_core)
            )
    is_same = recent == capture.hash_recent(events, moment.node, moment.at_ns)
    return found if is_same else Stacks(moment, lacks=DIFFERS, may_improve=True)


def _read_core(moment: Moment, stop: Stop, cores: Path) -> Stacks:
    if stop.problem:
        return Stacks(
            moment,
            lacks=f"The core dump could not be written ({stop.problem}): free some space.",
            may_improve=True,
        )
    if moment.event is not None and not stop.thread:
        return Stacks(moment, lacks=NO_THREAD)
    if not stop.programs:
        return Stacks(moment, lacks=f"{moment.node} has no process at that moment.")
    program = stop.programs[0]
    try:
        threads, lacks = backtraces.read_threads(program, cores / str(program.pid), stop.thread)
    except UsageError as problem:
        return Stacks(moment, lacks=f"{problem}.", may_improve=True)
    found = summarize(moment, program.name, threads, [each.removeprefix("main.") for each in stop.functions])
    return replace(found, lacks=found.lacks or lacks, may_improve=bool(lacks))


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
    if source.history and (difference := find_first_difference(source.history, result.history)):
        screen.note(f"the first difference: {difference}")
    return False
