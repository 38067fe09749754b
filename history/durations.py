"""Reads durations as users write them."""

import math
import re

_UNIT_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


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
    except TypeError, ValueError:
        seconds = math.nan
    if isinstance(text, bool) or not math.isfinite(seconds):
        raise ValueError("write a duration such as 500ms, 60s, 2m or 1h30m")
    return seconds
