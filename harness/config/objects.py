"""Converts settings to the objects of a test, and back."""

import secrets
from dataclasses import fields
from functools import cache
from typing import Any

import msgspec

from sunder.checkers.registry import CHECKERS
from sunder.harness.common import options
from sunder.harness.common.dates import choose_date, read_date
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.config.fault_schedule import FaultScript
from sunder.harness.config.registry import DATABASES, WORLDS, fitting, options_of_system
from sunder.harness.config.settings import ALL, BUILT_IN, Settings
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.parameters import get_parameters
from sunder.harness.core.spec.parts import Choices, Timing
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import World
from sunder.nemeses.fault import FAMILY
from sunder.nemeses.schedule import Schedule
from sunder.workloads import WORKLOADS


@cache
def list_own_options(world: type[World]) -> dict[str, Option]:
    """Returns the options that a world declares as settings, by the name of the world's field."""
    found: dict[str, Option] = {}
    for field, each in world.options.items():
        key = options.without_unit(each.name)
        form = options.UNITS.get(field.rpartition("_")[2], each.form)
        metavar = each.metavar if form is each.form else form.metavar
        named = {
            "name": key.replace("_", "-"),
            "field": key,
            "description": f"{world.name}: {each.description}",
        }
        found[field] = msgspec.structs.replace(each, form=form, metavar=metavar, **named)
    return found


@cache
def world_settings(world: type[World]) -> dict[str, str]:
    """Maps the key of each setting that a world has to the name of its field."""
    general = {each.name: each.name for each in fields(world) if each.name in Settings.__struct_fields__}
    return general | {each.key: field for field, each in list_own_options(world).items()}


def make_world(settings: Settings) -> World:
    kind = WORLDS[settings.world]
    values: dict[str, Any] = {**msgspec.structs.asdict(settings), **dict(settings.of_world)}
    return kind(**{field: values[key] for key, field in world_settings(kind).items() if key in values})


def make_test(settings: Settings, schedule: Schedule | None = None, *, lean: bool = False) -> Test:
    """Returns the test that these settings describe. All their names must be known. Without a seed, chooses one.

    If there is a schedule, the test repeats the schedule's operations and faults, and uses its seed.
    """
    if schedule is not None:
        settings = msgspec.structs.replace(_with_tuning_of(settings, schedule), seed=schedule.seed)
    return Test(
        database=DATABASES[settings.system](**dict(settings.options)),
        world=make_world(settings),
        workload=WORKLOADS[settings.workload],
        faults=tuple(CUSTOM_FAULTS.get(name) or FAMILY[name] for name in settings.nemesis if name != ALL),
        script=None if settings.faults is None else FaultScript(settings.faults),
        checkers=tuple(CHECKERS[name] for name in settings.checkers or ()),
        nemesis_interval_seconds=settings.nemesis_interval_seconds,
        seed=secrets.randbits(31) if settings.seed is None else settings.seed,
        date=settings.date or choose_date(),
        schedule=schedule,
        lean=lean,
        name=settings.title,
        config={"preset": settings.preset, "planted_bug": settings.planted_bug},
        **get_parameters(settings),
    )


def make_settings(test: Test) -> Settings:
    """Returns the settings from which `make_test` makes the same test, if all its classes are known by their names."""
    assert test.script is None or isinstance(test.script, FaultScript), test.script
    kind = type(test.world)
    general: dict[str, Any] = {
        key: getattr(test.world, key) for key in world_settings(kind) if key in Settings.__struct_fields__
    }
    own = ((each, getattr(test.world, field)) for field, each in list_own_options(kind).items())
    return Settings(
        preset=test.config.get("preset"),
        planted_bug=test.config.get("planted_bug"),
        system=test.database.name,
        options=tuple(sorted(Choices.of(test.database).chosen.items())),
        world=test.world.name,
        workload=test.workload.name,
        nemesis=test.families,
        faults=test.script and test.script.text,
        checkers=test.checker_names or None,
        nemesis_interval_seconds=test.nemesis_interval_seconds
        or Timing.of(test.database).nemesis_interval_seconds,
        seed=test.seed,
        date=read_date(test.date) if test.world.sets_date else None,
        of_world=tuple(sorted((each.key, value) for each, value in own if value not in (each.default, None))),
        **general,
        **get_parameters(test),
    )


def with_date(settings: Settings) -> Settings:
    """Returns the settings with a date if their world needs one, and otherwise without."""
    date = (settings.date or choose_date()) if WORLDS[settings.world].sets_date else None
    return msgspec.structs.replace(settings, date=date)


def read_tuning(schedule: Schedule) -> dict[str, Any]:
    """Returns the options of a recorded run that change no guarantee, such as thresholds. Shrinking may reset them.

    Raises UsageError if the schedule is damaged.
    """
    known = options_of_system(schedule.system) or {}
    try:
        recorded = msgspec.convert(schedule.config.get("options", {}), dict[str, Any])
    except msgspec.ValidationError as problem:
        raise UsageError(f"the schedule's constants cannot be read: {problem}: correct them") from None
    tuning = {name: each for name, each in known.items() if each.is_tuning}
    return options.read(
        tuning, {name: v for name, v in recorded.items() if name in tuning or "." in name}, "constant"
    )


def strip_config(schedule: Schedule) -> Schedule:
    """Leaves only the tuning in a schedule's config. In a deterministic world, the rest would change nothing but the timing."""
    tuning = {name: schedule.config["options"][name] for name in sorted(read_tuning(schedule))}
    return msgspec.structs.replace(schedule, config={"options": tuning} if tuning else {})


def _with_tuning_of(settings: Settings, schedule: Schedule) -> Settings:
    """Returns the settings, with the tuning of the recorded run. Raises UsageError if the schedule is damaged."""
    known = options_of_system(settings.system) or {}
    own = {name: value for name, value in settings.options if not (name in known and known[name].is_tuning)}
    recorded = fitting(read_tuning(schedule).items(), settings.system, settings.world)
    # The built-in store would draw new constants from the seed.
    pairs = {**own, **dict(recorded), **({"draw_constants": False} if settings.system == BUILT_IN else {})}
    return msgspec.structs.replace(settings, options=tuple(sorted(pairs.items())))
