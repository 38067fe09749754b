"""Reads what the user wants to repeat (a run folder, a capsule, a schedule or a history), and checks that it can be run.

There are two steps, and each returns a finished value. `read` parses the files, and returns an `Input`: what has happened.
`plan_replay` adds the user's choices, and returns a `Replay`: what to run now, and in which world.
"""

from collections.abc import Mapping
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.loading import choose_system
from sunder.harness.config.objects import make_test, with_date, world_settings
from sunder.harness.config.registry import WORLDS, find_world, fitting, options_of_system
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import secrets
from sunder.harness.core.spec.planning import families_in
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import World
from sunder.harness.judging import run_files, sources
from sunder.harness.judging.failure import Failure, Same, list_failures
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.result import Result, build_result
from sunder.harness.judging.verdicts import judge
from sunder.harness.judging.windows import judge_windows
from sunder.harness.reproduce import capsule
from sunder.harness.reproduce.long_runs import read_excerpt
from sunder.harness.results import next_steps, run_folder, shrunk_runs
from sunder.harness.results.environment import UserFiles, read_label
from sunder.history import journal as journals
from sunder.history import limits
from sunder.history.history import History, Malformed
from sunder.history.op import OWN_SYSTEMS
from sunder.history.shape import ClientMeta
from sunder.history.stream import find_windowed_header
from sunder.nemeses import schedule as schedules
from sunder.nemeses.fault import SUPPORT_FAMILIES, Disruption
from sunder.nemeses.schedule import Schedule, TimedOp
from sunder.nemeses.target import LEADER, nodes_in
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.workload import Workload


class Input(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A schedule to repeat, and the facts that are known about its original run."""

    name: str
    settings: Settings
    """The settings of the original run. To replay it on real nodes, the user must choose those in `withheld` again."""
    schedule: Schedule
    result: Result | None = None
    """The result of the original run, if it is known."""
    history: History | None = None
    """The history of the original run, if it is known. Of a long run, only the part that the schedule repeats."""
    journal: bytes | None = None
    """The text of that history, to compare a replay with. None if the run was judged in windows."""
    folder: Path | None = None
    """The run folder that the schedule was read from, if any."""
    environment: dict[str, Any] = {}
    """What the original run has recorded about its code, its inputs and its machine."""

    @classmethod
    def of_replay(cls, settings: Settings, schedule: Schedule, result: Result) -> Input:
        """Describes a run in this process that has followed `schedule`."""
        return cls(
            name="the replay",
            settings=settings,
            schedule=schedule,
            result=result,
            history=result.history,
            environment={"scheduled": True},
        )

    @property
    def anomalies(self) -> tuple[Anomaly, ...]:
        """The anomalies of the original run, if they are known."""
        return self.result.anomalies if self.result else ()

    @property
    def was_scheduled(self) -> bool:
        """Whether the original run has itself followed a schedule, as replays and shrunk runs do."""
        return bool(self.environment.get("scheduled"))

    def list_failures(self) -> list[Failure]:
        """Returns the failures of the original run. The first is the one that a campaign or shrinking chose, else the worst."""
        found = list_failures(self.settings.system, self.result.checks if self.result else ())
        ordered = sorted(found, key=lambda each: each.severity)
        chosen = shrunk_runs.read_failure(self.environment)
        if chosen is None or not chosen.is_among(ordered, Same.SYMPTOM):
            return ordered
        return [chosen, *(each for each in ordered if not chosen.matches(each, Same.SYMPTOM))]

    def choose_failures(self, name: str | None) -> list[Failure]:
        """Returns the failures to look for: the first with this name (checker or checker/kind), or by default all of them.

        Raises UsageError if the original run shows no such failure.
        """
        if self.result is None:
            replay = sh(t"sunder replay {self.name}")
            raise UsageError(
                f"{self.name} does not say which failure to look for: run it with `{replay}`, or give a run folder"
            )
        if not (known := [each for each in self.list_failures() if each.select(self.anomalies)]):
            raise UsageError(
                f"{self.name} shows no failure, so there is nothing to shrink: choose a run that is invalid"
            )
        if name is None:
            return known
        if named := [
            each for each in self.anomalies if name in (each.checker, f"{each.checker}/{each.kind}")
        ]:
            return [Failure.of(self.settings.system, named[0])]
        names = dict.fromkeys(f"{each.checker}/{each.kind}" for each in self.anomalies)
        raise UsageError(f"{self.name} shows no {name!r}: choose one of {', '.join(names)}")

    def check_moment(self, flag: str, seconds: float) -> None:
        """Raises UsageError if the original run has ended by the time that this flag names."""
        if self.journal and self.history is not None and seconds >= (end := self.history.last_ns / 1e9):
            raise UsageError(f"{flag} is outside the run: choose a time between 0 and {end:.1f} s")


class Replay(msgspec.Struct, frozen=True, dict=True):
    """A saved run, with the settings for repeating it."""

    source: Input
    settings: Settings

    @property
    def world(self) -> type[World]:
        return find_world(self.settings.world)

    @cached_property
    def schedule(self) -> Schedule:
        """The schedule, adapted to the speed of the world. It stays as it is if the saved run has followed it there."""
        source = self.source
        if source.was_scheduled and self.settings.world == source.settings.world:
            return source.schedule
        return self.world.pace(source.schedule, source.history)

    @property
    def is_exact(self) -> bool:
        """Whether the replay should give the same history as the saved run."""
        is_same_world = self.settings.world == self.source.settings.world
        return bool(self.source.folder) and is_same_world and self.world.deterministic

    @property
    def repeats_from_seed(self) -> bool:
        """Whether the settings alone repeat the saved run exactly. They do not if that run has followed a schedule."""
        return self.is_exact and not self.source.was_scheduled

    def build_test(self) -> Test:
        """Returns the test that repeats the saved run most closely: from its seed if that works, else from its schedule."""
        return build_test(self.settings, None if self.repeats_from_seed else self.schedule)


def plan_replay(source: Input, own: Mapping[str, Any], world: str | None = None) -> Replay:
    """Prepares a saved run for `world`, by default for its own.

    `own` has the settings that only the user may choose, such as hosts, and options that replace the recorded ones. Raises
    UsageError if one is missing, or if the schedule cannot be run, for example because it names an unknown node.
    """
    settings = _choose_settings(source, world or source.settings.world, own)
    return Replay(override_tuning(source, own), settings)


# Reading


def read(path: Path, allowed: ResourceLimits | None = None) -> Input:
    """Reads a run folder, a capsule, a schedule or a history.

    Raises UsageError if it cannot be read, and MemoryError if it needs more memory than is allowed.
    """
    with (allowed or ResourceLimits()).memory():
        return _read(sources.open_source(path))


def _read(path: Path) -> Input:
    try:
        is_part_of_run = path.name in capsule.PARTS and (path.parent / run_files.SETTINGS).is_file()
        if is_part_of_run or not path.is_file():
            return _read_run_folder(run_folder.read_run(path))
        with limits.regular(path) as file:
            begin = file.read(4096)
        if schedules.FORMAT.encode() in begin:
            schedule = schedules.load_schedule(path)
            return Input(name=str(path), settings=settings_of(schedule), schedule=schedule)
        return _read_lone_history(path)
    except Malformed as problem:
        raise UsageError(str(problem)) from None
    except OSError as problem:
        raise UsageError(f"{path} cannot be read: {problem.strerror or problem}") from None


def _read_run_folder(run: run_folder.SavedRun) -> Input:
    run_folder.refuse_links(run.folder)
    file, history = run.folder / run_files.SCHEDULE, run_files.find_history(run.folder)
    if run.result is not None and not history.is_file():
        raise UsageError(
            f"{run.folder} has no {run_files.HISTORY}: run the test again with `{run_folder.repeating(run)}`"
        )
    if choose_system({"system": run.settings.system}, has_input=True):
        run = run_folder.read_run(run.folder)  # only now are the options of its database known
    try:
        _validate(run.settings)
    except UsageError as problem:
        raise _with_code(run, problem) from None
    recorded, journal = (None, None) if run.result is None else _read_history(history, run.result)
    if file.is_file():  # only a run that has followed a schedule saves one
        schedule = schedules.load_schedule(file)
    else:
        schedule = Schedule() if recorded is None else _schedule_in(recorded)
    return Input(
        name=str(run.folder),
        settings=with_families_of(run.settings, schedule),
        schedule=schedule,
        result=run.result,
        history=recorded,
        journal=journal,
        folder=run.folder,
        environment=run.environment,
    )


def _read_history(path: Path, result: Result) -> tuple[History, bytes | None]:
    """Returns the `history` and the `journal` of an `Input`."""
    return (read_excerpt(path, result), None) if find_windowed_header(path) else journals.read_with_text(path)


def _schedule_in(history: History) -> Schedule:
    """Returns the schedule of a history from a file. Raises Malformed if no run can have this schedule."""
    schedule = schedules.load_schedule(msgspec.json.encode(Schedule.from_history(history)))
    # The keys of windows are not those that the workload names.
    keys = [op.key for op in schedule.ops if isinstance(op.key, str)] if history.header.windows else []
    return replace(schedule, keys=tuple(dict.fromkeys(keys)))


def _read_lone_history(path: Path) -> Input:
    """Reads a history without its run folder. It is judged again, because its verdict was in that folder."""
    if find_windowed_header(path):
        (decision, history), journal = judge_windows(path), None
    else:
        history, journal = journals.read_with_text(path)
        decision = judge(history)
    if history.torn:
        raise UsageError(f"{path} is truncated: {history.torn}: give the run folder instead")
    result = build_result(decision, history)
    repeated = read_excerpt(path, result) if journal is None else history
    schedule = _schedule_in(repeated)
    source = Input(name=str(path), settings=settings_of(schedule), schedule=schedule, result=result)
    return replace(source, history=repeated, journal=journal, environment=read_label(path))


def of_schedule(content: Schedule | Mapping[str, Any], world: str | None = None) -> Input:
    """Reads a schedule and prepares it for a run in `world`, by default in its own.

    Removes the planted bug from the settings. Raises UsageError if the schedule is not valid.
    """
    try:
        schedule = schedules.load_schedule(msgspec.json.encode(content))
        here = replace(settings_of(schedule), world=world or schedule.world, planted_bug=None)
        return Input(name="the schedule", schedule=schedule, settings=here)
    except Malformed as problem:
        raise UsageError(str(problem)) from None


def override_tuning(source: Input, own: Mapping[str, Any]) -> Input:
    """Writes the user's tuning options into the schedule. Otherwise, its recorded options would win."""
    overrides = {"options": configuration.read(own).get("options", ())}
    settings = configuration.override(source.settings, overrides)
    known, names = options_of_system(settings.system) or {}, dict[str, Any](overrides["options"])
    written = configuration.written_options(settings, names)
    if not (tuning := {name: written[name] for name in names if name in known and known[name].is_tuning}):
        return source
    config = source.schedule.config
    config = {**config, "options": {**config.get("options", {}), **tuning}}
    return replace(source, schedule=replace(source.schedule, config=config))


def _choose_settings(source: Input, world: str, own: Mapping[str, Any]) -> Settings:
    configuration.must_exist("world", world)
    overrides = configuration.read(own)
    held = dict(source.settings.withheld)
    of_worlds = {setting for each in WORLDS.values() for setting in world_settings(each)}
    unused = of_worlds - world_settings(WORLDS[world]).keys()
    system, known = source.settings.system, options_of_system(source.settings.system) or {}
    options = fitting(((name, None) for name in configuration.list_withheld_options(held)), system, world)
    if not options:
        unused.add("options")
    if missing := {key: text for key, text in held.items() if key not in {*overrides, *unused}}:
        raise configuration.must_repeat(source.name, missing)
    for name, _ in options:
        if name in known and name not in dict[str, Any](overrides["options"]):
            raise UsageError(
                f"{source.name} ran with the option {name}, so another database would be tested without it: "
                f"add --option {name}=VALUE"
            )
    if system not in OWN_SYSTEMS:
        # Only now are all options known. One that the file has may need one that the user has added, such as a release.
        added = {"options": fitting(overrides.get("options", ()), system, source.settings.world)}
        configuration.validate(configuration.override(source.settings, added), elsewhere=True)
    settings = with_date(configuration.override(source.settings, {**overrides, "world": world}))
    configuration.check_names(settings)
    configuration.check_world_settings(settings)
    test = make_test(settings, source.schedule)
    secrets.require_variables(test, source.environment.get(secrets.VARIABLES, ()))
    if source.folder and (source.folder / run_files.CLIENT).is_dir():
        secrets.require_in_files([*plugins.list_test_files(), *map(Path, filter(None, [settings.compose]))])
    secrets.add_secrets(test)
    for problem in chain(test.world.problems(test), test.world.missing(test.database)):
        raise UsageError(problem)
    for problem in test.database.problems():
        raise UsageError(f"{source.name}: {problem}")
    check_schedule(source.name, source.schedule, test)
    return settings


def _validate(settings: Settings) -> None:
    """Checks the settings of a file. If they may lack options that only the user can add, `plan_replay` checks the rest."""
    if settings.world not in WORLDS:
        raise UsageError(
            f"the run cannot be repeated, because sunder has no world {settings.world!r}: "
            "if a plugin provides it, add --plugin; otherwise run the test again in another world"
        )
    configuration.check_names(settings)
    if settings.system in OWN_SYSTEMS:
        configuration.validate(settings, elsewhere=True)


def _with_code(run: run_folder.SavedRun, problem: UsageError) -> UsageError:
    """If a plugin of the run is missing, returns an error that says where to get it.

    sunder does not load a copy itself, because a stranger may have written it.
    """
    for name in plugins.missing(run.plugins):
        if (copy := run.folder / run_files.CLIENT / f"{name}.txt").is_file():
            files = sorted(copy.parent.rglob("*.txt"))
            others = ", ".join(str(each.relative_to(copy.parent)) for each in files if each != copy)
            more = others and f". Also read {others} in that folder, and save them next to it without .txt"
            lacking = f". Ask the sender for {', '.join(run.not_copied)}" if run.not_copied else ""
            return UsageError(
                f"{run.folder} needs the code in {copy}: read it, save it as {sh(t'{name}')}, and add --plugin {sh(t'{name}')}"
                + limits.short(more + lacking, 1000)
            )
    if missing := plugins.missing(run.plugins):
        flags, commit = next_steps.loading(missing), UserFiles.of(run.environment).describe_commit()
        return UsageError(
            f"{run.folder} needs {limits.short(', '.join(missing))}, which it does not contain: add{flags} in a "
            f"checkout of the project{commit}, or ask for a capsule that was packed with --files"
        )
    return problem


def of_result(result: Result) -> Input:
    """Returns the run that has this result. Raises UsageError if it comes from no run."""
    if result.folder is not None:
        return read(result.folder)
    source = of_schedule(result.schedule)
    history, journal = (result.history, result.recorded.journal) if result.recorded.journal else (None, None)
    return replace(source, name="the run", result=result, history=history, journal=journal)


def settings_of(schedule: Schedule) -> Settings:
    """Returns the settings that the schedule was made with. Raises Malformed if they are not valid."""
    config = {k: v for k, v in schedule.config.items() if k != "faults"}
    try:
        if isinstance(config.get("options"), dict):
            # Leave out the store's constants, whose names have a dot, because the run reads them directly from the
            # schedule.
            options = cast("dict[str, Any]", config["options"])
            config["options"] = {name: v for name, v in options.items() if "." not in name}
        about = {"world": schedule.world, "system": schedule.system, "seed": schedule.seed}
        choose_system(about, has_input=True)
        settings = configuration.read_saved_settings({**config, **about}, source="its config")
        _validate(settings)
        if schedule.workload not in ("", settings.workload):
            raise UsageError(
                f"its `workload` is {schedule.workload}, but its `config` names the workload {settings.workload}: "
                "name the same workload in both"
            )
    except UsageError as problem:
        raise Malformed(f"the schedule cannot be run: {problem}") from None
    return with_families_of(settings, schedule)


def with_families_of(settings: Settings, schedule: Schedule) -> Settings:
    """Adds the fault families of a schedule to the settings, so that the run heals and judges these faults too.

    The settings lack some of these families if users have added faults to the schedule by hand.
    """
    more = sorted(families_in(schedule.faults) - set(settings.nemesis))
    return replace(settings, nemesis=(*settings.nemesis, *more)) if more else settings


# Checking schedules, which users may have written by hand


class _Meta(ClientMeta):
    """The fields that the `meta` of a scheduled operation may have."""

    back: int = 0
    offset: int = 0


class _CartMeta(_Meta, kw_only=True):
    id: int


def check_schedule(name: str, schedule: Schedule, test: Test) -> None:
    """Raises UsageError for the first operation or fault that cannot be run. `name` is the schedule's name in the message."""
    for i, op in enumerate(schedule.ops):
        if wrong := _wrong_operation(op, test.workload):
            raise UsageError(f"{name}: operation {i}: {wrong}")
    for i, fault in enumerate(schedule.faults):
        only_serving = isinstance(fault.fault, Disruption) and fault.fault.family not in SUPPORT_FAMILIES
        nodes = test.nodes if only_serving else test.all_nodes
        for node in nodes_in(fault.fault):
            if node not in nodes and node != LEADER:
                raise UsageError(f"{name}: fault {i}: {refuse_unknown('node', node, nodes)}")


def _wrong_operation(op: TimedOp, workload: Workload) -> str:
    if op.f not in workload.operations:
        return str(refuse_unknown(f"operation of {workload.name}", op.f, workload.operations))
    key, value, meta = str, int, _CartMeta if workload.name == "cart" else _Meta
    if op.f == workload.final_f:
        value, meta = Any, _Meta
    if isinstance(workload, PassThrough):
        key, value = str | None, workload.values[op.f]
    try:
        msgspec.convert((op.key, op.value, op.meta), tuple[key, value, meta])
    except msgspec.ValidationError as problem:
        return f"{op.f} has the key {op.key!r}, the value {op.value!r} and the meta {op.meta}: {problem}"
    return ""
