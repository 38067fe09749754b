"""Defines the exceptions for mistakes of users, finds the name that a user probably meant, and reads durations."""

import math
import re
from collections.abc import Iterable

CUTOFF = 0.6
"""The minimum similarity between a misspelt name and the name that a message suggests (difflib's ratio)."""


class UsageError(Exception):
    """A mistake of the user. The message says what is wrong and what to do, in one sentence."""


class MachineProblem(Exception):
    """A problem with the machine, such as a full disk. The message says what is wrong and what to do, in one
    sentence."""


class NodeProblem(MachineProblem):
    """A problem with the machines that the nodes run on. The message says what to do."""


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

    >>> print(refuse_unknown("mutant", "hint", ["hint-pop-first", "no-dots", "hint-window"]))
    unknown mutant 'hint': did you mean hint-pop-first or hint-window?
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


def duration_seconds(text: str | float) -> float:
    """Converts a duration, such as `500ms` or `1h30m`, to seconds. Raises ValueError if it cannot be read.

    >>> [duration_seconds(t) for t in ("500ms", "60s", "1h30m", "2.5", 3)]
    [0.5, 60.0, 5400.0, 2.5, 3.0]
    """
    # Check the length first, because the regular expression is slow for long text.
    if isinstance(text, str) and len(text) < 100:
        sign, digits = (-1, text.strip()[1:]) if text.strip()[:1] == "-" else (1, text.strip())
        parts = re.findall(r"(\d+(?:\.\d+)?(?:e-?\d+)?)(ms|s|m|h|d)", digits)
        if parts and "".join(a + u for a, u in parts) == digits:
            return sign * sum(float(amount) * _UNIT_SECONDS[unit] for amount, unit in parts)
    try:
        seconds = float(text)
    except (TypeError, ValueError):
        seconds = math.nan
    if isinstance(text, bool) or not math.isfinite(seconds):
        raise ValueError("write a duration such as 500ms, 60s, 2m or 1h30m")
    return seconds


_UNIT_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def positive_seconds(name: str, text: str | float) -> float:
    """Converts the duration that a user has written for `name` to seconds. Raises UsageError if it is not positive."""
    try:
        seconds = duration_seconds(text)
    except ValueError as problem:
        raise UsageError(f"{name} cannot be {text!r}: {problem}") from None
    if not 0 < seconds < 1e9:
        raise UsageError(f"{name} cannot be {text!r}: choose more than 0s")
    return seconds
