"""Converts the histories of earlier releases, so that all other code sees only today's form.

Events keep their places, because results and reports refer to them. No conversion changes an event of today.
"""

from collections.abc import Callable

from msgspec import to_builtins
from msgspec.structs import replace

from sunder.history.concerns import CONCERN, Concern, build_damage_concern
from sunder.history.op import NEMESIS, SHORT_VALUES, Op
from sunder.history.values import as_mapping


def _rename_slips(op: Op) -> Op:
    for calls in map(as_mapping, as_mapping(op.value).values()):
        if "slips" in calls:
            calls["unreadable"] = calls.pop("slips")
    return op


def _add_source(op: Op) -> Op:
    """A convergence time did not say how the replicas were observed."""
    time = as_mapping(op.value)
    if_quiet = "digests" if time.get("unit") == "token ranges" else "answers"
    time.setdefault("source", if_quiet if time.get("is_quiet", True) else "change log")
    return op


def _add_kills(op: Op) -> Op:
    """A file error always killed its node."""
    if op.type == "invoke":
        as_mapping(op.value).setdefault("kills", True)
    return op


EVENTS: dict[str, Callable[[Op], Op]] = {
    "homes": lambda op: replace(op, f="primaries"),
    "evaluations": _rename_slips,
    "convergence": _add_source,
    "error-at-failpoint": _add_kills,
}
"""Converts an event of the probe or the nemesis that has just been decoded, by its `f`."""


def derive_concern(done: Op) -> Op | None:
    """Returns the completion of an observation `concern`, if this completion of the harness had it as a detail."""
    text = str(as_mapping(as_mapping(done.value).get("after")).get("unconfirmed"))
    node, is_outside, _ = text.partition(" writes to ")
    if done.f == SHORT_VALUES and done.meta.get("damaged"):
        concern = build_damage_concern(str(done.value))
    elif done.process == NEMESIS and is_outside:
        concern = Concern("storage", node, text)
    else:
        return None
    return replace(done, f=CONCERN, value=to_builtins(concern))
