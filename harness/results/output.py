"""The JSON forms of a `Result`. Each form is a list of keys (docs/reference/results.md)."""

from collections.abc import Sequence
from typing import Any

import msgspec

from sunder.harness.judging.result import Result
from sunder.history import versions

FORMAT = "sunder-results"

_ALWAYS = ("version", "verdict", "message", "results", "obligations", "figures")

SAVED = ("format", *_ALWAYS, "seed", "fingerprints", "error")
"""The keys of results.json."""

RUN = (*_ALWAYS, "path", "seed", "fingerprints", "report", "command", "again", "planted_bug", "addresses")
"""The keys of `sunder run --json`."""

CHECK = (*_ALWAYS, "path", "format", "model", "took", "error", "seconds")
"""The keys of `sunder check --json`."""

REPLAY = (*_ALWAYS, "path", "seed", "fingerprints", "reproduced", "attempts")
"""The keys of `sunder replay --json`."""

OPTIONAL = ("again", "planted_bug", "addresses")
"""The keys that are left out if they have no value."""


def project(result: Result, keys: Sequence[str], **more: Any) -> dict[str, Any]:
    """Returns one of the forms of a result. `more` has the values that only the caller knows."""
    checks = result.checks if keys is SAVED else {each.checker: each for each in result.checks}
    overrides = {"format": FORMAT, "version": versions.RESULTS.version, "results": checks, **more}
    values = {key: overrides[key] if key in overrides else getattr(result, key) for key in keys}
    return {key: value for key, value in values.items() if value or key not in OPTIONAL}


def parse_saved(content: dict[str, msgspec.Raw]) -> Result:
    """Returns the result in a results.json. Raises msgspec.ValidationError if it is damaged.

    Ignores all other keys, so that a stranger's file cannot set fields such as `path`.
    """
    fields = {"checks" if key == "results" else key: content[key] for key in SAVED if key in content}
    return msgspec.json.decode(msgspec.json.encode(fields), type=Result)
