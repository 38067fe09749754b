"""Makes the JSON Schema of results.json and of the output of `--json`."""

from typing import Any

import msgspec

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.judging.result import Attempts, Result
from sunder.harness.results import output
from sunder.history import versions

FILE = "results.schema.json"
"""The file in docs/ that `tests/support/reference.py` writes."""

FORMS: dict[str, tuple[str, tuple[str, ...], dict[str, Any]]] = {
    "Saved": ("results.json in a run folder", output.SAVED, {"results": list[Verdict]}),
    "Run": ("The line of `sunder run --json`", output.RUN, {"path": str, "again": str}),
    "Check": (
        "A line of `sunder check --json`",
        output.CHECK,
        {"path": str, "verdict": Valid | None, "error": str | None, "seconds": dict[str, float]},
    ),
    "Replay": ("The line of `sunder replay --json`", output.REPLAY, {"attempts": Attempts}),
}
"""The description of each form, its keys, and the types that differ from `TYPES`."""

TYPES: dict[str, Any] = {
    **{field.name: field.type for field in msgspec.structs.fields(Result)},
    **dict.fromkeys(("format", "report", "command", "planted_bug", "model", "took"), str),
    "version": int,
    "results": dict[str, Verdict],
    "addresses": dict[str, str],
    "reproduced": bool | None,
}


def schema() -> dict[str, Any]:
    """Describes results.json. The other forms are in `#/$defs`."""
    forms = [
        msgspec.defstruct(name, [(key, (TYPES | own)[key]) for key in keys])
        for name, (_, keys, own) in FORMS.items()
    ]
    _, parts = msgspec.json.schema_components(forms, ref_template="#/$defs/{name}")
    for part in parts.values():
        if "description" in part:
            part["description"] = " ".join(part["description"].split())
    for name, (description, keys, _) in FORMS.items():
        parts[name]["description"] = description
        parts[name]["required"] = [key for key in keys if key not in output.OPTIONAL]
        parts[name]["properties"]["version"] = {"const": versions.RESULTS.version}
    # Fields with a default are always written, so they are required too.
    for name in ("Verdict", "Anomaly"):
        parts[name]["required"] = list(parts[name]["properties"])
    parts["Saved"]["properties"]["format"] = {"const": output.FORMAT}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": f"Results of sunder, version {versions.RESULTS.version}",
        "$ref": "#/$defs/Saved",
        "$defs": parts,
    }


def written() -> bytes:
    """Returns the content of the schema file."""
    return msgspec.json.format(msgspec.json.encode(schema(), order="sorted"), indent=2) + b"\n"
