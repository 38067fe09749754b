"""Translates the words in files that earlier versions of sunder have saved.

A night is now a campaign, a mutant is a planted bug, a point is a failpoint, and a marker is a canary.
Each function leaves the content of a newer file as it is.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, cast

from msgspec.structs import replace

from sunder.history.errors import ErrorClass, classify_text
from sunder.history.op import NEMESIS, PROBE, Header, Op

_KEYS = {
    "mutant": "planted_bug",
    "point": "failpoint",
    "points": "failpoints",
    "strike": "injection",
    "unmarked": "canary_error",
}

_NAME = re.compile(r"(?:^|(?<=\b(?:hold|kill|loss)-at-)|(?<=\bfault:)|(?<=\bheal:))point(?=$|[+\"',}\s])")
_LOST_RACE = re.compile(r"wrong last sequence|^BadVersionError|proposal accepted by \d+ but not a quorum")
_FIELD = re.compile(r"""([{,\n][ -]*["']?)point(?=["']?\s*:)""")


def has_old_faults(content: bytes) -> bool:
    """Whether a file, or a part of it, may have a fault with an old name. This is much faster than a translation."""
    return b"-at-point" in content


def has_old_events(content: bytes) -> bool:
    """Whether some lines of a history may need `translate_event`."""
    return has_old_faults(content) or b'"unmarked"' in content


def translate_names(text: str) -> str:
    """Translates the name of a family, or the names of all faults and obligations in a text.

    >>> [*map(translate_names, ["point", "heal:point", "set_full/lost+kill-at-point+cache", "endpoint"])]
    ['failpoint', 'heal:failpoint', 'set_full/lost+kill-at-failpoint+cache', 'endpoint']
    """
    return _NAME.sub("failpoint", text)


def first_name_of(family: str) -> str:
    """Returns the name that a family has in the purposes of random numbers, so that a saved seed keeps its plan."""
    return "point" if family == "failpoint" else family


def classify_old_error(error: str) -> ErrorClass:
    """Returns the class of an error that was recorded without one. Shipped clients now classify their lost races."""
    return "lost-race" if _LOST_RACE.search(error) else classify_text(error)


def translate_project(written: Mapping[str, Any]) -> dict[str, Any]:
    """Translates a `sunder.yaml`. Run folders and the user's earlier commits have copies that nobody can edit.

    >>> translate_project({"night": {"budget": "2h"}, "defaults": {"nemesis": ["point"]}})
    {'nightly': {'budget': '2h'}, 'defaults': {'nemesis': ['failpoint']}}
    """
    found = {
        "nightly" if key == "night" and "nightly" not in written else key: each
        for key, each in written.items()
    }
    return _change_field(
        found,
        "defaults",
        lambda each: translate_settings(cast("Any", each)) if isinstance(each, dict) else each,
    )


def translate_tested(text: str) -> str:
    """Translates one of the things that a saved attempt has tested.

    >>> translate_tested("the point `wal.sync`")
    'the failpoint `wal.sync`'
    """
    return re.sub("^the point `", "the failpoint `", text)


def translate_settings(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Translates the settings or the environment of a run.

    >>> translate_settings({"mutant": "no-dots", "faults": "[{fault: kill-at-point, point: sync}]"})
    {'planted_bug': 'no-dots', 'faults': '[{fault: kill-at-failpoint, failpoint: sync}]'}
    """
    found = _translate_keys(saved)
    for key in found.keys() & {"nemesis", "waive"}:
        if isinstance(found[key], list):
            found[key] = [translate_names(each) if isinstance(each, str) else each for each in found[key]]
    if isinstance(script := found.get("faults"), str) and has_old_faults(script.encode(errors="replace")):
        found["faults"] = _FIELD.sub(r"\1failpoint", translate_names(script))
    return found


def translate_header(header: Header) -> Header:
    """Translates the header of a history."""
    return replace(
        header,
        config=translate_settings(header.config),
        families=tuple(map(translate_names, header.families)),
        mechanisms=_translate_keys(header.mechanisms),
        obligations=tuple(map(translate_names, header.obligations)),
        waived={translate_names(name): reason for name, reason in header.waived.items()},
    )


def translate_event(op: Op) -> Op:
    """Translates an event of a history: a fault at a failpoint, its evidence, its heal, or the result of canaries."""
    if op.process == PROBE and op.f == "formation":
        return replace(op, value=_translate_keys(op.value))
    if op.process != NEMESIS:
        return op
    meta = {**op.meta, "family": "failpoint"} if op.meta.get("family") == "point" else op.meta
    if (name := translate_names(op.f)) == op.f:
        return replace(op, meta=meta)
    value = _change_field(translate_fault(op.value), "after", _translate_keys)
    return replace(op, f=name, value=value, meta=meta)


def translate_step(step: Any) -> Any:
    """Translates one of the `faults` of a schedule."""
    return _change_field(step, "fault", translate_fault)


def translate_fault(fault: Any) -> Any:
    """Translates the fields of a fault."""
    renamed = _change_field(fault, "fault", lambda name: translate_names(str(name)))
    return fault if renamed == fault else _translate_keys(renamed)


def _change_field(fields: Any, key: str, change: Callable[[Any], Any]) -> Any:
    """Changes a field of a JSON object. Leaves anything else as it is, so that its reader reports the damage."""
    if isinstance(fields, dict) and key in fields:
        return {**cast("dict[str, Any]", fields), key: change(fields[key])}
    return cast("Any", fields)


def _translate_keys(fields: Any) -> Any:
    if isinstance(fields, Mapping):
        return {_KEYS.get(key, key): value for key, value in cast("Mapping[str, Any]", fields).items()}
    return fields
