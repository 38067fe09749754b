"""Finds out whether a harness error was caused by a problem with the machine or by a bug in the harness."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Hashable

from sunder.checkers.verdict import Valid
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.determinism import SAME

BUG = "planted bug"
MACHINE, HARNESS = "machine/", "harness/"
"""The prefixes of fingerprints for problems with the machine, and for other harness errors."""

INFRASTRUCTURE = {
    "docker engine": r"No Docker engine answers|may not access the Docker|Cannot connect to the Docker daemon|DockerException"
    r"|docker\.errors\.APIError|UnixHTTPConnectionPool",
    "node image": r"\bNo(?:Image|Base): |ImageNotFound",
    "disk full": r"No space left on device|[Dd]isk quota exceeded|database or disk is full",
    "memory": r"MemoryError|Cannot allocate memory|killed by SIGKILL",
    "open files": r"Too many open files",
    "hosts": r"^(?:event \d+, process \w+: )?(?:[\w.]*\.)?(?:RemoteBroken|NodeProblem|Unreachable): "
    r"|The harness failed: (?:RemoteBroken|NodeProblem|Unreachable): ",
    "cluster": r"its Dask worker was lost",
    "impossible settings": r"^The harness failed: UsageError: ",
    BUG: r"does not apply to",
}
"""Problems with the machine, each with a pattern that matches its error messages."""

STREAK = 5
"""If the machine causes this many failures of a system's jobs in a row, the remaining jobs of this system do not
run."""

_PERMANENT = re.compile(r"^The harness failed: (?:NoEngine|NoImage|NoBase): ")
"""Matches harness errors that occur in every job until the user solves the problem."""

_PATTERNS = {cause: re.compile(pattern) for cause, pattern in INFRASTRUCTURE.items()}
_FRAME = re.compile(r'^\s+File "(?P<file>[^"]*)", line (?P<line>\d+), in (?P<function>\S+)', re.MULTILINE)


def cause(result: Result) -> str | None:
    """Returns the problem with the machine that caused a harness error.

    The result is a key of `INFRASTRUCTURE`, or None if there was no such problem.
    """
    if result.verdict is not Valid.HARNESS_ERROR:
        return None
    # Search only the last line of the traceback, because earlier lines may say that a simulated disk is full.
    texts = (result.message, _last(result.error))
    return next((name for name, pattern in _PATTERNS.items() if any(map(pattern.search, texts))), None)


def fingerprints(result: Result) -> tuple[str, ...]:
    """Returns the fingerprint of each failure of a job. The same harness error always has the same fingerprint."""
    if result.verdict is not Valid.HARNESS_ERROR:
        return result.fingerprints or (("invalid",) if result.verdict is Valid.INVALID else ())
    if found := cause(result):
        return (f"{MACHINE}{found}",)
    if result.again not in (None, SAME):
        return (f"{HARNESS}two runs with the same seed differ",)
    return (f"{HARNESS}{signature(result.message, result.error)}",)


def signature(message: str, error: str) -> str:
    """Returns the kind of exception and where it was raised.

    Harness errors with the same signature probably have the same cause.

    >>> signature("The harness failed: KeyError: 'n4'", 'Traceback:\\n  File "/x/runner.py", line 7, in recover\\nKeyError: 4')
    'KeyError in runner.py, recover'
    """
    frames = list(_FRAME.finditer(error))
    if not frames:
        return _general(message)
    last = frames[-1]
    kind = _last(error).partition(":")[0].rpartition(".")[2]
    return f"{kind} in {last['file'].rpartition('/')[2]}, {last['function']}"


def _general(message: str) -> str:
    """Returns the part of a sentence that is the same for all jobs with this problem.

    Leaves out numbers, and details such as the answer of a database.

    >>> _general("harness-error: harness: Not every node was ready after 3 s (n1: LOADING the data at port 7001)")
    'Not every node was ready after N s'
    """
    plain = re.sub(r"^(?:harness-error: )?(?:\w+: )?", "", message)
    return re.sub(r"\d+(?:\.\d+)?", "N", re.split(r"[:(\n`'\"]", plain)[0]).strip()[:80]


def _last(error: str) -> str:
    return next((line for line in reversed(error.splitlines()) if line.strip()), "")


def is_permanent(result: Result) -> bool:
    """Returns whether all further jobs of the same system will fail too, because Docker or an image is missing."""
    return result.verdict is Valid.HARNESS_ERROR and _PERMANENT.search(result.message) is not None


def reason(message: str) -> str:
    """Returns the sentence about a failed job, without the verdict and the name of the checker or exception.

    >>> reason("invalid: durability: Lost copy: `put 7`"), reason("The harness failed: NoImage: There is no image.")
    ('Lost copy: `put 7`', 'There is no image.')
    """
    return re.sub(r"^(?:invalid: |harness-error: |The harness failed: )(?:\w+: )?", "", message)


class Streaks:
    """Counts consecutive infrastructure errors in each group of jobs, such as all jobs of one system."""

    def __init__(self) -> None:
        self._counts: Counter[Hashable] = Counter()

    def stops(self, group: Hashable, found: str | None) -> bool:
        """Counts the outcome of a job in this group. `found` is the problem that caused it, if any.

        Returns whether the group has had so many infrastructure errors in a row that its other jobs should not run.
        """
        if found == BUG:  # a planted bug that cannot be applied affects only its own jobs
            return False
        if found is None:
            self._counts[group] = 0
            return False
        self._counts[group] += 1
        return self._counts[group] == STREAK
