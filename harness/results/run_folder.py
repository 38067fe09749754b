"""Reads run folders, and writes their files."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.common import masking
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import configuration, plugins
from sunder.harness.config.fault_schedule import join_lines
from sunder.harness.config.project.place import find_file
from sunder.harness.config.settings import Settings
from sunder.harness.explain.needs import Needs
from sunder.harness.explain.stacks import Stacks
from sunder.harness.judging import migrations, run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import Result
from sunder.harness.results import output
from sunder.history import capture, limits, versions
from sunder.history.blocks import GZIP

FAILURE = "failure"
"""The key in a run's environment for the failure that the run stands for. Campaigns and shrinking write it."""

MORE_FILES = "more_files"
"""The key in a run's environment for what it has written besides `run_files.NAMES`: the files of a checker, and
those in the folders `run_files.FILLED`."""


class SavedRun(msgspec.Struct, frozen=True):
    """The content of a run folder. `result` is None if the run ended before the checkers judged it."""

    folder: Path
    settings: Settings
    result: Result | None
    environment: dict[str, Any]

    @property
    def plugins(self) -> dict[str, str]:
        """The plugins that the run used, each with the hash of its file."""
        return self.environment.get("plugins", {})

    @property
    def not_copied(self) -> list[str]:
        """The user's files that an earlier release has left out of its copies."""
        return self.environment.get("not_copied", [])


class _Environment(msgspec.Struct):
    """The parts of a saved environment that this module reads. The report shows the whole environment."""

    planted_bug: dict[str, Any] | None = None
    plugins: dict[str, str] = {}
    not_copied: list[str] = []
    more_files: list[str] = []
    secret_variables: list[str] = []
    revision: str | None = None
    failure: Failure | None = None


def write_file(path: Path, content: bytes | str) -> None:
    """Writes a file atomically, and masks its secrets. Compressed content must be masked already."""
    content = content.encode() if isinstance(content, str) else content
    temporary = path.with_name(f".{path.name}-{os.getpid()}")
    try:
        temporary.unlink(missing_ok=True)
        with temporary.open("xb") as file:  # the mode `x` never follows a link
            file.write(content if content.startswith(GZIP) else masking.mask_file(content))
        temporary.chmod(0o644)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def as_json(value: object) -> bytes:
    return msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n"


def write_files(folder: Path, files: Mapping[str, bytes | str]) -> None:
    """Writes files into a run folder, in the given order.

    If a file cannot be written, still writes the remaining files, and raises the first OSError at the end.
    """
    problems: list[OSError] = []
    for name, content in files.items():
        try:
            for inner in reversed(Path(name).parents):
                (folder / inner).mkdir(exist_ok=True)
            write_file(folder / name, content)
        except OSError as problem:
            problems.append(problem)
    if problems:
        raise problems[0]


def title(folder: Path) -> str:
    """Returns the title of a report: the last two parts of the run folder's path."""
    whole = folder.resolve()
    return f"{whole.parent.name}/{whole.name}"


def find_run(path: Path) -> Path:
    """Finds a run folder. `path` may be the folder itself, a link to it, or a file in it.

    Raises UsageError if there is no run folder at this path.
    """
    folder = path if path.is_dir() else path.parent
    if not path.exists():
        if path.name == run_files.LATEST:
            raise UsageError(
                f"there is no {path}: make a run with `sunder run` first, or give the folder of another run"
            )
        raise UsageError(f"there is no {path}: give the folder of a run, such as runs/{run_files.LATEST}")
    if not (folder / run_files.SETTINGS).is_file():
        inside = run_files.newest(folder) if path.is_dir() else None
        if inside is not None:
            raise UsageError(f"{path} contains several runs: give one of them, such as {inside}")
        raise UsageError(
            f"{path} is not a run folder, because it has no {run_files.SETTINGS}: give a run folder, such as runs/{run_files.LATEST}"
        )
    # Resolve a link such as `runs/latest` now, because the next run changes it.
    return folder.parent / folder.readlink() if folder.is_symlink() else folder


def read_run(path: Path) -> SavedRun:
    """Reads the settings, results and environment of a run. Raises UsageError if they cannot be read."""
    folder = find_run(path)
    environment: dict[str, Any] = {}
    if (folder / run_files.ENVIRONMENT).is_file():
        environment = _read_environment(folder / run_files.ENVIRONMENT)
    for file in (folder / run_files.CAPTURE, folder / run_files.CHANGES):
        versions.CAPTURE.check(capture.read_version(file), UsageError, file)
    content = _content(folder / run_files.SETTINGS, dict[str, Any])
    settings = configuration.read_saved_settings(content, source=str(folder / run_files.SETTINGS))
    # Save replays in the same directory as the run, unless the run was moved.
    if os.path.isdir(runs := str(content.get("runs"))) and folder.resolve().parent.parent.samefile(runs):
        settings = msgspec.structs.replace(settings, runs=runs)
    result = _read_result(folder / run_files.RESULTS) if (folder / run_files.RESULTS).is_file() else None
    if chosen := environment.get(FAILURE):
        environment[FAILURE] = migrations.migrate_chosen(chosen, result.anomalies if result else ())
    return SavedRun(folder, settings, result, environment)


def _read_environment(path: Path) -> dict[str, Any]:
    """Reads an environment.json file. Raises UsageError if it is damaged, or from a newer release."""
    environment = _content(path, dict[str, Any])
    versions.RUN.check(environment.get("format_version"), UsageError, path)
    try:
        msgspec.convert(environment, _Environment)
    except msgspec.ValidationError as problem:
        raise UsageError(f"{path} cannot be read: {problem}") from None
    return environment


def _read_result(path: Path) -> Result:
    """Reads a results.json file. Raises UsageError if it is damaged, or has another version."""
    fields = _content(path, dict[str, msgspec.Raw])
    try:
        versions.RESULTS.check(
            version := msgspec.json.decode(fields.get("version", b"null")), UsageError, path
        )
        if version == 2 and "figures" in fields:
            figures = migrations.migrate_figures(msgspec.json.decode(fields["figures"], type=dict[str, Any]))
            fields["figures"] = msgspec.Raw(msgspec.json.encode(figures))
        result = output.parse_saved(fields)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise UsageError(f"{path} cannot be read: {problem}") from None
    return msgspec.structs.replace(
        result, path=str(path.parent), checks=migrations.migrate_verdicts(result.checks)
    )


def _content[T](path: Path, kind: type[T]) -> T:
    """Reads a JSON file. Raises UsageError if it does not contain a value of this type."""
    try:
        return msgspec.json.decode(limits.read_stored_file(path), type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, OSError, RecursionError) as problem:
        raise UsageError(f"{path} cannot be read: {problem}") from None


def read_optional[T](path: Path, kind: type[T]) -> T | None:
    """Reads a small JSON file that only adds to an explanation. Returns None if it is missing or damaged."""
    try:
        return msgspec.json.decode(limits.read_stored_file(path, 1 << 20), type=kind)
    except OSError, ValueError, msgspec.MsgspecError, RecursionError:
        return None


def list_more_files(folder: Path) -> list[str]:
    return (read_optional(folder / run_files.ENVIRONMENT, _Environment) or _Environment()).more_files


def read_stacks(folder: Path) -> list[Stacks]:
    """Reads the stacks that replays have taken. Leaves out what is damaged."""
    return _read_items(folder / run_files.STACKS, versions.STACKS, Stacks)


def read_needs(folder: Path, system: str, anomalies: Sequence[Anomaly]) -> list[Needs]:
    """Reads what experiments have shown about the anomalies of a run. Leaves out what is damaged."""
    migrate = partial(migrations.migrate_needs, system=system, anomalies=anomalies)
    return _read_items(folder / run_files.NEEDS, versions.NEEDS, Needs, migrate)


def _read_items[T](
    path: Path,
    format: versions.Format,
    kind: type[T],
    migrate: Callable[[dict[str, Any]], dict[str, Any]] = dict,
) -> list[T]:
    """Reads the result of `encode_items`. Raises UsageError if a newer release has added an item."""
    found: list[T] = []
    for each in read_optional(path, list[dict[str, Any]]) or ():
        format.check(each.get("version"), UsageError, path)
        with suppress(msgspec.ValidationError):
            found.append(msgspec.convert(migrate(each), kind))
    return found


def encode_items(format: versions.Format, items: Iterable[object]) -> bytes:
    """Returns a JSON list. Each item has its own version, because any later release may add one to a run."""
    return msgspec.json.encode([*map(format.stamp, items)])


def refuse_links(folder: Path) -> None:
    """Raises UsageError if a run folder contains a link, a pipe or a device.

    If somebody else made the folder, a link could copy this user's private files into the report or capsule. Reading a
    pipe could take forever.
    """
    for inner, pattern in (
        (folder, "*"),
        (folder / run_files.NODES, "*"),
        (folder / run_files.CLIENT, "**/*"),
    ):
        for file in inner.glob(pattern):
            if file.is_symlink() or not (file.is_file() or file.is_dir()):
                kind = "a symbolic link" if file.is_symlink() else "a pipe or a device"
                raise UsageError(f"{file} is {kind}, but a run may contain only files: remove it")


def read_logs(folder: Path) -> dict[str, str]:
    """Reads the log of each node."""
    logs = sorted((folder / run_files.NODES).glob("*.log"))
    return {path.stem: limits.read_stored_file(path).decode("utf-8", "replace") for path in logs}


class LogFile:
    """A node's log, which may be too long to load. Its slices count bytes. Raises OSError if it is no ordinary file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __len__(self) -> int:
        return self._path.lstat().st_size

    def __getitem__(self, part: slice, /) -> str:
        first, end, _ = part.indices(len(self))
        with limits.regular(self._path, follow_links=False) as file:
            file.seek(first)
            return file.read(max(0, end - first)).decode("utf-8", "replace")


def list_logs(folder: Path) -> dict[str, LogFile]:
    """Returns the log of each node, without reading it."""
    return {path.stem: LogFile(path) for path in sorted((folder / run_files.NODES).glob("*.log"))}


def repeating(saved: SavedRun) -> str:
    """Returns the command that repeats a saved run."""
    file = saved.folder / run_files.FAULTS
    is_usable = file.is_file() and not file.is_symlink()
    return command_of(saved.settings, folder=saved.folder if is_usable else None)


def command_of(
    settings: Settings, environment: Mapping[str, str] | None = None, *, folder: Path | None = None
) -> str:
    """Returns the command that repeats a run with these settings.

    `environment` contains the variables of the user's shell. If one of them changes a setting, the command has a flag
    that overrides the variable. If `folder` is given, the command reads a long fault schedule from the copy in this
    folder.

    If the settings come from a file, the user must fill in each path and host, such as `--hosts FILE`.
    """
    if settings.faults is not None and "\n" in settings.faults:
        faults = join_lines(settings.faults) if folder is None else shorten_path(folder / run_files.FAULTS)
        settings = msgspec.structs.replace(settings, faults=faults)
    chosen = configuration.read(configuration.variables(environment or {}), configuration.ENVIRONMENT)
    also = {*chosen, *dict[str, Any](chosen.get("options", ()))}
    if find_file() and not (settings.preset or settings.planted_bug):  # the project would be the default
        also.add("system")
    own, flags = plugins.words(settings.system), configuration.flags(settings, also=also)
    is_default = [each.name for each in plugins.list_projects()] == [settings.system]
    if "--client" in own or (is_default and "system" not in chosen and not settings.preset):
        at = flags.index("--system")
        del flags[at : at + 2]
    missing = configuration.placeholders(dict(settings.withheld))
    return " ".join([*chosen_variables(settings), sh(t"sunder run {[*own, *flags]}"), *missing])


def chosen_variables(settings: Settings) -> list[str]:
    """Returns the variables of the user's shell that a compose file needs again, such as `REDIS_VERSION=8.0`."""
    if settings.compose is None:
        return []
    from sunder.harness.worlds.containers import compose_variables

    chosen = compose_variables.list_chosen(Path(settings.compose))
    return [sh(t"{name}={value}") for name, value in chosen.items()]
