"""Runs commands of sunder, in this process or in others, and returns what they print."""

import math
import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from typing import NamedTuple

from sunder.harness.cli.main import call
from sunder.harness.common import exits

TESTS = Path(__file__).parents[1]
ROOT = TESTS.parent
SOURCE = ROOT / "src"
"""The folder from which Python imports the checkout's sunder."""


class Printed(NamedTuple):
    """The output of a command."""

    out: str
    err: str


def command(words: Sequence[str]) -> tuple[int, str, str]:
    """Runs a command. Returns its exit code, its standard output, and its standard error."""
    with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
        code = call(words)
    return code, out.getvalue(), err.getvalue()


def printed(words: Sequence[str], code: int = exits.VALID) -> Printed:
    """Runs a command that must end with this exit code."""
    ended, out, err = command(words)
    assert ended == code, err
    return Printed(out, err)


def refused(words: Sequence[str]) -> str:
    """Runs a command that must be refused with a message of one line. Returns the message."""
    out, err = printed(words, exits.USAGE)
    assert (out, err.count("\n")) == ("", 1), err
    return err


def count_lines(text: str) -> int:
    """Returns how many lines a text fills in a terminal with 100 columns."""
    return sum(math.ceil(len(line) / 100) for line in text.splitlines())


def environment(**variables: str) -> dict[str, str]:
    """The environment for a process that can import sunder. It contains no settings of sunder or pytest, except these variables."""
    bare = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("SUNDER_", "PYTEST_ADDOPTS"))
    }
    return {**bare, "PYTHONPATH": str(SOURCE), **variables}


def a_year_later(folder: Path) -> dict[str, str]:
    """Returns the variables with which sunder takes today for a day of the next year."""
    (site := folder / "next-year").mkdir()
    (site / "sitecustomize.py").write_text(
        "import datetime\n"
        "from sunder.harness.common import dates\n"
        "class Later(datetime.datetime):\n"
        "    now = staticmethod(lambda zone: datetime.datetime.now(zone) + datetime.timedelta(365))\n"
        "dates.datetime = Later\n"
    )
    return {"PYTHONPATH": f"{SOURCE}{os.pathsep}{site}"}


def python(*arguments: str | Path, at: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs Python in its own process."""
    ran = [sys.executable, *arguments]
    return subprocess.run(
        ran, cwd=at, env=environment(**variables), capture_output=True, text=True, check=False
    )


def run_tests(*paths: str | Path, at: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs pytest in its own process."""
    options = ["-P", "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", at]
    return python(*options, *paths, at=at, **variables)
