"""Reads campaign files: which configurations to run with which seeds, and for how long."""

import hashlib
import itertools
import math
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from pathlib import Path
from typing import Annotated, Any, NamedTuple, cast

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from sunder.harness.campaign import notes
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Started
from sunder.harness.campaign.repository import Repository
from sunder.harness.common.decoding import decode
from sunder.harness.common.errors import UsageError, positive_seconds, refuse_unknown
from sunder.harness.common.options import size_bytes
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration
from sunder.harness.config.loading import choose_system
from sunder.harness.config.objects import world_settings
from sunder.harness.config.registry import DATABASES, MissingDriver, find_world, fitting, options_of_system
from sunder.harness.config.settings import BUILT_IN, SEED_MAX, Settings
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.results import environment
from sunder.harness.worlds.containers.world import ContainerWorld

JOBS_MAX = 1_000_000
"""The maximum number of jobs in a campaign. More would need too much memory."""

CONFIGURATIONS_MAX = 20_000

DISK = "1GB"
"""The default budget of a campaign's folder. GitHub keeps 10 GB of caches for a repository, and each night saves one."""

NOTIFY = ("always", "change", "failure")
"""When to post the summary: after every campaign, only if its results have changed, or only if it does not pass."""


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a campaign. Each of its configurations runs with each of its seeds.

    An `optional` part skips configurations whose world or system is not available.
    """

    configurations: tuple[Settings, ...]
    seeds: tuple[int, ...]
    """The seeds of the part. Negative numbers (-1, -2, ...) are placeholders, which each campaign replaces with new seeds."""
    optional: bool = False
    missing: dict[str, str] = {}
    """The systems that cannot run here, each with the reason. `configurations` leaves them out."""


class Search(NamedTuple):
    """Identifies a configuration of a campaign that only the budget ends."""

    world: str
    workload: str
    plays: bool = False

    @classmethod
    def of(cls, s: Settings) -> Search:
        return cls(s.world, s.workload, s.plays)


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """All that the user has asked of a campaign, in its file and on the command line."""

    name: str
    parts: tuple[Part, ...]
    file: File
    """The keys of the file that concern the whole campaign, such as `retries`."""
    workers: int | None = None
    runs: str = "runs"
    webhook: str | None = None
    notes_file: Path | None = None
    notes: dict[str, Note] = {}
    """The user's decisions about failures, such as muting one, by the id of the entry."""
    repository: Repository | None = None
    """The repository with the database's code, if sunder can build its commits."""
    base: str = ""
    """The commit with which a pull request is compared."""
    planted: str | None = None
    """A bug that is planted in the build. The campaign treats it like a real one."""
    fails_on_unknown: bool = False
    shares: dict[Search, float] = {}
    """If only the budget ends the campaign, the share of the time that each of its configurations gets."""
    omitted: tuple[str, ...] = ()
    """The workloads that the database has, but that do not fit into this campaign."""
    omitted_worlds: tuple[str, ...] = ()
    """The worlds that would get jobs with more time, or on another machine."""
    first_jobs: tuple[Settings, ...] = ()
    """The runs that were invalid while the campaign was prepared. They run again as jobs, so that it reports them."""

    def with_notes(self, file: Path) -> Plan:
        return replace(self, notes_file=file, notes=notes.read(file))

    def plant(self, bug: str) -> Plan:
        """Returns the same campaign with a planted bug, in a folder of its own. Raises UsageError if the bug does not fit."""
        parts: list[Part] = []
        for part in self.parts:
            with_bug = tuple(replace(each, planted_bug=bug) for each in part.configurations)
            parts.append(replace(part, configurations=with_bug))
        name = name_planted(self.name, bug)
        planted = replace(self, name=name, parts=tuple(parts), planted=bug, repository=None)
        for each in planted.configurations:
            configuration.validate(each)
        return planted

    @property
    def folder(self) -> Path:
        """The folder for the campaign's log, its summaries, and its run folders."""
        return Path(self.runs) / self.name

    @property
    def configurations(self) -> tuple[Settings, ...]:
        return tuple(itertools.chain.from_iterable(part.configurations for part in self.parts))

    @property
    def labelled(self) -> dict[str, Settings]:
        return {self.label(each): each for each in self.configurations}

    def label(self, s: Settings) -> str:
        """Returns the label of a configuration.

        In a campaign that only the budget ends, the label leaves out the length of a job, because `--resume` with
        another budget may change that length.
        """
        if not self.shares:
            return label(s)
        return f"system={s.system} world={s.world} workload={s.workload}{' plays' if s.plays else ''}"

    @property
    def shrinks(self) -> bool:
        return self.file.shrink is not False

    @property
    def shrink_seconds(self) -> float | None:
        """The time limit for shrinking one failure, if the user has chosen one."""
        return positive_seconds("shrink", self.file.shrink) if isinstance(self.file.shrink, str) else None

    @property
    def disk_bytes(self) -> int:
        return disk_bytes_of("disk", self.file.disk)

    @property
    def traces(self) -> bool:
        """Whether failures are repeated on other commits. The verdict on a pull request always needs that."""
        return self.repository is not None and (self.shrinks or bool(self.base))

    def missing(self, *, optional: bool) -> dict[str, str]:
        """Returns the systems of the optional parts, or of the others, that cannot run here, each with the reason."""
        parts = (part for part in self.parts if part.optional == optional)
        return {name: reason for part in parts for name, reason in part.missing.items()}

    def list_jobs(self, first_new: int = 1) -> list[tuple[str, int]]:
        """Returns the label and the seed of each job, in the order in which they run.

        New seeds count up from `first_new`, and differ between configurations, so that these draw different constants
        and faults. The seeds of each part are spread over the whole campaign. A job that is in several parts runs once.
        """
        spread: list[tuple[float, str, int]] = []
        places = {name: place for place, name in enumerate(self.labelled)}
        for part in self.parts:
            names = [*map(self.label, part.configurations)]
            for (place, number), name in itertools.product(enumerate(part.seeds), names):
                seed = number if number >= 0 else first_new + (-1 - number) * len(places) + places[name]
                spread.append((place / len(part.seeds), name, seed))
        spread.sort(key=lambda each: each[0])
        return [*dict.fromkeys((name, seed) for _, name, seed in spread)]

    def describe(self, at: datetime, first_seed: int) -> Started:
        """Returns what the log must know about the plan."""
        waived: list[str] = []
        for each in self.configurations:
            waived += [*each.waive, *Checks.of(DATABASES[each.system]).waived]
            waived += [f"all guarantees but {', '.join(each.checkers)}"] if each.checkers else []
        return Started(
            name=self.name,
            at=at,
            first_seed=first_seed,
            revision=self.repository.revision() if self.repository else environment.revision(),
            builds_commits=self.repository is not None,
            configurations=self.labelled,
            untested=self.missing(optional=False),
            skipped=self.missing(optional=True),
            planned=0 if self.shares else len(self.list_jobs(first_seed)),
            omitted=self.omitted,
            omitted_worlds=self.omitted_worlds,
            waived=tuple(dict.fromkeys(waived)),
            base=self.base,
            fails_on_unknown=self.fails_on_unknown,
            state="running",
            notes_file=os.path.relpath(self.notes_file, self.folder) if self.notes_file else "",
        )


def name_planted(name: str, bug: str | None) -> str:
    """Returns the name of a campaign with this planted bug, if any."""
    return f"{name}-with-{bug}" if bug else name


@lru_cache(maxsize=CONFIGURATIONS_MAX)
def label(settings: Settings) -> str:
    """Returns a configuration in words. It stays the same when a release adds settings.

    >>> label(Settings(nodes=3, faults="[{at: 1s, fault: kill}]", seed=7))
    'workload=cart nodes=3 faults=#b82b28'
    >>> label(Settings(rounds=1, synced_start=False))
    'workload=cart rounds=1 no-synced-start'
    """
    s = replace(settings, seed=None, runs="runs", leave_running=False)
    s = replace(s, faults=s.faults and f"#{hashlib.sha256(s.faults.encode()).hexdigest()[:6]}")
    # The default workload depends on the system, so the label always names the workload.
    choices = configuration.list_choices(s, also=() if s.preset else ("workload",))
    switches = {True: "", False: "no-"}
    return " ".join(
        switches[value] + o.name if isinstance(value, bool) else f"{o.name}={' '.join(value.split())}"
        for o, value in choices
    )


_Names = str | Annotated[list[str], Meta(min_length=1)] | None


class _Part(msgspec.Struct, kw_only=True):
    """A part of a campaign as it is written in the file."""

    presets: _Names = None
    workloads: _Names = None
    systems: _Names = None
    nemeses: str | Annotated[list[str | list[str]], Meta(min_length=1)] | None = None
    worlds: _Names = None
    settings: dict[str, Any] | Annotated[list[dict[str, Any]], Meta(min_length=1)] | None = None
    defaults: dict[str, Any] = {}
    seeds: Any = None
    optional: bool = False


ALL_PRESETS = "standard"

AXES = ("presets", "systems", "workloads", "nemeses", "worlds", "settings")
NOT_FOR_JOBS = ("seed", "runs", "leave_running", "fail_fast", "planted_bug", "sabotage", "reseed")


class File(_Part, kw_only=True):
    """A campaign file. Unless it lists `parts`, the file itself is the only part."""

    name: str | None = None
    parts: Annotated[list[dict[str, Any]], Meta(min_length=1)] | None = None
    build: Annotated[str, Meta(min_length=1)] | None = None
    """The shell command that builds the database. It runs in the folder of the file."""
    budget: str | int | float | None = None
    disk: str | int | float = DISK
    """The disk space that the campaign's folder may take."""
    shrink: str | bool | None = None
    """The time limit for shrinking one failure."""
    workers: Annotated[int, Meta(ge=1)] | None = None
    again: Annotated[float, Meta(ge=0, le=1)] = 0.02
    """The share of passing jobs that run twice, to check that both runs are equal.

    Failing jobs run twice too. For a real database, failing jobs stop running twice once one second run has matched its
    first.
    """
    self_test: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The largest share of the time of all jobs that sabotaged ones get (self_test.py)."""
    retries: Annotated[int, Meta(ge=0, le=100)] = 1
    """How many times to retry a job whose error may be a matter of chance."""
    notify: str = "always"
    pages: str | None = None
    """The address at which other people can open the campaign's folder."""


def read(path: Path, **own: Any) -> Plan:
    """Reads a campaign file. Raises UsageError if the file is not valid.

    `own` contains the settings that only the user may choose, such as `runs` and `hosts`.
    """
    return plan(read_yaml(path), name=path.stem, source=str(path), **own).with_notes(notes.file_for(path))


def read_header(path: Path) -> File:
    """Reads a campaign file, but not its configurations, which may need a program that is not built yet.

    The result always has a name. Raises UsageError if the file is not valid.
    """
    return decode_header(read_yaml(path), path.stem, str(path))


def decode_header(content: Mapping[str, Any], name: str, source: str) -> File:
    """Like `read_header`, for the content of a file. `name` is the default, and `source` names the file in error messages."""
    file = decode(content, File, source)
    if file.notify not in NOTIFY:
        raise refuse_unknown(f"notify in {source}", file.notify, NOTIFY)
    if file.budget is not None:
        budget_of(file.budget)
    disk_bytes_of("disk", file.disk)
    if isinstance(file.shrink, str):
        positive_seconds("shrink", file.shrink)
    if file.pages is not None and not re.fullmatch(r"https?://\S+", file.pages):
        raise UsageError(
            f"{source}: pages cannot be {file.pages!r}: write the address of the campaign's folder, such as https://ci.example.org/nightly"
        )
    name = file.name or name
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}", name) or name == "latest":
        raise UsageError(
            f"{source}: the name {name!r} cannot be used for a folder: use letters, digits, dots and dashes"
        )
    return replace(file, name=name)


def plan(content: Mapping[str, Any], *, name: str, source: str, **own: Any) -> Plan:
    """Makes a plan from the content of a campaign file.

    `source` is the file's name in error messages. Raises UsageError if the content is not valid.
    """
    own = {field: value for field, value in own.items() if value is not None}
    if "options" in own:
        own["options"] = dict(configuration.read({"options": own["options"]})["options"])
    file, runs = decode_header(content, name, source), own.pop("runs", Settings().runs)
    parts = tuple(_parts(file, content, source, own))
    if not any(part.configurations for part in parts):
        raise UsageError(next(reason for part in parts for reason in part.missing.values()))
    if "options" in own and not any(part.missing for part in parts):
        tested = {(c.system, c.world) for part in parts for c in part.configurations}
        known = {option for each in tested for option in _known_options(*each)}
        if strange := [option for option in own["options"] if option not in known]:
            raise refuse_unknown(f"option for the jobs of {source}", strange[0], known)
    return Plan(name=str(file.name), parts=parts, file=file, workers=file.workers, runs=runs)


def _parts(file: File, content: Mapping[str, Any], source: str, own: Mapping[str, Any]) -> Iterator[Part]:
    """Yields the parts of the campaign. If the file lists no parts, its whole content is one part."""
    if not content or ("parts" in content and file.parts is None):
        raise UsageError(f"{source} has nothing to run: list parts, such as `- presets: standard`")
    if file.parts and (inner := [axis for axis in AXES if axis in content]):
        raise UsageError(f"{source} lists `parts`, so {inner[0]} must be inside one of them: move it there")
    parts = [decode(part, _Part, f"a part of {source}") for part in file.parts or ()] or [file]
    axes = [_axes(part, source) for part in parts]
    counts = [math.prod(len(values) for values in axis) for axis in axes]
    if (total := sum(counts)) > CONFIGURATIONS_MAX:
        raise UsageError(f"{source} has {total} configurations: at most {CONFIGURATIONS_MAX} can be run")

    jobs = 0
    for part, axis, count in zip(parts, axes, counts, strict=True):
        written = next(seeds for seeds in (part.seeds, file.seeds, 10) if seeds is not None)
        seeds = tuple(dict.fromkeys(seeds_of(written, source)))
        if max(seeds) > SEED_MAX:
            raise UsageError(f"{source}: seed {max(seeds)} is out of range: choose 0 to {SEED_MAX}")
        if (jobs := jobs + count * len(seeds)) > JOBS_MAX:
            raise UsageError(f"{source} has more than {JOBS_MAX} jobs, which is the limit: use fewer seeds")
        missing: dict[str, str] = {}
        defaults = _merge_settings([file.defaults, part.defaults], source)
        configurations = [*dict.fromkeys(_configurations(axis, defaults, source, own, missing))]
        for world in dict.fromkeys(c.world for c in configurations if part.optional):
            if reason := find_world(world).why_unavailable():
                missing[find_world(world).where.partition(" ")[2]] = reason
                configurations = [c for c in configurations if c.world != world]
        yield Part(configurations=tuple(configurations), seeds=seeds, optional=part.optional, missing=missing)


def _axes(part: _Part, source: str) -> list[list[dict[str, Any]]]:
    """Returns the settings that a part combines: a list with its workloads, a list with its systems, and so on."""
    known = configuration.REGISTRIES["preset"]
    presets = [*known] if _as_list(part.presets) == [ALL_PRESETS] else _as_list(part.presets)
    if strange := [name for name in presets if name not in known]:
        raise refuse_unknown(f"preset in {source}", strange[0], (*known, ALL_PRESETS))
    keys = ("preset", "system", "workload", "nemesis", "world")
    names = (presets, part.systems, part.workloads, part.nemeses, part.worlds)
    axes = [[{key: name} for name in _as_list(each)] for key, each in zip(keys, names, strict=True)]
    return [axis or [{}] for axis in (*axes, _as_list(part.settings))]


def _as_list(value: object) -> list[Any]:
    if isinstance(value, list):
        return cast("list[Any]", value)
    return [] if value is None else [value]


def _configurations(
    axes: list[list[dict[str, Any]]],
    defaults: Mapping[str, Any],
    source: str,
    own: Mapping[str, Any],
    missing: dict[str, str],
) -> Iterator[Settings]:
    """Yields the settings for each combination of values in `axes`. Puts systems without a driver into `missing`."""
    for choice in itertools.product(*axes):
        chosen = _merge_settings([defaults, *choice], source)
        for key in NOT_FOR_JOBS:
            if key in chosen:
                raise UsageError(f"{source}: {key} cannot be set for a configuration: remove it there")
        chosen |= choose_system(chosen, has_input=True)
        configuration.check_keys(chosen, NOT_FOR_JOBS, source)
        try:
            job = configuration.complete_settings(configuration.read(chosen, source))
            system, world = job.get("system", BUILT_IN), job.get("world", Settings().world)
            here = {k: v for k, v in own.items() if k == "options" or _concerns(k, system, world)}
            known = _known_options(system, world) if "options" in own else ()
            here["options"] = {name: v for name, v in own.get("options", {}).items() if name in known}
            yield configuration.resolve(here, file=chosen, file_name=source)
        except MissingDriver as problem:
            missing[chosen["system"]] = str(problem)


def _merge_settings(written: Iterable[Mapping[str, Any]], source: str) -> dict[str, Any]:
    """Merges several groups of settings from the file. Later groups take precedence. The options of the system are merged one
    by one, so a later group replaces only the options that it names."""
    chosen: dict[str, Any] = {}
    options: dict[str, Any] = {}
    for each in written:
        chosen |= each
        options |= configuration.read({"options": each.get("options")}, source).get("options", ())
    return {**chosen, "options": options}


def _concerns(setting: str, system: str, world: str) -> bool:
    """Returns whether `setting` applies to jobs with this system and world. It is a setting from the command line that
    names nodes, such as `hosts`.
    """
    kind = find_world(world)
    if setting not in world_settings(kind):
        return False
    # `compose` and `containers` are only for systems that do not start their own nodes.
    return not issubclass(kind, ContainerWorld) or any(kind().missing(DATABASES[system]()))


def _known_options(system: str, world: str) -> set[str]:
    """Returns the names of the system's options that have an effect in this world."""
    options = options_of_system(system) or {}
    return {name for name, _ in fitting(options.items(), system, world)}


def seeds_of(value: object, source: str) -> list[int]:
    """Reads the seeds in a campaign file.

    They can be a count, a range such as `100..199`, or a list. `200 new` means 200 seeds that are new in every campaign.
    Raises UsageError for anything else.

    >>> seeds_of(3, ""), seeds_of("5..7", ""), seeds_of([9, "1..2"], ""), seeds_of("2 new", "")
    ([1, 2, 3], [5, 6, 7], [9, 1, 2], [-1, -2])
    """
    if isinstance(value, list) and (items := cast("list[object]", value)):
        listed = ([one] if type(one) is int and one >= 0 else seeds_of(one, source) for one in items)
        return [*itertools.chain.from_iterable(listed)]
    seeds = range(0)
    if isinstance(value, int) and not isinstance(value, bool):
        seeds = range(1, value + 1)
    elif isinstance(value, str) and (found := re.fullmatch(r"(\d{1,19})\.\.(\d{1,19})", value.strip())):
        seeds = range(int(found[1]), int(found[2]) + 1)
    elif isinstance(value, str) and (found := re.fullmatch(r"(\d{1,19}) +new", value.strip())):
        seeds = range(-1, -int(found[1]) - 1, -1)
    if not seeds:
        raise UsageError(
            f"{source}: seeds cannot be {value!r}: write a count, a range such as 100..199, a list, "
            "or `200 new` for 200 new seeds in every campaign"
        )
    if abs(seeds.stop - seeds.start) > JOBS_MAX:
        raise UsageError(f"{source} has {value} seeds, but a campaign can run at most {JOBS_MAX} jobs")
    return list(seeds)


def disk_bytes_of(name: str, text: str | float) -> int:
    """Reads a disk budget. Raises UsageError if it has no unit, because `500` would delete nearly all runs.

    >>> disk_bytes_of("disk", "1.5 GB")
    1500000000
    """
    with suppress(ValueError):
        if re.search("[KMGT]", str(text).upper()):
            return size_bytes(text)
    raise UsageError(f"{name} cannot be {text!r}: write a size with its unit, such as 500MB or 2GB")


def budget_of(text: str | float) -> float:
    """Reads a duration such as `6h`, and returns it in seconds. Raises UsageError if it is not valid or has no unit."""
    if re.fullmatch(r"\d+(\.\d*)?", number := str(text).strip()):
        raise UsageError(f"budget {number} has no unit: write {number}s, {number}m or {number}h")
    return positive_seconds("budget", text)
