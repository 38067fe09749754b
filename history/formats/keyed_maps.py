"""Reads values that name their key in a map, such as `{:key "a" :value 1}`."""

from typing import Any, cast

from sunder.history.formats.data_types import DATA_TYPES
from sunder.history.formats.events import Events
from sunder.history.formats.notations import keep_version

_KEYS = ("key", "k", "id")
_VALUES = ("value", "val", "v")
_EXPECTED = ("old", "from", "expect", "expected", "prev", "compare")
_NEW = ("new", "to", *_VALUES)

_OPERATIONS = {
    f: each.f for name in ("set", "counter", "kv") for f, each in DATA_TYPES[name].operations.items()
}
"""Maps the names of the operations that may have such values to sunder's names."""

Map = dict[Any, Any]


def unwrap_keyed_maps(events: Events, dropped: set[str]) -> None:
    """Moves the keys out of the values, if all requests are such maps. Otherwise, changes nothing.

    The key is in the fields that all reads fill in. If reads ask for nothing, it is in a field such as `key`. The value is
    in the remaining field. Adds what else the answers contain to `dropped`.
    """
    reads: list[Map] = []
    writes: list[tuple[str, Map]] = []
    for row in events.clients():
        f, value = _OPERATIONS.get(events.f[row]), events.value[row]
        if f is None or "key" in events.more.get(row, ()):
            return
        if events.type[row] != "invoke":
            continue
        if f == "get" and isinstance(value, dict | None):
            reads.append(cast("Map", value or {}))
        elif isinstance(value, dict):
            writes.append((f, cast("Map", value)))
        else:
            return
    if not writes or not (key := _find_key(reads, writes)):
        return
    changed: dict[int, tuple[Any, Any, Map]] = {}
    for row in events.clients():
        if isinstance(value := events.value[row], dict):
            whole = cast("Map", value)
            rest = {name: each for name, each in whole.items() if name not in key}
            f = _OPERATIONS[events.f[row]]
            fields = _find_value(f, rest)
            if fields is None and events.type[row] == ("ok" if f == "get" else "invoke"):
                return
            parts = [rest.pop(name) for name in fields or ()]
            changed[row] = _single([whole.get(name) for name in key]), _single(parts), rest
    for row, (name, value, rest) in changed.items():
        events.value[row] = value
        if name is not None:
            events.more.setdefault(row, {})["key"] = name
        keep_version(events, row, rest, dropped)
    _copy_keys_to_requests(events)


def _find_key(reads: list[Map], writes: list[tuple[str, Map]]) -> list[Any]:
    """Returns the fields that name the key, or nothing if the maps have another meaning."""
    common = [name for name in writes[0][1] if all(each.get(name) is not None for _, each in writes)]
    if any(reads):
        key = [name for name in common if all(each.get(name) is not None for each in reads)]
        key = [name for name in key if name in _KEYS][:1] or key
    else:
        # Without a key in the reads, a map may also be the value of a register, or an element of a set.
        key = [name for name in common if name in _KEYS][:1]
        if not all(f != "add" and any(name in _VALUES for name in each) for f, each in writes if f != "cas"):
            return []
    has_values = any(len(each) > len(key) for _, each in writes)
    return key if has_values else []


def _find_value(f: str, rest: Map) -> list[Any] | None:
    """Returns the fields that contain the value: none, one, or two for a cas. Returns None if this is unclear."""
    if f == "cas" and len(rest) > 1:
        both = [next((name for name in names if name in rest), None) for names in (_EXPECTED, _NEW)]
        if None not in both:
            return both
    named = [name for name in rest if name in _VALUES]
    if named or len(rest) <= 1:
        return named[:1] or list(rest)
    return None


def _single(parts: list[Any]) -> Any:
    return parts if len(parts) > 1 else next(iter(parts), None)


def _copy_keys_to_requests(events: Events) -> None:
    """Gives each read the key of its answer, if the request has none."""
    asked: dict[int | str, int] = {}
    for row in events.clients():
        if events.type[row] == "invoke":
            asked[events.process[row]] = row
        elif events.process[row] in asked and "key" in (more := events.more.get(row, {})):
            events.more.setdefault(asked[events.process[row]], {}).setdefault("key", more["key"])
