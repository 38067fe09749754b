"""Defines the exceptions for mistakes of users, and finds the name that a user probably meant."""

import errno
import os
from collections.abc import Iterable
from pathlib import Path

from sunder.harness.common.shell_commands import sh
from sunder.history.durations import duration_seconds

CUTOFF = 0.6
"""The minimum similarity between a misspelt name and the name that a message suggests (difflib's ratio)."""


class UsageError(Exception):
    """A mistake of the user. The message says what is wrong and what to do, in one sentence."""


class MachineProblem(Exception):
    """A problem with the machine, such as a full disk. The message says what is wrong and what to do, in one
    sentence."""


class NodeProblem(MachineProblem):
    """A problem with the machines that the nodes run on. The message says what to do."""


class FailedStart(Exception):
    """The cluster has not come up after a crash in the first start of a node.

    The checker `crashes` judges that, if a control start shows that the cluster comes up without the crash (execution.py).
    """

    def __init__(self, absent: dict[str, str]) -> None:
        super().__init__(absent)
        self.absent = absent
        """The nodes that are to blame, each with the reason."""


class NoProgress(Exception):
    """Simulated nodes are so busy that their time hardly passes. The run ends, and proves nothing."""


def describe_error(problem: Exception) -> str:
    """Returns the traceback of an error that has ended a run, or one line if its message says what to do."""
    if isinstance(problem, UsageError):
        return f"UsageError: {' '.join(str(problem).splitlines())}"
    if isinstance(problem, MachineProblem | NoProgress):
        return f"{type(problem).__name__}: {problem}"
    return format_traceback(problem)


def format_traceback(problem: BaseException) -> str:
    """Returns a traceback to be saved. It has no source lines, because those of the user may hold secrets."""
    import traceback

    summary = traceback.TracebackException.from_exception(problem, lookup_lines=False)
    waiting = [summary]
    while waiting:
        each = waiting.pop()
        frames = [(frame.filename, frame.lineno or 0, frame.name, "") for frame in each.stack]
        each.stack = traceback.StackSummary.from_list(frames)
        vars(each)["text"] = None  # the line of a SyntaxError
        inner = (each.__cause__, each.__context__, *(each.exceptions or ()))
        waiting += [one for one in inner if one is not None]
    return "".join(summary.format())


def advise_on_access(path: Path, otherwise: str) -> str:
    """Says how to get access to a file. If it lies in a folder of this user, but belongs to root, `sudo` has left it there."""
    real = Path(
        os.path.realpath(path)
    )  # through `..` or a link, root's own folders would seem to lie in the user's
    owners = {each: each.lstat().st_uid for each in (real, *real.parents) if os.path.lexists(each)}
    for each, owner in owners.items():
        if owner == 0 != os.geteuid() == owners.get(each.parent) and not os.path.ismount(each):
            command = sh(t"sudo chown -R {os.geteuid()}:{os.getegid()} {each}")
            return f"it belongs to root, so run `{command}`"
    return otherwise


def explain_file_error(problem: OSError) -> str:
    """Returns a sentence if the cause is a limit of this machine, and not a bug. Otherwise, returns ""."""
    name = os.fsdecode(problem.filename) if isinstance(problem.filename, str | bytes | Path) else ""
    if problem.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"the disk is full{name and f' and {name} was not written'}: free some space and try again"
    if str(problem.strerror).startswith("No usable temporary directory"):
        return "there is no folder for temporary files: set TMPDIR to one that you can write"
    cures = {
        errno.EACCES: "give this user access to it, or work in a copy",
        errno.EROFS: "mount it writable, or work in a copy",
    }
    if name and problem.errno in cures:
        return f"cannot use {name}: {problem.strerror}: {advise_on_access(Path(name), cures[problem.errno])}"
    return ""


def identify_error(problem: BaseException) -> tuple[str, str]:
    """Returns the class of an exception, and the function that has raised it. Both stay the same from run to run."""
    import traceback

    codes = [frame.f_code for frame, _ in traceback.walk_tb(problem.__traceback__)]
    place = f"{codes[-1].co_filename.rpartition('/')[2]}, {codes[-1].co_name}" if codes else ""
    return type(problem).__name__, place


def nearest(word: str, known: Iterable[str]) -> str | None:
    """Returns the known name that is most similar to a misspelt word. Returns None if no name is similar enough.

    >>> nearest("standart", ["strict", "standard"]), nearest("banana", ["strict", "standard"])
    ('standard', None)
    """
    import difflib

    return next(iter(difflib.get_close_matches(word, list(known), n=1, cutoff=CUTOFF)), None)


PLUGGABLE = {"workload": "workload", "nemesis": "nemesis", "checker": "checkers", "system": "system"}
"""The kinds of things that plugins can add (harness/config/plugins.py), each with the setting that names them."""


def refuse_unknown(kind: str, word: object, known: Iterable[str]) -> UsageError:
    """Returns the exception for an unknown name. Its message suggests known names.

    >>> print(refuse_unknown("planted bug", "hint", ["hint-pop-first", "no-dots", "hint-window"]))
    unknown planted bug 'hint': did you mean hint-pop-first or hint-window?
    """
    names = list(dict.fromkeys(known))
    every = ", ".join(names)
    containing = [name for name in names if len(str(word)) > 2 and str(word) in name]
    if near := nearest(str(word), names):
        hint = f"did you mean {near!r}?" + (f" (known: {every})" if len(names) <= 12 else "")
    elif containing:
        hint = f"did you mean {' or '.join(containing)}?"
    else:
        hint = f"choose one of {every}" if names else "none exists"
    own = " (if it is your own: --plugin FILE)" if kind in PLUGGABLE else ""
    return UsageError(f"unknown {kind} {str(word)!r}: {hint}{own}")


def positive_seconds(name: str, text: str | float) -> float:
    """Converts the duration that a user has written for `name` to seconds. Raises UsageError if it is not positive."""
    try:
        seconds = duration_seconds(text)
    except ValueError as problem:
        raise UsageError(f"{name} cannot be {text!r}: {problem}") from None
    if not 0 < seconds < 1e9:
        raise UsageError(f"{name} cannot be {text!r}: choose more than 0s")
    return seconds
