"""`sunder check`: judges saved histories again."""

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec

from sunder.checkers.obligations import Obligation
from sunder.checkers.verdict import OverBudget, Valid, Verdict
from sunder.harness.cli.options import (
    FILE,
    with_checkers,
    with_format,
    with_json,
    with_limits,
    with_partial,
    with_plugins,
    with_waivers,
)
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.histories import SUNDER, Checked, FormatOptions, check_file
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.sources import histories_within
from sunder.harness.report.explanation import explain_worst
from sunder.history.limits import short

PROGRESS_BYTES = 20_000_000
"""The minimum size of a file for which a progress line is shown."""


@click.command()
@click.argument("paths", type=FILE, nargs=-1, required=True, metavar="PATH...")
@with_plugins
@with_checkers
@with_waivers
@with_partial
@with_format
@with_limits
@with_json
def check(
    paths: tuple[Path, ...],
    checkers: tuple[str, ...] | None,
    waive: tuple[str, ...] | None,
    partial: bool,
    options: FormatOptions,
    allowed: ResourceLimits,
    as_json: bool,
) -> int:
    """Judge saved histories, including those of other tools.

    PATH is a run folder, a history file of sunder, Jepsen, Maelstrom or Porcupine, or a folder with many of
    them. The worst result decides the exit code. From worst to best: 1 invalid, 255 a checker failed,
    254 unreadable, 2 unknown, 0 valid.

    \b
        sunder check runs/latest
        sunder check --json --checkers lost_writes runs/cart/*
        sunder check store/lin-kv/latest --initial nil
    """
    codes: list[int] = []
    for path, is_empty in _each_history(paths):
        if is_empty:
            message = "unknown: the test ended before its first operation, so there is nothing to judge"
            empty = Judged(path=str(path), verdict=Valid.UNKNOWN, message=message)
            codes.append(empty.exit_code)
            _show(empty, None, as_json=as_json)
            continue
        try:
            with allowed.history():
                result = check_file(
                    path,
                    checkers or (),
                    options,
                    waived=waive or (),
                    partial=partial,
                    allowed=allowed,
                    progress=progress_on,
                )
                note_remarks(path, result)
                judged = _described(path, result, options, allowed)
                codes.append(judged.exit_code)
                _show(judged, result, as_json=as_json)
            continue
        except (OverBudget, MemoryError) as problem:
            message = f"unknown: the history was not read: {allowed.too_little(problem)}"
            failed = Judged(path=str(path), verdict=Valid.UNKNOWN, message=message)
        except UsageError as problem:
            failed = Judged(path=str(path), verdict=None, error=str(problem))
        except RecursionError:
            failed = Judged(path=str(path), verdict=None, error=f"{path} is nested too deeply to be judged")
        except Exception as problem:
            error = f"{path} could not be judged: {type(problem).__name__}: {problem}"
            failed = Judged(path=str(path), verdict=Valid.HARNESS_ERROR, error=error)
        codes.append(failed.exit_code)
        _show(failed, None, as_json=as_json)
    return exits.worst(codes)


def _each_history(paths: tuple[Path, ...]) -> Iterator[tuple[Path, bool]]:
    """Yields (path, False) for each history, and (path, True) for each run without a history."""
    for path in paths:
        inside = histories_within(path)
        yield from ((each, False) for each in inside.histories)
        yield from ((each, True) for each in inside.empty_runs)
        if inside.others:
            screen.note(f"{path}: skipped {inside.others} files that contain no history")
        if inside.links:
            screen.note(
                f"{path}: skipped {inside.links} symbolic links; to judge the file behind one, name it"
            )


class Judged(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one history.

    If the history could not be read, `verdict` is None and `error` says why.

    The following fields are set only for histories of other tools. `format` names the tool, and `model` the type of
    data. `took` says how the file was interpreted.
    """

    version: int = run_files.VERSION
    path: str
    format: str = ""
    model: str = ""
    took: str = ""
    verdict: Valid | None
    message: str = ""
    results: dict[str, Verdict] = {}
    obligations: tuple[Obligation, ...] = ()
    error: str | None = None
    seconds: dict[str, float] = {}
    """How many seconds it took to read the file, and to run each checker."""

    @property
    def exit_code(self) -> int:
        return exits.USAGE if self.verdict is None else exits.OF[self.verdict]


def _described(path: Path, result: Checked, options: FormatOptions, allowed: ResourceLimits) -> Judged:
    read = result.read
    names = "--format, --model or --initial" if "initially" in read.message else "--format or --model"
    remedy = (
        f"; if that is wrong, add {names}"
        if read.message and not options.model and "--" not in read.message
        else ""
    )
    return Judged(
        path=str(path),
        format=read.format,
        model=read.model,
        took=read.message + remedy,
        verdict=result.verdict,
        message=result.message,
        results={v.checker: v for v in result.checks},
        obligations=result.obligations,
        seconds=allowed.spent,
    )


def _show(judged: Judged, result: Checked | None, *, as_json: bool) -> None:
    if judged.error is not None:
        screen.note(f"sunder: {short(judged.error, 2_000)}")
    if as_json:
        screen.json(judged)
    elif judged.verdict is not None and judged.error is None:
        screen.prose(screen.headline(judged.verdict, judged.message))
        screen.out(f"    {judged.path}")
        if judged.took:
            screen.prose(f"    {judged.took}")
        if result is not None and result.read.history.large:
            total, reading = sum(judged.seconds.values()), judged.seconds["read"]
            screen.out(f"    judged in {total:.1f} s, including {reading:.1f} s for reading")
        for name, verdict in judged.results.items():
            measured = "" if verdict.judged else " (measured only)"
            reason = "" if verdict.reason in judged.message else verdict.reason
            screen.prose(f"    {name:20} {verdict.valid}{measured}  {reason}".rstrip())
            if summary := verdict.evidence.get("summary"):
                screen.prose(f"    {'':20} {summary}")
        if result is not None:
            for text in explain_worst(result.checks, result.read.history, judged.message, result.obligations):
                screen.prose(f"    {text}")


@contextmanager
def progress_on(file: Path) -> Generator[Callable[[str], None]]:
    if file.stat().st_size < PROGRESS_BYTES:
        yield lambda _text: None
        return
    with screen.line(live_seconds=0) as show:
        yield lambda text: show(lambda: text)


def note_remarks(path: Path, result: Checked) -> None:
    """Prints remarks about a history, such as that its last line is incomplete."""
    history = result.read.history
    if history.torn:
        screen.note(f"{path}: ignored the incomplete last line: {history.torn}")
    if result.read.format == SUNDER and history.header.workload:
        from sunder.workloads import WORKLOADS

        if history.header.workload not in WORKLOADS:
            screen.note(
                f"{path}: the workload {history.header.workload} is unknown, so all checkers are used."
                " To use only the workload's own checkers, load it with --plugin FILE"
            )
