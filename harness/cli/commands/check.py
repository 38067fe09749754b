"""`sunder check`: judges saved histories again."""

from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.checkers.verdict import OverBudget, Valid
from sunder.harness.cli import console
from sunder.harness.cli.options import (
    FILE,
    with_checkers,
    with_format,
    with_json,
    with_limits,
    with_partial,
    with_plugins,
    with_verbose,
    with_waivers,
)
from sunder.harness.common import exits, progress, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.judging.histories import GUESS, SUNDER, FormatOptions, check_file
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.result import Result
from sunder.harness.judging.sources import histories_within
from sunder.harness.results import output
from sunder.history import plural
from sunder.history.limits import short
from sunder.history.stored import with_rare_gc

PROGRESS_BYTES = 20_000_000
"""The minimum size of a file for which a progress line is shown."""

NOTHING_TO_JUDGE = "the test ended before its first operation, so there is nothing to judge"


@click.command()
@click.argument("paths", type=FILE, nargs=-1, required=True, metavar="PATH...")
@with_plugins
@with_checkers
@with_waivers
@with_partial
@with_format
@with_limits
@with_verbose
@with_json
def check(
    paths: tuple[Path, ...],
    checkers: tuple[str, ...] | None,
    waive: tuple[str, ...] | None,
    partial: bool,
    reading: FormatOptions,
    allowed: ResourceLimits,
    verbose: bool,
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

    @with_rare_gc()  # the history is freed when this function returns, so no collection has to walk through it
    def check_one(path: Path) -> int:
        try:
            with allowed.history():
                result = check_file(
                    path,
                    checkers or (),
                    reading,
                    waived=waive or (),
                    partial=partial,
                    allowed=allowed,
                    progress=progress_on,
                )
                note_remarks(path, result)
                return _show(path, result, reading, allowed.spent, as_json=as_json, verbose=verbose)
        except (OverBudget, MemoryError) as problem:
            return show_unknown(path, f"the history was not read: {allowed.too_little(problem)}")
        except UsageError as problem:
            return _show_error(path, None, str(problem), as_json=as_json)
        except RecursionError:
            return _show_error(path, None, f"{path} is nested too deeply to be judged", as_json=as_json)
        except Exception as problem:
            error = f"{path} could not be judged: {type(problem).__name__}: {problem}"
            return _show_error(path, Valid.HARNESS_ERROR, error, as_json=as_json)

    def show_unknown(path: Path, reason: str) -> int:
        return _show(path, Result(verdict=Valid.UNKNOWN, message=f"unknown: {reason}"), as_json=as_json)

    codes = [
        show_unknown(path, NOTHING_TO_JUDGE) if is_empty else check_one(path)
        for path, is_empty in _each_history(paths)
    ]
    return exits.worst(codes)


def _each_history(paths: tuple[Path, ...]) -> Iterator[tuple[Path, bool]]:
    """Yields (path, False) for each history, and (path, True) for each run without a history."""
    for path in paths:
        inside = histories_within(path)
        yield from ((each, False) for each in inside.histories)
        yield from ((each, True) for each in inside.empty_runs)
        if inside.others:
            screen.note(
                f"{path}: skipped {plural.count(inside.others, 'file that contains', 'files that contain')} no history"
            )
        if inside.links:
            screen.note(
                f"{path}: skipped {plural.count(inside.links, 'symbolic link')}; to judge the file behind one, name it"
            )


UNREAD: dict[str, Any] = {"format": "", "model": "", "took": "", "error": None, "seconds": {}}
"""The values of `--json` for a history that was not read."""


def _show(
    path: Path,
    result: Result,
    options: FormatOptions = GUESS,
    seconds: Mapping[str, float] = {},
    *,
    as_json: bool,
    verbose: bool = False,
) -> int:
    """Prints the result for one history, and returns its exit code. `seconds` is the time of each step."""
    reading, more = result.reading, {**UNREAD, "seconds": seconds}
    if reading is not None:
        took = reading.message
        if took and not options.model and "--" not in took:
            names = "--format, --model or --initial" if "initially" in took else "--format or --model"
            took += f"; if that is wrong, add {names}"
        more |= {"format": reading.format, "model": reading.model, "took": took}
    if as_json:
        screen.json(output.project(result, output.CHECK, path=str(path), **more))
        return exits.OF[result.verdict]
    last = {"history": f"{path}; {more['took']}" if more["took"] else str(path)}
    if result.verdict is Valid.INVALID:
        last["next"] = f"`{sh(t'sunder report {path}')}` draws this witness, and what happened around it"
    console.print_result(replace(result, path=str(path) if path.is_dir() else None), last, verbose=verbose)
    return exits.OF[result.verdict]


def _show_error(path: Path, verdict: Valid | None, error: str, *, as_json: bool) -> int:
    """Prints why a history was not judged, and returns the exit code. An unreadable history has no verdict."""
    screen.note(f"sunder: {short(error, 2_000)}")
    if as_json:
        more = {**UNREAD, "path": str(path), "verdict": verdict, "error": error}
        screen.json(output.project(Result(verdict=Valid.UNKNOWN, message=""), output.CHECK, **more))
    return exits.USAGE if verdict is None else exits.OF[verdict]


@contextmanager
def progress_on(file: Path) -> Generator[Callable[[str], None]]:
    if file.stat().st_size < PROGRESS_BYTES:
        yield lambda _text: None
        return
    with progress.line(live_seconds=0) as show:
        yield lambda text: show(lambda: text)


def note_remarks(path: Path, result: Result) -> None:
    """Prints remarks about a history, such as that its last line is incomplete."""
    history = result.history
    if bug := history.header.config.get("planted_bug"):
        screen.note(f"{path}: sunder has planted the bug {bug} in this run")
    if history.torn:
        screen.note(f"{path}: ignored the incomplete last line: {history.torn}")
    if result.reading and result.reading.format == SUNDER and history.header.workload:
        from sunder.workloads import WORKLOADS

        if history.header.workload not in WORKLOADS:
            screen.note(
                f"{path}: the workload {history.header.workload} is unknown, so all checkers are used."
                " To use only the workload's own checkers, load it with --plugin FILE"
            )
