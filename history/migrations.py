"""Converts what earlier releases have recorded in a history, so that all other code sees only today's form.

Events keep their indexes, because results and reports refer to them. No conversion changes an event of today.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from sunder.history.concerns import Concern, build_damage_concern
from sunder.history.op import NEMESIS, SHORT_VALUES, Op

if TYPE_CHECKING:
    from sunder.history.history import Operation


def _rename_slips(op: Op) -> Op:
    for calls in map(_as_dict, _as_dict(op.value).values()):
        if "slips" in calls:
            calls["unreadable"] = calls.pop("slips")
    return op


def _add_source(op: Op) -> Op:
    """A convergence time did not say how the replicas were observed."""
    time = _as_dict(op.value)
    if_quiet = "digests" if time.get("unit") == "token ranges" else "answers"
    time.setdefault("source", if_quiet if time.get("is_quiet", True) else "change log")
    return op


def _add_kills(op: Op) -> Op:
    """A file error always killed its node."""
    if op.type == "invoke":
        _as_dict(op.value).setdefault("kills", True)
    return op


EVENTS: dict[str, Callable[[Op], Op]] = {
    "homes": lambda op: replace(op, f="primaries"),
    "evaluations": _rename_slips,
    "convergence": _add_source,
    "error-at-failpoint": _add_kills,
}
"""Converts an event of the probe or the nemesis that has just been decoded, by its `f`."""


def derive_concerns(operations: Iterable[Operation]) -> Iterator[tuple[Operation, Concern]]:
    """Yields the concerns that have no observation of their own, each with the operation of the harness that has it."""
    for op in operations:
        if op.f == SHORT_VALUES and op.meta.get("damaged"):
            yield op, build_damage_concern(str(op.value))
        elif op.process == NEMESIS:
            text = str(_as_dict(_as_dict(op.value).get("after")).get("unconfirmed"))
            node, is_outside, _ = text.partition(" writes to ")
            if is_outside:
                yield op, Concern("storage", node, text)


def _as_dict(value: object) -> dict[str, Any]:
    """A damaged value stays as it is, for its checker to report."""
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}
