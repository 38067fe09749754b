"""Options that several commands share."""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from functools import partial, wraps
from itertools import pairwise
from pathlib import Path
from typing import Any

import click

from sunder.harness.common import run_locks
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.common.options import size_bytes
from sunder.harness.config.project import place
from sunder.harness.judging import resource_limits


class _Path(click.Path):
    """A path. If it leads into a run folder, no campaign and no `sunder prune` deletes that while the command runs."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = super().convert(value, param, ctx)
        if ctx:
            ctx.with_resource(run_locks.using(Path(value)))
        return path


FILE = _Path(path_type=Path)


_Decorator = Callable[[Callable[..., int]], Callable[..., int]]


def option(names: str, message: str, metavar: str = "", **more: Any) -> _Decorator:
    """Returns an option of a command.

    `names` lists the option's names. If the parameter has a different name, add that name at the end. An option without
    a metavar is a switch. If the metavar is FILE or DIRECTORY, the value is a path. `more` are further arguments for
    Click.
    """
    if metavar:
        more.setdefault("type", FILE if metavar in ("FILE", "DIRECTORY") else None)
        message += f"  [default: {more['default']}]" if more.get("default") is not None else ""
    elif "/" not in names:
        more["is_flag"] = True
    return click.option(*names.split(), help=message, metavar=metavar or None, **more)


def count_option(name: str, message: str, *, default: int | None = None, least: int = 1) -> _Decorator:
    """Returns an option for a number, such as `--times COUNT`."""
    return option(name, message, "COUNT", type=click.IntRange(least), default=default)


@contextmanager
def writing(file: Path) -> Generator[None]:
    """Raises UsageError if the code in the `with` block cannot write this file."""
    try:
        yield
    except FileExistsError:
        raise UsageError(f"{file} exists: choose another file, or remove it") from None
    except OSError as problem:
        raise UsageError(f"cannot write {file}: {problem.strerror}: choose another file") from None


def load_named_plugins(arguments: Sequence[str]) -> None:
    """Loads the plugins of a command line that cannot be read yet, because they may bring its command or an option."""
    words = [
        word
        for each in arguments
        for word in (each.split("=", 1) if each.startswith("--plugin=") else [each])
    ]
    _load_plugins(None, None, tuple(name for flag, name in pairwise(words) if flag == "--plugin"))


def _load_plugins(context: object, parameter: object, names: tuple[str, ...]) -> None:
    if names:
        from sunder.harness.config import loading

        for name in names:
            loading.load(name)


def load_own_checkers() -> None:
    """Loads the checkers and the models of the user's project, for a command that only judges. Builds nothing."""
    if (path := place.find_file()) and place.is_trusted(path):
        from sunder.harness.config import plugins
        from sunder.harness.config.project.file import read_project

        plugins.load_extensions(read_project(path))


def _split(context: click.Context, parameter: click.Parameter, names: str | None) -> tuple[str, ...] | None:
    return tuple(name for name in (names or "").split(",") if name) or None


plugin_option = partial(
    option,
    "--plugin plugin_names",
    "load workloads, faults, checkers, databases, worlds or commands from this Python file or module; may be repeated",
    "FILE",
    type=str,
    multiple=True,
)

with_plugins = plugin_option(is_eager=True, expose_value=False, callback=_load_plugins)
"""Loads plugins before the other options are read, because the values of these options can be names from plugins."""

with_checkers = option(
    "--checkers", "judge the data with these checkers, separated by commas", "NAMES", callback=_split
)
with_waivers = option(
    "--waive", "obligations that shall not count, such as fault:clock", "NAMES", callback=_split
)
with_json = option("--json as_json", "print JSON, one object per line")
with_verbose = option("--verbose", "print all that is known about the run")
with_partial = option("--partial", "accept a history whose last line is incomplete, and ignore that line")
with_workers = count_option("--workers", "number of worker processes  [default: one for each processor]")


def with_debugger(command: Callable[..., int]) -> Callable[..., int]:
    """Adds `--script`, `--listen` and `--debugger`."""
    file, tool = click.Path(exists=True, dir_okay=False, path_type=Path), click.Choice(["gdb", "dlv"])
    for add in (
        option("--debugger", "gdb or dlv  [default: dlv for Go, and otherwise gdb]", "NAME", type=tool),
        option(
            "--listen", "wait for an editor on this port of 127.0.0.1", "PORT", type=click.IntRange(1, 65_535)
        ),
        option("--script", "run these commands of gdb or dlv, and leave", "FILE", type=file),
    ):
        command = add(command)
    return command


def with_format(command: Callable[..., int]) -> Callable[..., int]:
    """Adds the options that say how to read a history. The command gets them as `reading`, a `FormatOptions`."""

    @option("--format form", "tool that wrote the file  [default: guessed]", "NAME")
    @option("--model", "data type, such as register or set  [default: guessed]", "NAME")
    @option(
        "--initial",
        "initial value of every register, in EDN  [default: empty, or what clients read first]",
        "VALUE",
    )
    @option("--nil-reads", "what a read of nil from a register or counter means: empty or failed", "MEANING")
    @option(
        "--operations", "what the operations in the file mean, such as read-all=read,init=ignore", "PAIRS"
    )
    @option("--value-field", "field that has the value, if values are maps with further fields", "NAME")
    @option(
        "--isolation",
        "level that transactions or objects must have, such as snapshot-isolation or linearizable  [default: depends on the data]",
        "LEVEL",
    )
    @wraps(command)
    def collect_options(
        *,
        form: str | None,
        model: str | None,
        initial: str | None,
        isolation: str | None,
        nil_reads: str | None,
        operations: str | None,
        value_field: str | None,
        **rest: Any,
    ) -> int:
        from sunder.harness.judging.histories import parse_options

        load_own_checkers()
        return command(
            reading=parse_options(
                form, model, initial, isolation, nil_reads, operations, value_field=value_field
            ),
            **rest,
        )

    return collect_options


def memory_bytes(text: str) -> int:
    """Reads the value of `--memory`. Raises UsageError if it is no size, or too small."""
    try:
        amount = size_bytes(text)
    except ValueError as problem:
        raise UsageError(f"--memory cannot be {text!r}: {problem}") from None
    if not resource_limits.MEMORY_BYTES_MIN <= amount < 1e18:
        raise UsageError(
            f"--memory {text}: give at least {resource_limits.MEMORY_BYTES_MIN // 10**6}MB, which sunder itself needs"
        )
    return amount


def with_limits(command: Callable[..., int]) -> Callable[..., int]:
    """Like `with_memory_limit`, but also adds the option that limits the time for judging."""

    @with_memory_limit
    @option("--time", "time limit for each path, such as 60s  [default: 10m]", "DURATION")
    @wraps(command)
    def run_in_time(allowed: resource_limits.ResourceLimits, time: str | None, **rest: Any) -> int:
        if time is not None:
            allowed.seconds = positive_seconds("--time", time)
        return command(allowed=allowed, **rest)

    return run_in_time


def with_memory_limit(command: Callable[..., int]) -> Callable[..., int]:
    """Adds `--memory`. The command gets it in `allowed`, a `ResourceLimits`.

    If the command exceeds a limit, it prints a message and returns the exit code for `unknown`.
    """

    @option("--memory", "memory limit, such as 4GB  [default: 3/4 of the free memory]", "AMOUNT")
    @wraps(command)
    def run_with_limits(memory: str | None, **rest: Any) -> int:
        from sunder.checkers.verdict import OverBudget
        from sunder.harness.common import exits, screen

        allowed = resource_limits.ResourceLimits(None if memory is None else memory_bytes(memory))
        try:
            return command(allowed=allowed, **rest)
        except (OverBudget, MemoryError) as problem:
            screen.note(f"sunder: {allowed.too_little(problem)}")
            return exits.UNKNOWN

    return run_with_limits
