"""Makes the settings of a run from flags, environment variables, files and presets, and checks them.

Each source becomes a dict with the key of each setting, such as `nemesis_interval`, and its value. `resolve` merges
these dicts and makes `Settings` from them. `written` and `flags` convert `Settings` back.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from itertools import chain
from types import MappingProxyType
from typing import Any

import msgspec

from sunder.checkers.registry import CHECKERS
from sunder.harness.common import masking, options
from sunder.harness.common.errors import PLUGGABLE, UsageError, refuse_unknown
from sunder.harness.common.options import Option
from sunder.harness.common.yaml_text import RepeatedKey
from sunder.harness.config import fault_schedule
from sunder.harness.config.objects import list_own_options, make_test, world_settings
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.registry import (
    DATABASES,
    DEFAULTS,
    WORLDS,
    find_world,
    fitting,
    options_of_system,
    usual_system,
)
from sunder.harness.config.settings import ALL, BUILT_IN, Declarations, Settings
from sunder.harness.core.spec import declaration, secrets
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parameters import Parameters
from sunder.harness.core.spec.parts import Choices, Deployment, Timing
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.validation import find_problems
from sunder.harness.core.spec.world import World
from sunder.harness.judging.verdicts import must_be_obligations
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.worlds.simulator.world import needs_real_nodes
from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM
from sunder.nemeses.fault import FAMILY
from sunder.workloads import WORKLOADS

ENVIRONMENT = "the environment"
"""The name that error messages use for settings from environment variables."""

OTHER_VARIABLES = ("VARIANT", "PARENT", "NO_DOCKER", "PLUGINS", "REQUIRE_DOCKER", "WEBHOOK")
"""Environment variables that are not settings. Their names are listed without the prefix SUNDER_."""

REGISTRIES: dict[str, Mapping[str, Any]] = {
    "preset": PRESETS,
    "system": DATABASES,
    "workload": WORKLOADS,
    "nemesis": FAMILY,
    "checker": CHECKERS,
    "planted_bug": PLANTED_BUGS,
    "world": WORLDS,
}
"""Everything that a setting can refer to by name. The keys are kinds, such as `workload`. Each value maps names to objects."""

# Histories, saved settings and the labels of campaigns must stay the same when a release adds a setting. So the next two
# lists never change: a new setting comes last, and is saved only by the runs that use it.
_SAVED_ORDER = """preset system options workload nemesis world hosts nodes spares time recovery_time nemesis_interval
    faults rate concurrency keys seed date reseed planted_bug creeping_rot unrestricted checkers outage_max convergence_max
    memory_max disk_max files_max latency_max runs leave_running compose containers hold preload large_values OF_WORLDS waive
    rounds vary roles dense jitter failpoints fail_fast go_on_after alarm_lines known_lines known_errors file_system
    synced_start crashed_start replace_broken_nodes"""
_ALWAYS_SAVED = frozenset(
    """system options workload nemesis world nodes spares time recovery_time nemesis_interval rate concurrency keys
    creeping_rot unrestricted runs leave_running containers hold preload rounds file_system""".split()  # noqa: SIM905
)

GENERAL = {
    o.key: o for o in sorted(options.options_of(Declarations), key=lambda o: hasattr(Parameters, o.field))
}
"""The settings that every run has, by key. The seed draws them in this order, so the nodes come before the load."""


def list_options() -> Mapping[str, Option]:
    """Returns every setting that users can write, by key. This includes the options of all known worlds."""
    return _collect_options(tuple(WORLDS.values()))


@lru_cache(4)
def _collect_options(worlds: tuple[type[World], ...]) -> dict[str, Option]:
    before, after = ({key: GENERAL[key] for key in part.split()} for part in _SAVED_ORDER.split("OF_WORLDS"))
    return before | {o.key: o for w in worlds for o in list_own_options(w).values()} | after | GENERAL


def find_implied_world(chosen: Mapping[str, Any]) -> str | None:
    """Returns the world that declares one of the chosen settings as an option of its own."""
    worlds = (
        name for name, world in WORLDS.items() for o in list_own_options(world).values() if chosen.get(o.key)
    )
    return next(worlds, None)


def must_exist(kind: str, name: str) -> None:
    """Raises UsageError if nothing of this kind has the name."""
    if name not in REGISTRIES[kind]:
        raise refuse_unknown(kind.replace("_", " "), name, REGISTRIES[kind])


# Reading


def read(written: Mapping[str, Any], source: str = "") -> dict[str, Any]:
    """Reads settings as users write them. `source` is empty for options of the command line.

    Raises UsageError if a setting is unknown or has an impossible value.
    """
    content = dict(written)
    if (schedule := content.get("faults")) is not None:
        if source not in ("", ENVIRONMENT) and (named := fault_schedule.file_of(schedule)) is not None:
            raise must_repeat(source, {"faults": named})
        content["faults"] = fault_schedule.text_of(schedule)
    return options.read(
        list_options(), content, f"key in {source}" if source else "key", f"{source}: " if source else ""
    )


def check_keys(keys: Iterable[str], unusable: Collection[str], source: str = "") -> None:
    """Raises UsageError for an unknown key, as `read` does. The message suggests none that the caller would then refuse."""
    for key in keys:
        if key.replace("-", "_") not in (known := list_options()):
            usable = [each for each in known if each not in unusable]
            raise refuse_unknown(f"key in {source}" if source else "key", key, usable)


def settings_of(values: Mapping[str, Any]) -> Settings:
    """Makes settings from their values. Does not check whether a run with them is possible.

    Raises UsageError if the settings contain an option that the system does not have.
    """
    settings = _with_values(Settings(), values)
    own, known = dict(settings.options), options_of_system(settings.system)
    if known is None:
        masking.add_variables(own)
    else:
        secrets.add_options(settings.system, known, own)
        found = options.read(known, own, f"option of {settings.system}")
        own = {name: value for name, value in found.items() if value != known[name].default}
    return msgspec.structs.replace(settings, options=tuple(sorted(own.items())))


def _with_values(s: Settings, changed: Mapping[str, Any]) -> Settings:
    """Returns the settings with other values for these keys."""
    known = list_options()
    fields = {known[key].field: v for key, v in changed.items() if known[key].field in s.__struct_fields__}
    own = dict(s.of_world) | {key: v for key, v in changed.items() if known[key].field not in fields}
    of_world = tuple(sorted((key, v) for key, v in own.items() if v != known[key].default))
    usual = {
        key for key, v in changed.items() if key in GENERAL and v is not None and v == known[key].default
    }
    explicit = tuple(sorted({*s.explicit} - changed.keys() | usual - _ALWAYS_SAVED))
    return msgspec.structs.replace(s, **fields, of_world=of_world, explicit=explicit)


def read_saved_settings(written: Mapping[str, Any], *, source: str) -> Settings:
    """Reads settings that sunder saved in a file. Raises UsageError if they are not valid. Does not check whether a run
    with them is possible.
    """
    kept = _migrate(written)
    if (
        isinstance(name := kept.get("world"), str) and name not in WORLDS
    ):  # its plugin declares the other keys
        kept = {key: value for key, value in kept.items() if key in list_options()}
    return screen_settings(settings_of(read(kept, source)))


def _migrate(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Earlier releases called jitter `weather`, and took the last value of a key that a written fault repeats."""
    content = {"jitter" if key == "weather" else key: value for key, value in saved.items()}
    if isinstance(text := content.get("faults"), str) and fault_schedule.file_of(text) is None:
        try:
            fault_schedule.parse(text)
        except RepeatedKey:
            content["faults"] = fault_schedule.join_lines(text)
        except UsageError:
            pass  # it may need a plugin that is not loaded yet
    return content


def uses_file_system(s: Settings) -> bool:
    """Whether real nodes may lose power. Only then do `file_system` and `synced_start` matter."""
    loses_power = "power" in s.nemesis or "power-loss" in (s.faults or "")
    return loses_power and not find_world(s.world).simulated


def variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the settings among environment variables. Raises UsageError for an unknown SUNDER_ variable."""
    known = {o.variable: o.key for o in list_options().values()}
    found: dict[str, str] = {}
    for variable, value in environment.items():
        if key := known.get(variable):
            found[key] = value
        elif variable.startswith("SUNDER_") and variable.removeprefix("SUNDER_") not in OTHER_VARIABLES:
            raise refuse_unknown("variable", variable, known)
    return found


def merge_settings(below: Mapping[str, Any], above: Mapping[str, Any]) -> dict[str, Any]:
    """Merges settings from two sources. `above` has priority.

    The options of the system are merged one by one.
    """
    own = {**dict[str, Any](below.get("options", ())), **dict[str, Any](above.get("options", ()))}
    return {**below, **above, "options": tuple(own.items())}


def override(s: Settings, changed: Mapping[str, Any]) -> Settings:
    """Returns the settings with these values. Options that `changed` does not name stay."""
    return settings_of(merge_settings(values(s), changed))


def resolve(
    flags: Mapping[str, Any] | None = None,
    environment: Mapping[str, str] | None = None,
    file: Mapping[str, Any] | None = None,
    *,
    file_name: str = "the file",
) -> Settings:
    """Makes settings from all sources and checks them. Raises UsageError if they cannot be used.

    Flags have priority, followed by the environment, the file, the preset and the defaults. If a bug is planted
    without a preset, workload or nemesis, uses the preset that exposes this bug.
    """
    overrides = merge_settings(read(variables(environment or {}), ENVIRONMENT), read(flags or {}))
    rest = {k: v for k, v in (file or {}).items() if k == "options" or k.replace("-", "_") not in overrides}
    chosen = merge_settings(read(rest, file_name), overrides)
    settings = settings_of(complete_settings(chosen))
    if held := only_by_user(settings, overrides):
        raise must_repeat(file_name, {key: list_options()[key].text(value) for key, value in held.items()})
    validate(settings)
    return settings


def complete_settings(chosen: Mapping[str, Any]) -> dict[str, Any]:
    """Adds the defaults, and settings that follow from the chosen ones. For example, a workload may need a certain
    system.

    Raises UsageError if a name is unknown.
    """
    chosen = dict(chosen)
    if chosen.get("planted_bug") is not None and not {"preset", "workload", "nemesis"} & chosen.keys():
        must_exist("planted_bug", chosen["planted_bug"])
        chosen["preset"] = PLANTED_BUGS[chosen["planted_bug"]].preset
    if chosen.get("faults") is not None and "nemesis" not in chosen:
        chosen["nemesis"] = fault_schedule.families(fault_schedule.parse(chosen["faults"]))
    if chosen.get("workload") is not None:
        chosen.setdefault("system", usual_system(chosen["workload"]))
    if world := find_implied_world(chosen):
        chosen.setdefault("world", world)
    if (bug := PLANTED_BUGS.get(chosen.get("planted_bug") or "")) and bug.is_in_server:
        chosen.setdefault("world", "lockstep")
    if chosen.get("plays"):
        chosen.setdefault("dense", True)
    usual = defaults(*(chosen.get(key) for key in ("preset", "world", "system")))
    if any(map((usual | chosen).get, ("faults", "rounds", "outage_max"))):
        usual.pop("dense", None)  # a project's default must not rule out what the user asks for
    if chosen.get("vary") == (ALL,):  # what the user has chosen stays
        names = list_variables(chosen.get("system") or usual.get("system", BUILT_IN))
        free = tuple(
            name
            for name in names
            if name not in chosen and name not in dict[str, Any](chosen.get("options", ()))
        )
        chosen["vary"] = (ALL,) if len(free) == len(names) else free or None
    return merge_settings(usual, chosen)


def list_variables(system: str) -> dict[str, tuple[Any, ...]]:
    """Returns the settings that the seed can vary for a database, each with its values."""
    known = options_of_system(system) or {}
    general = {
        key: o.varies for key, o in GENERAL.items() if o.varies and key not in DEFAULTS.get(system, ())
    }
    if options_of_system(system) is not None and (own := Deployment.of(DATABASES[system]).sizes):
        general["nodes"] = own
    return general | {name: each.varies for name, each in known.items() if each.varies}


def get_variable(s: Settings, name: str) -> Any:
    """Returns the value of a setting in `list_variables`."""
    if name in GENERAL and GENERAL[name].varies:
        return s.get(GENERAL[name])
    return dict(s.options).get(name, (options_of_system(s.system) or {})[name].default)


def with_variable(s: Settings, name: str, value: Any) -> Settings:
    """Returns the settings with another value for a setting in `list_variables`."""
    if name in GENERAL and GENERAL[name].varies:
        return msgspec.structs.replace(s, **{GENERAL[name].field: value})
    return override(s, {"options": ((name, value),)})


def defaults(preset: str | None, world: str | None, system: str | None = None) -> dict[str, Any]:
    """Returns the default settings for a preset or system. Raises UsageError if a name is unknown.

    Leaves out fault families that the system does not support.
    """
    values: dict[str, Any] = {}
    excluded: Iterable[str] = ()
    if system is not None and system != BUILT_IN:
        must_exist("system", system)
        found = DATABASES[system]
        values["workload"] = next(iter(declaration.list_workloads(found)), "register")
        if needs_real_nodes(found):
            values["world"] = "docker"
        values["nemesis_interval"] = Timing.of(found).nemesis_interval_seconds
        excluded = declaration.list_refused_faults(found)
        if nodes_max := Deployment.of(found).nodes_max:
            values["nodes"] = min(nodes_max, Settings().nodes)
        values |= (own := DEFAULTS.get(system, {}))
        if values.get("nodes") == 1:  # it has no links
            excluded = (*excluded, "partition")
        excluded = () if "nemesis" in own else excluded  # the user must hear why a fault is refused
    if preset is not None:
        must_exist("preset", preset)
        own = read(PRESETS[preset].settings, f"the preset {preset}")
        tested = own.get("system", BUILT_IN)
        own["options"] = fitting(own.get("options", ()), tested, world) if system in (None, tested) else ()
        values |= own
    asked = values.get("nemesis", Settings().nemesis)
    return {**values, "nemesis": tuple(f for f in asked if f not in excluded)}


# Settings that a file may choose


ABOUT_RESULTS = ("runs", "leave_running")
"""Settings that do not change what is tested. A replay uses the user's current values instead of those of the original
run.
"""


def only_by_user(s: Settings, overrides: Mapping[str, Any] = MappingProxyType({})) -> dict[str, Any]:
    """Returns the settings that only the user may choose, because they name a path, a host or code.

    Leaves out settings with default values, and those in `overrides`, which the user has chosen.
    """
    found = {o.key: v for o in list_options().values() if not o.by_file and (v := s.get(o)) != o.default}
    known, chosen = options_of_system(s.system), dict[str, Any](overrides.get("options", ()))
    found["options"] = {
        name: v for name, v in s.options if name not in chosen and (known is None or not known[name].by_file)
    }
    return {
        key: value for key, value in found.items() if value and (key == "options" or key not in overrides)
    }


def screen_settings(settings: Settings) -> Settings:
    """Moves the settings that only the user may choose into `withheld`, because a stranger may have written the file.

    Of these settings, drops those that do not change what is tested.
    """
    held = only_by_user(settings)
    usual = _with_values(settings, {key: list_options()[key].default for key in held})
    own = held.get("options", {})
    return msgspec.structs.replace(
        usual,
        options=tuple(pair for pair in settings.options if pair[0] not in own),
        withheld=tuple((k, list_options()[k].text(v)) for k, v in held.items() if k not in ABOUT_RESULTS),
    )


def must_repeat(source: str, missing: Mapping[str, str]) -> UsageError:
    """Returns the error for a file with settings that only the user may choose. `missing` maps the key of each such
    setting to its value as text.

    The message contains no complete command to copy, because a stranger may have written the file.
    """
    for name in list_withheld_options(missing):
        if any(
            masking.has_secret(name, v) or masking.MASK in v
            for v in re.findall(rf"\b{name}=([^,]*)", missing["options"])
        ):
            return UsageError(
                f"{source} cannot set the option {name}, which is secret: give its value with {' '.join(placeholders(missing))}"
            )
    named = ", ".join(text for key, text in missing.items() if list_options()[key].metavar)
    return UsageError(
        f"{source} cannot set {', '.join(list_options()[key].name for key in missing)}{f' (it names {named})' if named else ''}, because "
        f"the file may come from somebody else: to use this setting, add {' '.join(placeholders(missing))}"
    )


def list_withheld_options(withheld: Mapping[str, str]) -> list[str]:
    """Returns the names of the database's options among these settings."""
    return re.findall(r"(?a)(?:^|,)(\w[\w-]*)=", withheld.get("options", ""))


def placeholders(withheld: Mapping[str, str]) -> list[str]:
    """Returns the flags for these settings without their values, such as `--hosts FILE`. A number with a unit can do no harm.

    >>> placeholders({"options": "release=/opt/db,interval=5s,$(evil)=1"})
    ['--option release=VALUE,interval=5s']
    """
    numbers = dict(
        re.findall(
            r"(?a)(?:^|,)(\w[\w-]*)=(\d{1,6}(?:\.\d+)?[a-zA-Z]{0,3})(?=,|\Z)", withheld.get("options", "")
        )
    )
    shown = {
        "options": ",".join(
            f"{name}={numbers.get(name, 'VALUE')}" for name in list_withheld_options(withheld)
        )
    }
    return [f"--option {shown[key]}" if shown.get(key) else list_options()[key].usage for key in withheld]


# Checking


def check_names(s: Settings) -> None:
    """Raises UsageError if the settings name something unknown, such as a plugin that is not loaded."""
    # The preset may be unknown, because a saved run uses only its name, as the title of the run.
    for kind in [kind for kind in REGISTRIES if kind != "preset"]:
        names = getattr(s, PLUGGABLE.get(kind, kind)) or ()
        for name in (names,) if isinstance(names, str) else names:
            if (kind, name) != ("nemesis", ALL):
                must_exist(kind, name)
    for name in s.vary or ():
        if name not in (known := (*list_variables(s.system), ALL)):
            raise refuse_unknown("setting in vary", name, known)


def validate(s: Settings, *, elsewhere: bool = False) -> None:
    """Raises UsageError for the first problem with these settings.

    If `elsewhere` is set, the settings come from another run, whose hosts, containers and faults are not checked.
    """
    check_names(s)
    if s.planted_bug is not None and s.system != (planted_in := system_of(s.planted_bug)):
        raise UsageError(f"the planted bug {s.planted_bug} is in {planted_in}: leave out --system {s.system}")
    if not elsewhere:
        check_world_settings(s)
    if (
        s.faults is not None
        and not s.nemesis
        and not elsewhere
        and fault_schedule.FaultScript(s.faults).families
    ):
        raise UsageError(
            "the schedule contains faults: leave nemesis out, because it follows from the schedule"
        )
    # Without a seed, check the random targets of a schedule with a fixed one, so that the answer is always the same.
    check_test(make_test(msgspec.structs.replace(s, seed=s.seed or 0)), elsewhere=elsewhere)


def check_test(test: Test, *, elsewhere: bool = False) -> None:
    """Raises UsageError for the first problem with a test. `elsewhere` means the same as in `validate`."""
    world, chosen = test.world, Choices.of(test.database).chosen.items()
    secrets.require_options(dict(chosen))
    must_be_obligations([*test.waive, *Checks.of(test.database).waived])
    if unfit := set(chosen) - set(fitting(chosen, test.database.name, world.name)):
        names = ", ".join(sorted(name for name, _ in unfit))
        other = next(each for each in WORLDS if fitting(unfit, test.database.name, each))
        raise UsageError(
            f"{names} has no effect in the world {world.name}: leave it out, or use --world {other}"
        )
    for problem in chain(find_problems(test), () if elsewhere else world.missing(test.database)):
        raise UsageError(problem)
    if isinstance(test.script, fault_schedule.FaultScript) and not elsewhere:
        test.script.check(test)


def check_limits(s: Settings) -> None:
    """Raises UsageError for a number that no file or flag could set, such as a rate of 0."""
    numbers = {
        o.key: o.form.write(v) for o in list_options().values() if isinstance(v := s.get(o), int | float)
    }
    options.read(list_options(), numbers, "key")


def check_world_settings(s: Settings) -> None:
    """Raises UsageError for a setting that only other worlds have, such as `hosts` in containers."""
    for o in list_options().values():
        worlds = [name for name, world in WORLDS.items() if o.key in world_settings(world)]
        if o.key == "date":
            worlds = [name for name, world in WORLDS.items() if world.sets_date]
        if worlds and s.world not in worlds and s.get(o) != o.default:
            name = f"--{o.name}" if o.has_flag else o.key
            raise UsageError(
                f"{name} has no effect in the world {s.world}: add --world {' or '.join(worlds)}, or leave {name} out"
            )


def system_of(planted_bug: str) -> str:
    """Returns the name of the system in which the bug is planted."""
    return PRESETS[PLANTED_BUGS[planted_bug].preset].settings.get("system", BUILT_IN)


# Writing


def values(s: Settings) -> dict[str, Any]:
    """Returns the settings that files and commands state, by key. All others have their default."""
    return {
        key: value
        for key, o in list_options().items()
        if (value := s.get(o)) != o.default or key in _ALWAYS_SAVED or key in s.explicit
    }


def written_options(s: Settings, also: Iterable[str] = ()) -> dict[str, Any]:
    """Returns the options of the system as users write them.

    Leaves out options with default values, unless the preset or the project changes them, or `also` names them.
    """
    known = options_of_system(s.system) or {}
    combined = PRESETS[s.preset].settings.get("options", {}) if s.preset in PRESETS else ()
    combined = (*combined, *dict[str, Any](DEFAULTS.get(s.system, {}).get("options", ())))
    values = {name: known[name].default for name in (*combined, *also) if name in known} | dict(s.options)
    return {name: known[name].form.write(v) if name in known else v for name, v in sorted(values.items())}


def encode_settings(s: Settings) -> dict[str, Any]:
    """Returns the settings in the format of a settings file. `resolve(file=...)` and `read_saved_settings` read this format."""
    content = {key: list_options()[key].form.write(value) for key, value in values(s).items()}
    if s.file_system == DEFAULT_FILE_SYSTEM and not uses_file_system(s):
        del content["file_system"]
    return {**content, "options": written_options(s)}


def flags(s: Settings, *, also: Iterable[str] = ()) -> list[str]:
    """Returns the command-line flags for these settings. Settings that equal the defaults get no flag.

    Keys and options in `also` always get a flag, so that environment variables cannot change them.
    """
    return [word for option, value in list_choices(s, also=also) for word in option.spell(value)]


def list_choices(s: Settings, *, also: Iterable[str] = ()) -> list[tuple[Option, str | bool]]:
    """Returns the settings that `flags` writes, each with its masked value. A repeated setting has several items."""
    always = set(also)
    if s.planted_bug is not None and s.preset is None:
        # Always include --workload. Without it, the option for the planted bug also sets the workload and other
        # settings.
        always.add("workload")
    # The system is unknown if it comes from a plugin that is not loaded.
    known = s.system in DATABASES
    unchanged = defaults(s.preset, s.world, s.system if known else None)
    if s.system in DEFAULTS:  # its defaults may have options
        unchanged["system"] = s.system
        always.add("system")
    usual = settings_of(unchanged)
    theirs = written_options(usual)
    changed = {n: v for n, v in written_options(s, always).items() if n in always or v != theirs.get(n)}
    choices: list[tuple[Option, str | bool]] = []
    stated, usually_stated = values(s), values(usual)
    for key, o in list_options().items():
        if key == "options":
            choices += _write_choice(o, changed)
        elif key in always or stated.get(key) != usually_stated.get(key):
            choices += _write_choice(o, s.get(o))
    return choices


def own_settings(s: Settings) -> dict[str, str]:
    """Returns the settings that users must repeat for a replay, with their values as text.

    They name a path, a host or code, so sunder never takes them from a file.
    """
    return dict(screen_settings(s).withheld)


def own_flags(own: Mapping[str, str]) -> list[str]:
    """Returns the result of `own_settings` as command-line flags, with masks for secrets."""
    return [word for key, text in own.items() for word in list_options()[key].spell(masking.mask(text))]


def _write_choice(option: Option, value: Any) -> list[tuple[Option, str | bool]]:
    if isinstance(value, bool):
        return [(option, value)]
    texts = (value or ()) if option.form.is_repeated else [option.text(value)]
    return [(option, masking.mask(text)) for text in texts if text]


def record_settings(s: Settings, drawn: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the settings to record in the headers of histories and schedules, in the format of a settings file.

    `drawn` has the options whose values the seed has chosen.
    """
    known = options_of_system(s.system) or {}
    # The others depend on the machine.
    recorded = {o.key for o in list_options().values() if o.by_file} - {"checkers"}
    content = {key: value for key, value in encode_settings(s).items() if key in recorded}
    own = {name: v for name, v in content["options"].items() if name in known and known[name].by_file}
    return {**content, "options": dict(sorted({**own, **drawn}.items()))}
