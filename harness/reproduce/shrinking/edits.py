"""Makes a schedule smaller or simpler in one way. Each function returns a new schedule."""

from collections.abc import Collection, Iterable, Iterator

from msgspec.json import encode
from msgspec.structs import asdict, replace

from sunder.harness.config.configuration import encode_settings
from sunder.harness.config.objects import read_tuning
from sunder.harness.config.registry import options_of_system
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.conditions import covers, list_tuned, name_fault
from sunder.history.history import History
from sunder.nemeses import pacing
from sunder.nemeses.fault import FAULTS, Disruption, Settle, tag_of
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.nemeses.target import nodes_in, resolve_targets
from sunder.workloads import find_workload


def in_order(schedule: Schedule) -> list[pacing.Event]:
    """Returns the events by time."""
    return sorted(schedule.events, key=lambda event: (event.time, event.order))


def without(schedule: Schedule, gone: Iterable[pacing.Event]) -> Schedule:
    def identify(event: pacing.Event) -> bytes:
        return encode(replace(event, after=()))  # earlier removals may have changed what it waits for

    ids = {*map(identify, gone)}
    left = replace(
        schedule,
        ops=tuple(o for o in schedule.ops if identify(o) not in ids),
        faults=tuple(f for f in schedule.faults if identify(f) not in ids),
    )
    return pacing.reconnect_events(left, schedule)


def cut(schedule: Schedule, end_ns: int, begin_ns: int = 0) -> Schedule:
    """Keeps the events between two times, both included. The result begins at 0."""
    part = without(schedule, [each for each in schedule.events if not begin_ns <= each.time <= end_ns])
    moved = pacing.change_events(part, lambda event: {"time": event.time - begin_ns})
    questions = tuple(ns - begin_ns for ns in schedule.leader_questions if begin_ns <= ns <= end_ns)
    return replace(moved, end=max(0, min(end_ns, schedule.end) - begin_ns), leader_questions=questions)


def keep_played(schedule: Schedule, history: History) -> Schedule:
    """Ends a schedule where a run of it has stopped at its failure. Returns the same schedule if the run went on to its end."""
    if not history.is_stopped:
        return schedule
    if not (rest := pacing.list_unplayed(schedule, history)):
        return replace(schedule, fails_fast=True)
    end_ns = min(each.time for each in rest)
    questions = tuple(ns for ns in schedule.leader_questions if ns <= end_ns)
    played = without(schedule, rest)
    return replace(played, end=min(end_ns, schedule.end), leader_questions=questions, fails_fast=True)


def remove_last_settle(schedule: Schedule) -> Schedule:
    """Ends the schedule before the checks of its last round. The end of a run checks the cluster anyway."""
    match in_order(schedule)[-1:]:
        case [TimedFault(fault=Settle()) as last]:
            return replace(without(schedule, [last]), end=last.time)
        case _:
            return schedule


def read_all_used_keys(schedule: Schedule) -> Schedule:
    """Adds the keys of the operations to those of the final reads, if the schedule names any."""
    used = (op.key for op in schedule.ops if isinstance(op.key, str))
    return replace(schedule, keys=(*dict.fromkeys((*schedule.keys, *used)),)) if schedule.keys else schedule


def shorten_pauses(schedule: Schedule, pause_ns_max: int) -> Schedule:
    return pacing.change_gaps(schedule, lambda _, gap_ns: min(gap_ns, pause_ns_max))


def simplify_operation(schedule: Schedule, number: int) -> Iterator[Schedule]:
    """Yields the schedule with smaller versions of an operation, if its workload knows any."""
    op = schedule.ops[number]
    for value in find_workload(schedule.workload).simplify(op.f, op.value):
        smaller = replace(op, value=value)
        yield replace(schedule, ops=(*schedule.ops[:number], smaller, *schedule.ops[number + 1 :]))


def change_fault(schedule: Schedule, number: int, **fields: object) -> Schedule:
    faults = [*schedule.faults]
    faults[number] = replace(faults[number], fault=replace(faults[number].fault, **fields))
    return replace(schedule, faults=tuple(faults))


def remove_kind(schedule: Schedule, name: str) -> Schedule:
    """Removes the faults of one kind, and the heals that only they need."""
    rest = without(schedule, [each for each in schedule.faults if name_fault(each.fault) == name])
    before, after = (
        {each.fault.heal for each in one.faults if isinstance(each.fault, Disruption)}
        for one in (schedule, rest)
    )
    return without(rest, [each for each in rest.faults if type(each.fault) in before - after])


def replace_kind(schedule: Schedule, name: str, other: str) -> Schedule:
    def convert(event: TimedFault) -> TimedFault:
        fields = asdict(event.fault)
        kept = {field: fields[field] for field in FAULTS[other].__struct_fields__ if field in fields}
        return replace(event, fault=FAULTS[other](**kept))

    faults = (convert(each) if name_fault(each.fault) == name else each for each in schedule.faults)
    return replace(schedule, faults=tuple(faults))


def move_faults(schedule: Schedule, settings: Settings, nodes: tuple[str, ...]) -> Schedule | None:
    """Returns the schedule for a cluster of only these nodes. Returns None if its faults hit more nodes than that."""
    hit = {node for each in schedule.faults for node in nodes_in(each.fault) if node in schedule.nodes}
    if len(hit) > len(nodes):
        return None
    moved = {old: (new,) for old, new in zip(sorted(hit - {*nodes}), sorted({*nodes} - hit), strict=False)}
    faults = tuple(replace(each, fault=resolve_targets(each.fault, moved)) for each in schedule.faults)
    config = {**encode_settings(settings), "options": schedule.config.get("options", {})}
    return replace(schedule, nodes=nodes, faults=faults, config=config)


def list_tuning(settings: Settings, schedule: Schedule) -> list[str]:
    """Returns the settings and options that shrinking may reset. Leaves out those that protect from a fault of the schedule."""
    known, tags = options_of_system(schedule.system) or {}, {tag_of(each.fault) for each in schedule.faults}
    tuned = (*list_tuned(settings), *(known[name] for name in read_tuning(schedule)))
    return [each.key for each in tuned if not covers(each.protects_from, tags)]


def reset_tuning(settings: Settings, schedule: Schedule, names: Collection[str]) -> tuple[Settings, Schedule]:
    """Gives these settings and options their defaults."""
    reset = {each.key: each for each in list_tuned(settings) if each.key in names}
    config = {key: value for key, value in schedule.config.items() if key not in reset}
    if "options" in config:
        config["options"] = {name: value for name, value in config["options"].items() if name not in names}
    options = tuple((name, value) for name, value in settings.options if name not in names)
    usual = replace(settings, options=options, **{each.field: each.default for each in reset.values()})
    return usual, replace(schedule, config=config)
