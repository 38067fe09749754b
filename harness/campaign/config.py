"""Reads campaign files: which configurations to run with which seeds, and for how long."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter
from pathlib import Path
from typing import Annotated, Any, cast

import msgspec
from msgspec import Meta

from sunder.harness.campaign import notes
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.outcomes import webhook
from sunder.harness.campaign.repository import Repository, own_repositories
from sunder.harness.common.decoding import decode
from sunder.harness.common.errors import UsageError, positive_seconds, refuse_unknown
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration
from sunder.harness.config.loading import choose_system
from sunder.harness.config.objects import world_settings
from sunder.harness.config.registry import DATABASES, MissingDriver, find_world, fitting, options_of_system
from sunder.harness.config.settings import BUILT_IN, SEED_MAX, Settings
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.history.op import OWN_SYSTEMS

JOBS_MAX = 1_000_000
"""The maximum number of jobs in a campaign. More would need too much memory."""

CONFIGURATIONS_MAX = 20_000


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


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a campaign file."""

    name: str
    parts: tuple[Part, ...]
    file: File
    """The keys of the file that concern the whole campaign, such as `retries`."""
    budget_seconds: float | None = None
    workers: int | None = None
    runs: str = "runs"
    webhook: str | None = None
    notes: dict[str, Note] = {}
    """What people decided about bugs, by the id of the bug."""
    repository: Repository | None = None
    """The user's repository, if the file has a build command."""
    began: float | None = None
    """When the budget began, on the monotonic clock. By default, it begins with the first job."""
    planted: str | None = None
    """A bug that is planted in all jobs. The campaign treats it like a real one."""
    shares: dict[tuple[str, str], float] = {}
    """If only the budget ends the campaign, maps each world and workload to its share of the time."""
    omitted: tuple[str, ...] = ()
    """The workloads that the database has, but that do not fit into this campaign."""

    def plant(self, bug: str) -> Plan:
        """Returns the same campaign with a planted bug, in a folder of its own. Raises UsageError if the bug does not fit."""
        replace = msgspec.structs.replace
        parts = [
            replace(
                part, configurations=tuple(replace(each, planted_bug=bug) for each in part.configurations)
            )
            for part in self.parts
        ]
        planted = replace(self, name=f"{self.name}-with-{bug}", parts=tuple(parts), planted=bug)
        for each in planted.configurations:
            configuration.validate(each)
        return planted

    @property
    def folder(self) -> Path:
        """The folder for the campaign's database, its summaries, and the run folders of failures."""
        return Path(self.runs) / self.name

    @property
    def configurations(self) -> tuple[Settings, ...]:
        return tuple(itertools.chain.from_iterable(part.configurations for part in self.parts))

    @property
    def repositories(self) -> tuple[Repository, ...]:
        """The repositories in which to search for the causes of failures."""
        if self.repository:
            return (self.repository,)
        if self.planted:
            return ()
        return own_repositories() if any(each.system in OWN_SYSTEMS for each in self.configurations) else ()

    @property
    def own_settings(self) -> set[tuple[str, str]]:
        """The settings that only the user may choose, such as hosts. Each is a pair of its key and its value as text."""
        return {pair for each in self.configurations for pair in configuration.own_settings(each).items()}

    @property
    def shrink_seconds(self) -> float | None:
        """The time limit for shrinking one failure. None for the usual limit."""
        if self.file.shrink is None:
            return None
        return positive_seconds("shrink", str(self.file.shrink)) if self.file.shrink else 0.0

    def missing(self, *, optional: bool) -> dict[str, str]:
        """Returns the systems that cannot run here, each with the reason. Considers only parts with this value of
        `optional`.
        """
        return {
            name: reason
            for part in self.parts
            if part.optional == optional
            for name, reason in part.missing.items()
        }

    def jobs(self, first_new: int = 1) -> dict[str, Job]:
        """Returns the jobs by key, in the order in which they run.

        New seeds count up from `first_new`, and differ between configurations, so that these draw different constants
        and faults. The seeds of each part are spread over the whole campaign. A job that is in several parts runs once.
        """
        spread: list[tuple[float, str, Job]] = []
        places = {
            digest: i for i, digest in enumerate(dict.fromkeys(Job(c).digest for c in self.configurations))
        }
        for part in self.parts:
            named = [(Job(c).digest, c) for c in part.configurations]
            for place, number in enumerate(part.seeds):
                for digest, settings in named:
                    seed = number if number >= 0 else first_new + (-1 - number) * len(places) + places[digest]
                    job = Job(msgspec.structs.replace(settings, seed=seed))
                    spread.append((place / len(part.seeds), f"{digest}-{seed}", job))
        spread.sort(key=itemgetter(0))
        return {key: job for _, key, job in spread}


_Names = str | Annotated[list[str], Meta(min_length=1)] | None


class _Part(msgspec.Struct, kw_only=True):
    """A part of a campaign as it is written in the file."""

    presets: _Names = None
    workloads: _Names = None
    systems: _Names = None
    nemeses: str | Annotated[list[str | list[str]], Meta(min_length=1)] | None = None
    worlds: _Names = None
    settings: dict[str, Any] | Annotated[list[dict[str, Any]], Meta(min_length=1)] | None = None
    planted_bugs: str | Annotated[list[str | None], Meta(min_length=1)] | None = None
    defaults: dict[str, Any] = {}
    seeds: Any = None
    optional: bool = False


AXES = ("presets", "systems", "workloads", "nemeses", "worlds", "settings", "planted_bugs")


class File(_Part, kw_only=True):
    """A campaign file. Unless it lists `parts`, the file itself is the only part."""

    name: str | None = None
    parts: Annotated[list[dict[str, Any]], Meta(min_length=1)] | None = None
    build: Annotated[str, Meta(min_length=1)] | None = None
    """The shell command that builds the database. It runs in the folder of the file."""
    budget: str | int | float | None = None
    shrink: str | bool | None = None
    """The time limit for shrinking one failure."""
    workers: Annotated[int, Meta(ge=1)] | None = None
    again: Annotated[float, Meta(ge=0, le=1)] = 0.02
    """The share of passing jobs that run twice, to check that both runs are equal. Failing jobs run twice too. For a real
    database, that ends when a worker has seen one of them repeat."""
    branches: Annotated[int, Meta(ge=0, le=1000)] = 0
    """How many other seeds to try from a rare moment of each valid run (see `reseeding.RareMoments`)."""
    retries: Annotated[int, Meta(ge=0, le=100)] = 1
    """How many times to retry a job that ended in a harness error."""
    notify: str = "always"
    pages: str | None = None
    """The address at which other people can open the campaign's folder."""


def read(path: Path, **own: Any) -> Plan:
    """Reads a campaign file. Raises UsageError if the file is not valid.

    `own` contains the settings that only the user may choose, such as `runs`, `hosts` and `webhook`.
    """
    read = plan(read_yaml(path), name=path.stem, source=str(path), **own)
    return msgspec.structs.replace(read, notes=notes.read(notes.file_for(path)))


def read_header(path: Path) -> File:
    """Reads a campaign file, but not its configurations, which may need a program that is not built yet.

    The result always has a name. Raises UsageError if the file is not valid.
    """
    file = decode(read_yaml(path), File, str(path))
    return msgspec.structs.replace(file, name=checked_name(file.name or path.stem, str(path)))


def checked_name(name: object, source: str) -> str:
    """Returns the name of a campaign. Raises UsageError if it cannot be the name of its folder."""
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}", str(name)) or name == "latest":
        raise UsageError(
            f"{source}: the name {name!r} cannot be used for a folder: use letters, digits, dots and dashes"
        )
    return str(name)


def plan(content: Mapping[str, Any], *, name: str, source: str, **own: Any) -> Plan:
    """Makes a plan from the content of a campaign file.

    `source` is the file's name in error messages. Raises UsageError if the content is not valid.
    """
    own = {field: value for field, value in own.items() if value is not None}
    if "options" in own:
        own["options"] = dict(configuration.read({"options": own["options"]})["options"])
    file = decode(content, File, source)
    name = checked_name(file.name or name, source)
    if file.notify not in webhook.WHEN:
        raise refuse_unknown(f"notify in {source}", file.notify, webhook.WHEN)
    if file.shrink:
        positive_seconds("shrink", str(file.shrink))
    if file.pages is not None and not re.fullmatch(r"https?://\S+", file.pages):
        raise UsageError(
            f"{source}: pages cannot be {file.pages!r}: write the address of the campaign's folder, such as https://ci.example.org/nightly"
        )
    for_jobs = {field: value for field, value in own.items() if field not in ("runs", "webhook")}
    parts = tuple(_parts(file, content, source, for_jobs))
    if not any(part.configurations for part in parts):
        raise UsageError(next(reason for part in parts for reason in part.missing.values()))
    tested = {(c.system, c.world) for part in parts for c in part.configurations}
    known = {name for each in tested for name in _known_options(*each)} if "options" in own else set[str]()
    strange = next((name for name in own.get("options", ()) if name not in known), None)
    if strange is not None and not any(part.missing for part in parts):
        raise refuse_unknown(f"option for the jobs of {source}", strange, known)
    return Plan(
        name=name,
        parts=parts,
        file=file,
        budget_seconds=None if file.budget is None else budget_of(file.budget),
        workers=file.workers,
        runs=own.get("runs", Settings().runs),
        webhook=webhook.address(own["webhook"]) if own.get("webhook") else None,
    )


def _parts(file: File, content: Mapping[str, Any], source: str, own: Mapping[str, Any]) -> Iterator[Part]:
    """Yields the parts of the campaign. If the file lists no parts, its whole content is one part."""
    if not content or ("parts" in content and file.parts is None):
        raise UsageError(f"{source} has nothing to run: list parts, such as `- presets: standard`")
    if file.parts and (misplaced := [axis for axis in AXES if axis in content]):
        raise UsageError(
            f"{source} lists `parts`, so {misplaced[0]} must be inside one of them: move it there"
        )
    parts = [decode(part, _Part, f"a part of {source}") for part in file.parts or ()] or [file]
    axes = [_axes(part, source) for part in parts]
    counts = [math.prod(len(values) for values in axis) for axis in axes]
    if sum(counts) > CONFIGURATIONS_MAX:
        raise UsageError(
            f"{source} has {sum(counts)} configurations: at most {CONFIGURATIONS_MAX} can be run"
        )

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
    written = part.settings or {}
    return [
        _expand_names("preset", part.presets, "standard", source),
        _expand_names("system", part.systems, "", source),
        _expand_names("workload", part.workloads, "", source),
        _expand_names("nemesis", part.nemeses, "", source),
        _expand_names("world", part.worlds, "", source),
        written if isinstance(written, list) else [written],
        _expand_names("planted_bug", part.planted_bugs, "all", source),
    ]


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
        for key in ("seed", "runs", "leave_running", "fail_fast"):
            if key in chosen:
                raise UsageError(f"{source}: {key} cannot be set for a configuration: remove it there")
        chosen |= choose_system(chosen, has_input=True)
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


def _expand_names(kind: str, value: object, all_of_them: str, source: str) -> list[dict[str, Any]]:
    """Returns one setting for each name in `value`, such as [{'workload': 'cart'}, {'workload': 'set'}].

    `all_of_them` is a word that users can write instead of all known names, such as `standard` for all presets. It
    is empty if this kind of setting has no such word.
    """
    if value is None:
        return [{}]
    names: list[Any] = list(cast("list[Any]", value)) if isinstance(value, list) else [value]
    if all_of_them:
        known = configuration.REGISTRIES[kind]
        if names == [all_of_them]:
            names = list(known)
        for name in names:
            if name not in (*known, None, "none"):
                raise refuse_unknown(f"{kind.replace('_', ' ')} in {source}", name, (*known, all_of_them))
    return [{} if kind == "planted_bug" and name in (None, "none") else {kind: name} for name in names]


def seeds_of(value: object, source: str) -> list[int]:
    """Reads the seeds in a campaign file.

    They can be a count, a range such as `100..199`, or a list. `200 new` means 200 seeds that are new in every campaign.
    Raises UsageError for anything else.

    >>> seeds_of(3, ""), seeds_of("5..7", ""), seeds_of([9, "1..2"], ""), seeds_of("2 new", "")
    ([1, 2, 3], [5, 6, 7], [9, 1, 2], [-1, -2])
    """
    if isinstance(value, list) and value:
        return [
            seed
            for one in cast("list[object]", value)
            for seed in ([one] if type(one) is int and one >= 0 else seeds_of(one, source))
        ]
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


def budget_of(text: str | float) -> float:
    """Reads a duration such as `6h`, and returns it in seconds. Raises UsageError if it is not valid or has no unit."""
    if re.fullmatch(r"\s*\d+(\.\d*)?\s*", str(text)):
        number = str(text).strip()
        raise UsageError(f"budget {number} has no unit: write {number}s, {number}m or {number}h")
    return positive_seconds("budget", text)
