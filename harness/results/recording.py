"""Makes the folder of a run, `runs/<name>/<UTC time>-<seed>/`, and writes its files."""

import contextlib
import html
import os
import shutil
import sys
import traceback
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from sunder.checkers.figures.counts import NOTHING_MEASURED
from sunder.checkers.figures.measure import measure
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Valid
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError, advise_on_access
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.run_locks import RUN_NAME
from sunder.harness.common.shell_commands import sh
from sunder.harness.common.wording import clock
from sunder.harness.config import configuration
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core.logs import log_lines
from sunder.harness.core.monitoring import samples
from sunder.harness.core.spec import secrets
from sunder.harness.explain import explanation, unusual
from sunder.harness.explain.case import list_lines
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.results import environment as surroundings
from sunder.harness.results import next_steps, output, run_folder
from sunder.harness.results.report import campaign_link
from sunder.harness.results.report.charts import metrics
from sunder.harness.results.report.page import render
from sunder.history import capture
from sunder.history.blocks import compress
from sunder.history.history import History
from sunder.history.limits import printable
from sunder.history.op import OWN_SYSTEMS
from sunder.history.stream import has_operations
from sunder.nemeses import schedule as schedules

DISCARDED = ".deleted-"
"""Begins the name of a run folder while it is being deleted."""

NO_STACK = "Runs {} do not repeat exactly, so they have no stack."
IN_SIMULATOR = "If `sunder replay RUN --world sim` finds the failure, explain that run."
IN_LOCKSTEP = (
    "If lockstep can run this database, try `sunder replay RUN --world lockstep`, and explain that run."
)


@dataclass(eq=False)
class Recording:
    """Writes the files of a new run.

    The verdict does not depend on these files. So a file that cannot be written raises no error. Instead, `problems` says
    what is missing.
    """

    folder: Path
    settings: Settings
    environment: dict[str, Any] = field(default_factory=surroundings.describe)
    """Describes the machine and the versions."""
    is_replay: bool = False
    """Whether the run repeats a schedule."""
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    """The variables of the user's shell. If one of them changes a setting, `command` has a flag that overrides the
    variable."""
    problems: list[str] = field(default_factory=list[str])
    """One sentence for each problem, or a traceback."""

    @property
    def command(self) -> str:
        """The shell command that repeats the run."""
        if self.is_replay:
            return next_steps.make_command("replay", self.folder, self.settings)
        return run_folder.command_of(self.settings, self.variables, folder=self.folder)

    @classmethod
    def begin(cls, settings: Settings, *, repeats: str = "", folder: Path | None = None) -> Recording:
        """Creates the folder, and writes the settings and the environment, so that an interrupted run can still be read.

        If this run repeats another one, `repeats` is `replay`, `small` or `diff`. The folder's name then contains this word.
        A campaign gives a `folder` that it has created. Raises UsageError if the folder cannot be written.
        """
        assert settings.seed is not None, settings
        now = datetime.now(UTC)
        title = f"{settings.title}-{repeats}" if repeats else settings.title
        variables: Mapping[str, str] = {} if folder else os.environ  # campaigns ignore these variables
        folder = folder or create_folder(Path(settings.runs), title, settings.seed, now)
        needed: list[str] = []
        with contextlib.suppress(UsageError):  # the run itself reports this problem
            secrets.add_secrets(test := make_test(settings))
            needed = secrets.list_secret_variables(test)
        started = {**surroundings.describe(settings.system), "started": f"{now:%Y-%m-%dT%H:%M:%SZ}"}
        started |= {secrets.VARIABLES: needed} if needed else {}
        started |= surroundings.describe_files(settings, started)
        recording = cls(folder, settings, started, bool(repeats), variables)
        files = recording._description()
        if settings.faults is not None and repeats != "small":  # a small run has fewer
            files[run_files.FAULTS] = f"{settings.faults}\n".encode()
        try:
            run_folder.write_files(folder, files)
        except OSError as problem:
            with contextlib.suppress(OSError):
                recording.discard()
            raise _unwritable(folder, problem) from None
        return recording

    def save(self, result: Result, files: Mapping[str, bytes] = {}) -> Result:
        """Writes the verdict, everything that the run recorded, and these `files`. Returns the result, which now knows its folder."""
        recorded = result.recorded
        known = {"scheduled": result.repeated is not None, "trace": recorded.trace, "again": result.again}
        self.environment |= {**recorded.environment, "duration_seconds": round(result.seconds, 3)}
        self.environment |= {key: value for key, value in known.items() if value}
        more: dict[str, bytes | str] = {**files}
        if result.repeated is not None:
            more[run_files.SCHEDULE] = schedules.encode_schedule(result.repeated)
        more |= {f"{run_files.NODES}/{node}.log": log for node, log in recorded.logs.items()}
        if recorded.journal and (recorded.is_cut or not (self.folder / run_files.HISTORY).exists()):
            more[run_files.HISTORY] = compress(recorded.journal)
        if recorded.capture:
            more[run_files.CAPTURE] = capture.compress(recorded.capture)
        if recorded.changes:
            more[run_files.CHANGES] = capture.compress(recorded.changes)
        for verdict in result.checks:
            more |= find_checker(verdict.checker).list_files(verdict)
        names = {Path(each).parts[0] for each in more} | {each.name for each in self.folder.glob("[!.]*")}
        copies = (
            file for each in run_files.FILLED for file in (self.folder / each).rglob("*") if file.is_file()
        )
        names |= {str(each.relative_to(self.folder)) for each in copies}
        names |= {each for each in more if Path(each).parts[0] in run_files.FILLED}
        if names := names - run_files.NAMES:
            self.environment[run_folder.MORE_FILES] = sorted(names)
        self.conclude(result, more)
        if not recorded.is_cut:  # a comment after half a block would damage the file
            with contextlib.suppress(OSError):
                surroundings.label_history(self.folder / run_files.HISTORY, self.environment)
        return msgspec.structs.replace(result, path=str(self.folder))

    def conclude(self, result: Result, more: Mapping[str, bytes | str] | None = None) -> None:
        """Writes the verdict, the settings and the environment, and then the files in `more`."""
        # The verdict comes first, because it is small and the disk may be full.
        verdict = run_folder.as_json(output.project(result, output.SAVED))
        files = {run_files.RESULTS: verdict, **self._description(), **(more or {})}
        if self.settings.withheld and (self.folder / run_files.SETTINGS).is_file():
            del files[run_files.SETTINGS]  # they were read from this file, without its paths and hosts
        with self._noting():
            try:
                run_folder.write_files(self.folder, files)
            except OSError:
                # Delete the metrics, which are large and less important than the verdict.
                (self.folder / samples.FILE).unlink(missing_ok=True)
                run_folder.write_files(self.folder, files)

    def report(self, result: Result) -> None:
        """Writes the HTML report."""
        try:
            with self._noting():
                run = run_folder.SavedRun(self.folder, self.settings, result, self.environment)
                write_report(run, result.history, result.recorded.logs, command=self.command)
        except Exception:
            self.problems.append(
                f"{traceback.format_exc()}The report could not be written: run `{sh(t'sunder report {self.folder}')}` to try again"
            )

    def save_all(self, result: Result) -> Result:
        """Writes all files, including the report. Returns the result, which now knows its folder."""
        result = self.save(result)
        self.report(result)
        return result

    def note_problems(self) -> None:
        """Prints what is missing in the run folder."""
        for problem in self.problems:
            screen.lines(problem, sys.stderr)

    def discard(self) -> None:
        """Removes the run folder, unless its history has operations."""
        if not has_operations(self.folder / run_files.HISTORY):
            discard_folder(self.folder)

    def _description(self) -> dict[str, bytes | str]:
        return {
            run_files.SETTINGS: run_folder.as_json(configuration.encode_settings(self.settings)),
            run_files.ENVIRONMENT: run_folder.as_json(self.environment),
        }

    @contextlib.contextmanager
    def _noting(self) -> Any:
        """Adds a sentence to `problems` if the `with` block cannot write a file."""
        try:
            yield
        except OSError as problem:
            text = incomplete(self.folder, problem)
            if text not in self.problems:
                self.problems.append(text)


def incomplete(folder: Path, problem: OSError) -> str:
    """Returns the message for a run folder in which a file is missing."""
    return f"{folder} is incomplete ({problem.strerror}): the verdict is still correct; free some disk space before the next run"


def create_folder(runs: Path, title: str, seed: int, at: datetime, *, latest: bool = True) -> Path:
    """Creates a new run folder. With `latest`, also points `runs/latest` to it.

    Raises UsageError if the title is not allowed, or if the folder cannot be created.
    """
    # Refuse titles that lead to another folder, because somebody else may have chosen the title.
    if "/" in title or title.startswith("."):
        raise UsageError(
            f"a run cannot be named {title!r}: choose a name without / and without a leading dot"
        )
    stem = f"{at.astimezone(UTC):%Y%m%dT%H%M%SZ}-{seed}"
    attempt = 1
    while True:
        folder = runs / title / (stem if attempt == 1 else f"{stem}-{attempt}")
        try:
            folder.mkdir(parents=True)
            break
        except FileExistsError:
            if not folder.parent.is_dir():
                raise UsageError(
                    f"{folder.parent} exists and is not a folder: choose another folder with --runs"
                ) from None
            attempt += 1
        except OSError as problem:
            raise _unwritable(folder, problem) from None
    if latest:
        try:
            point_latest(runs, folder)
        except OSError as problem:
            raise _unwritable(runs / run_files.LATEST, problem) from None
    return folder


def point_latest(runs: Path, folder: Path) -> None:
    """Makes `runs/latest` a link to the folder. Does nothing if `runs/latest` exists and is not a link."""
    latest = runs / run_files.LATEST
    if latest.exists() and not latest.is_symlink():
        return
    temporary = runs / f".{run_files.LATEST}-{os.getpid()}"
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(folder.relative_to(runs), target_is_directory=True)
    temporary.replace(latest)


def list_spellings(folder: Path) -> list[str]:
    """Returns the paths by which the reports of this process name a run folder, the longest first."""
    return [str(folder.absolute()), shorten_path(folder.absolute())]


def correct_reports(folder: Path, former: Sequence[str]) -> None:
    """Replaces the former paths of a run folder in its reports. They come from `list_spellings`."""

    def write(path: str) -> bytes:
        return html.escape(sh(t"{path}")).encode()

    for report in folder.rglob(run_files.REPORT):
        page = report.read_bytes()
        for path in former:
            page = page.replace(write(path), write(shorten_path(folder)))
        run_folder.write_file(report, page)


def discard_folder(folder: Path) -> None:
    """Removes a run folder. It is renamed first, so that a killed command leaves no half run.

    If `runs/latest` was a link to this folder, changes it to the newest other run with the same name. If there is no
    other run, removes the link.
    """
    runs = folder.parent.parent
    latest = runs / run_files.LATEST
    pointed = latest.is_symlink() and latest.resolve() == folder.resolve()
    remains = folder.rename(folder.with_name(DISCARDED + folder.name.removeprefix(DISCARDED)))
    if pointed:
        rest = sorted(each for each in folder.parent.iterdir() if RUN_NAME.fullmatch(each.name))
        if rest:
            point_latest(runs, rest[-1])
        else:
            latest.unlink()
    with contextlib.suppress(FileNotFoundError):  # another command is deleting the remains too
        shutil.rmtree(remains)
    with contextlib.suppress(OSError):
        folder.parent.rmdir()


def _unwritable(folder: Path, problem: OSError) -> UsageError:
    advice = advise_on_access(folder, "choose another folder with --runs")
    return UsageError(f"cannot write {folder}: {problem.strerror}: {advice}")


def write_report(
    run: run_folder.SavedRun,
    history: History,
    logs: Mapping[str, log_lines.Text],
    *,
    command: str,
    file: Path | None = None,
) -> Path:
    """Writes the report into the run's folder, or to `file`. Raises OSError if the file cannot be written.

    The report suggests commands for the next steps. `command` repeats the run.
    """
    folder, found = run.folder, run.result
    assert found is not None, run
    if found.figures == NOTHING_MEASURED and not history.is_excerpt:  # the saved result may lack them
        found = msgspec.structs.replace(found, figures=measure(history, found.checks))
    steps = next_steps.after_failure(folder, run.settings, run.environment)
    evidence, texts = read_evidence(run), dict[str, str]()
    if lines := list_lines(evidence.events):
        texts[run_files.LOG] = _join(*(f"{clock(each.at_ns)} {each.node} {each.text}" for each in lines))
    page = render(
        history,
        found,
        logs,
        title=run_folder.title(folder),
        command=command,
        environment=run.environment,
        samples=samples.read_samples(folder / samples.FILE, metrics.is_drawn)
        if (folder / samples.FILE).is_file()
        else [],
        steps=[*steps.values()] if found.verdict is Valid.INVALID else [],
        evidence=evidence,
        folder=None if file else folder,
        keep=lambda explained: texts.update(
            {run_files.WHY: _join(explained.message, *explanation.write_text(explained))}
        ),
    )
    if not file:
        page = campaign_link.insert_link(page, campaign_link.read_link(folder / run_files.REPORT))
    run_folder.write_file(file or folder / run_files.REPORT, page)
    if _has_lost_evidence(folder, evidence):
        texts.pop(run_files.WHY, None)
    run_folder.write_files(folder, {} if file else texts)
    return file or folder / run_files.REPORT


def _has_lost_evidence(folder: Path, evidence: explanation.Evidence) -> bool:
    """Whether the saved explanation may say more than a new one, because the capture is damaged or of an earlier release."""
    is_whole = evidence.events and not isinstance(evidence.events, capture.PartialCapture)
    return not is_whole and all((folder / each).exists() for each in (run_files.CAPTURE, run_files.WHY))


def renew_report(run: run_folder.SavedRun, history: History, file: Path | None = None) -> Path:
    """Does what `write_report` does, for a run that was read from its folder."""
    command = run_folder.repeating(run)
    if run.environment.get("scheduled"):  # its seed would give another run
        command = next_steps.make_command("replay", run.folder, run.settings)
    return write_report(run, history, run_folder.list_logs(run.folder), command=command, file=file)


def read_evidence(run: run_folder.SavedRun) -> explanation.Evidence:
    """Reads what a run folder has to explain its failure. A damaged file counts as missing."""
    return explanation.Evidence(
        capture.read(run.folder / run_files.CAPTURE),
        run_folder.read_optional(run.folder / run_files.UNUSUAL, unusual.Comparison),
        run_folder.read_needs(run.folder, run.settings.system, run.result.anomalies if run.result else ()),
        run.environment,
        partial(next_steps.look_closer, run),
        polls=capture.read(run.folder / run_files.CHANGES),
        stacks=run_folder.read_stacks(run.folder),
        no_stack=_describe_no_stack(run.settings),
    )


def _describe_no_stack(settings: Settings) -> str:
    """Only a run shows whether lockstep can run a database. It cannot stand in for the user's own hosts."""
    if (world := find_world(settings.world)).deterministic:
        return ""
    lacks = NO_STACK.format(world.where)
    if settings.system in OWN_SYSTEMS:
        return f"{lacks} {IN_SIMULATOR}"
    return f"{lacks} {IN_LOCKSTEP}" if find_world("lockstep").confirmed_in == settings.world else lacks


def _join(*lines: str) -> str:
    return "".join(f"{printable(each)}\n" for each in lines)
