"""`sunder first-difference`: show where two runs of one seed begin to differ."""

import gzip
import re
from collections import deque
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from typing import Any

import click

from sunder.harness.cli.options import FILE, count_option, with_memory_limit, with_plugins
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import find_world
from sunder.harness.core import execution
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.changes import note_changed_inputs
from sunder.harness.worlds.lockstep.world import Lockstep
from sunder.lockstep import BEGIN_NS, TRACE

CONTEXT_LINES = 8
LINE_BYTES_MAX = 1_000


@click.command("first-difference", cls=WithSettings, takes=is_users_choice)
@click.argument("run", type=FILE)
@with_plugins
@count_option("--times", "how often to repeat the run, if no difference shows", default=2)
@with_memory_limit
def first_difference(run: Path, times: int, allowed: ResourceLimits, **own: Any) -> int:
    """Show where two runs of one seed begin to differ in lockstep.

    It repeats the run, and compares each system call, message and write. If the run folder has a trace, that is the first run.

    \b
        sunder first-difference runs/latest --plugin client.py
    """
    source = inputs.read(run, allowed)
    if source.folder is None or not issubclass(find_world(source.settings.world), Lockstep):
        raise UsageError(f"{run} is no run in lockstep: give the folder of one")
    test = inputs.plan_replay(source, own).build_test()
    with scratch.folder("difference") as folder:
        first = next(iter(test.world.find_evidence(source.folder)), None)
        for number in range(times + (first is None)):
            (repeated := folder / str(number)).mkdir()
            result = execution.run(test, folder=repeated, keeps_evidence=True)
            note_changed_inputs(source.environment, result)
            first = first or repeated / TRACE
            if lines := compare(first, repeated / TRACE):
                for line in lines:
                    screen.out(line)
                return exits.HARNESS_ERROR
    screen.out(f"All {times + 1} runs were equal in each system call, message and write.")
    return exits.VALID


def compare(first: Path, second: Path) -> list[str]:
    """Describes the first difference between two traces, with the lines before it. Returns nothing if they are equal."""
    before = deque[str](maxlen=CONTEXT_LINES)
    for number, (one, other) in enumerate(
        zip_longest(_read(first), _read(second), fillvalue="the run ends"), 1
    ):
        if one != other:
            heading = f"The runs differ in step {number:,}. The times are simulated seconds since the nodes started."
            return [
                heading,
                *(f"  both    {_describe(each)}" for each in before),
                f"  first   {_describe(one)}",
                f"  second  {_describe(other)}",
            ]
        before.append(one)
    return []


def _read(path: Path) -> Iterator[str]:
    try:
        with gzip.open(path) as file:
            while line := file.readline(LINE_BYTES_MAX):
                yield line.decode(errors="replace").rstrip("\n")
    except (OSError, EOFError) as problem:
        raise UsageError(
            f"{path} is damaged ({problem}): delete it, and the command compares new runs"
        ) from None


def _describe(line: str) -> str:
    """
    >>> _describe("2001500000000 n1 thread 7: futex")
    '1.500000000  n1 thread 7: futex'
    """
    found = re.fullmatch(r"(\d{1,20}) (.*)", line := re.sub(r"[^ -~]", "?", line))
    return f"{(int(found[1]) - BEGIN_NS) / 1e9:.9f}  {found[2]}" if found else line
