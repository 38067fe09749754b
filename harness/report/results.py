"""Reads run folders, and defines the results of a run."""

import os
import shlex
from collections.abc import KeysView, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from sunder.checkers.obligations import LOSSES, Decision, Obligation
from sunder.checkers.registry import GUARANTEES
from sunder.checkers.verdict import LOST, PRECEDENCE, Anomaly, Valid, Verdict
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.core.outcome import Outcome
from sunder.harness.judging import run_files
from sunder.history import limits
from sunder.history.op import Header

T = TypeVar("T")

FORMAT = "sunder-results"

ALARMS = "logs"

AFTER_CRASH = ("availability", "outages")
"""If a node has crashed, the failures of these checkers are its consequences, and no bugs of their own."""


class Results(msgspec.Struct, frozen=True, kw_only=True):
    """The verdicts on one history. `error` is the traceback of a harness error."""

    format: str = FORMAT
    version: int = run_files.VERSION
    verdict: Valid
    message: str
    seed: int
    fingerprints: tuple[str, ...] = ()
    results: tuple[Verdict, ...] = ()
    obligations: tuple[Obligation, ...] = ()
    error: str = ""

    @property
    def ordered(self) -> list[Verdict]:
        """The verdicts of all checkers, the worst first. Those that do not affect the verdict of the run come last."""
        return sorted(self.results, key=lambda v: (not v.judged, PRECEDENCE.index(v.valid)))


class Saved(msgspec.Struct, frozen=True):
    """The content of a run folder. `results` is None if the run ended before the checkers judged it."""

    folder: Path
    settings: Settings
    results: Results | None
    environment: dict[str, Any]

    @property
    def plugins(self) -> dict[str, str]:
        """The plugins that the run used, each with the hash of its file."""
        return self.environment.get("plugins", {})

    @property
    def not_copied(self) -> list[str]:
        """The user's files that the client read, but that are not in the run folder."""
        return self.environment.get("not_copied", [])


class _Version(msgspec.Struct):
    version: int = run_files.VERSION


class _Environment(msgspec.Struct):
    """The parts of a saved environment that this module reads. The report shows the whole environment."""

    mutant: dict[str, Any] | None = None
    plugins: dict[str, str] = {}
    not_copied: list[str] = []
    revision: str | None = None


def fingerprint(system: str, checker: str, kind: str) -> str:
    """Returns a name for a kind of failure. The built-in store's name is left out.

    >>> fingerprint("dynamo", "lost_writes", "lost"), fingerprint("redis", "set_full", "lost")
    ('lost_writes/lost', 'set_full/lost/redis')
    """
    return "/".join((checker, kind, *([system] if system != BUILT_IN else [])))


def severity(fingerprint: str) -> tuple[bool, bool, bool, int]:
    """Returns a sort key that puts the worst kinds of failure first: lost data before all others, as in a report.

    >>> sorted(["sessions/stale-read", "siblings/unresolved", "durability/too-few-copies", "cart/lost/redis"], key=severity)
    ['cart/lost/redis', 'durability/too-few-copies', 'siblings/unresolved', 'sessions/stale-read']
    """
    checker, kind = f"{fingerprint}/".split("/")[:2]
    place = [*GUARANTEES].index(checker) if checker in GUARANTEES else len(GUARANTEES)
    return kind not in LOST, checker not in LOSSES, checker not in (ALARMS, "crashes"), place


def fingerprints(header: Header, verdicts: Sequence[Verdict]) -> tuple[str, ...]:
    """Returns the fingerprint of each kind of failure, the worst first."""
    return tuple(fingerprint(header.system, *signature) for signature in signatures(verdicts))


def signatures(verdicts: Sequence[Verdict]) -> KeysView[tuple[str, str]]:
    """Returns the pairs (checker, anomaly) of all invalid verdicts, the worst first.

    If a replay gives one of these pairs again, it has reproduced the failure.
    """
    failed = [v for v in verdicts if v.fails]
    if any(v.checker == "crashes" for v in failed):
        failed = [v for v in failed if v.checker not in AFTER_CRASH]
    found = ([signature(v.checker, a) for a in v.anomalies] or [(v.checker, "invalid")] for v in failed)
    return dict.fromkeys(chain(*found)).keys()


def signature(checker: str, anomaly: Anomaly) -> tuple[str, str]:
    """Returns the checker and the kind of an anomaly. A panic has one signature, whichever checker reports it."""
    return (ALARMS, anomaly.origin) if anomaly.origin else lasting_kind(checker, anomaly.kind)


def lasting_kind(checker: str, kind: str) -> tuple[str, str]:
    """Returns the checker, and the kind by which a replay recognises an anomaly.

    A stale read of a register is called a lost write if no later read finds the value, which is a matter of chance.

    >>> lasting_kind("linearizability", "lost") == lasting_kind("linearizability", "stale-read")
    True
    """
    return checker, "stale-read" if (checker, kind) == ("linearizability", "lost") else kind


def is_alarm(fingerprint: str) -> bool:
    """Whether the database itself has named this failure, with a stack trace or a message."""
    return fingerprint.startswith(f"{ALARMS}/")


def traceback_of(verdicts: Sequence[Verdict]) -> str:
    """Returns the traceback of the first harness error, or an empty string."""
    broken = (v for v in verdicts if v.valid is Valid.HARNESS_ERROR)
    return next((str(v.evidence["traceback"]) for v in broken if "traceback" in v.evidence), "")


def write_file(path: Path, content: bytes | str) -> None:
    """Writes a file atomically."""
    temporary = path.with_name(f".{path.name}-{os.getpid()}")
    try:
        temporary.unlink(missing_ok=True)
        with temporary.open("xb") as file:  # the mode `x` never follows a link
            file.write(content.encode() if isinstance(content, str) else content)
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


def build_results(header: Header, decision: Decision) -> Results:
    """Returns the results of a run, as its folder keeps them."""
    return Results(
        verdict=decision.verdict,
        message=decision.message,
        seed=header.seed,
        fingerprints=fingerprints(header, decision.checks),
        results=decision.checks,
        obligations=decision.obligations,
        error=traceback_of(decision.checks),
    )


def of(outcome: Outcome) -> Results:
    """Returns the results of a finished run."""
    decision = Decision(
        verdict=outcome.verdict,
        message=outcome.message,
        checks=tuple(outcome.verdicts),
        obligations=outcome.obligations,
    )
    return build_results(outcome.history.header, decision)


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


def read_run(path: Path) -> Saved:
    """Reads the settings, results and environment of a run. Raises UsageError if they cannot be read."""
    folder = find_run(path)
    content = _content(folder / run_files.SETTINGS, dict[str, Any])
    settings = configuration.saved(content, source=str(folder / run_files.SETTINGS))
    # Save replays in the same directory as the run, unless the run was moved.
    if Path(runs := str(content.get("runs"))).resolve() == folder.resolve().parent.parent:
        settings = msgspec.structs.replace(settings, runs=runs)
    results = _results(folder / run_files.RESULTS) if (folder / run_files.RESULTS).is_file() else None
    environment: dict[str, Any] = {}
    if (folder / run_files.ENVIRONMENT).is_file():
        _content(folder / run_files.ENVIRONMENT, _Environment)
        environment = _content(folder / run_files.ENVIRONMENT, dict[str, Any])
    return Saved(folder, settings, results, environment)


def _results(path: Path) -> Results:
    """Reads a results.json file. Raises UsageError if it is damaged, or has another version."""
    version = _content(path, _Version).version
    if version != run_files.VERSION:
        raise UsageError(f"{path}: {limits.describe_other_version(version, run_files.VERSION)}")
    return _content(path, Results)


def _content(path: Path, kind: type[T]) -> T:
    """Reads a JSON file. Raises UsageError if it does not contain a value of this type."""
    try:
        return msgspec.json.decode(limits.read_stored_file(path), type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, OSError, RecursionError) as problem:
        raise UsageError(f"{path} cannot be read: {problem}") from None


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


def repeating(saved: Saved) -> str:
    """Returns the command that repeats a saved run."""
    return command_of(
        saved.settings, folder=saved.folder if (saved.folder / run_files.FAULTS).is_file() else None
    )


def command_of(
    settings: Settings, environment: Mapping[str, str] | None = None, *, folder: Path | None = None
) -> str:
    """Returns the command that repeats a run with these settings.

    `environment` contains the variables of the user's shell. If one of them changes a setting, the command has a flag
    that overrides the variable. If `folder` is given, the command reads a long fault schedule from the copy in this
    folder.

    If the settings come from a file, the user must fill in each path and host, such as `--hosts FILE`.
    """
    if folder is not None and settings.faults is not None and "\n" in settings.faults:
        settings = msgspec.structs.replace(settings, faults=str(folder / run_files.FAULTS))
    chosen = configuration.read(configuration.variables(environment or {}), configuration.ENVIRONMENT)
    also = {*chosen, *dict(chosen.get("options", ()))}
    own, flags = plugins.words(settings.system), configuration.flags(settings, also=also)
    if "--client" in own:
        at = flags.index("--system")
        del flags[at : at + 2]
    missing = configuration.placeholders(dict(settings.withheld))
    return " ".join([*chosen_variables(settings), shlex.join(["sunder", "run", *own, *flags]), *missing])


def chosen_variables(settings: Settings) -> list[str]:
    """Returns the variables of the user's shell that a compose file needs again, such as `REDIS_VERSION=8.0`."""
    if settings.compose is None:
        return []
    from sunder.harness.worlds.containers import compose

    return [
        f"{name}={shlex.quote(value)}"
        for name, value in compose.chosen_variables(Path(settings.compose)).items()
    ]
