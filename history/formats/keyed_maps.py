"""Reads values that name their key in a map, such as `{:key "a" :value 1}`."""

from typing import Any, NamedTuple, cast

from sunder.history.formats.data_types import DATA_TYPES
from sunder.history.formats.events import Events, filled_fields, scalar
from sunder.history.formats.notations import keep_version
from sunder.history.history import Malformed

_KEYS = ("key", "k")
_VALUES = ("value", "val", "v")
_EXPECTED = ("old", "from", "expect", "expected", "prev", "compare")
_NEW = ("new", "to", *_VALUES)

_OPERATIONS = {
    f: each.f for name in ("set", "counter", "kv") for f, each in DATA_TYPES[name].operations.items()
}
"""Maps the names of the operations that may have such values to sunder's names."""

Map = dict[Any, Any]


class _Parts(NamedTuple):
    key: Any
    value: Any
    rest: Map


def select_value_field(events: Events, name: str) -> None:
    """Replaces each map that has this field with the field's value. A map keeps the fields that name its key.

    Adds what else the answers contain to `events.dropped`. Raises Malformed if no map has the field.
    """
    reads = events.list_values("invoke", {f for f, meaning in _OPERATIONS.items() if meaning == "get"})
    keys, rows = {*_KEYS, *(each for read in reads for each in filled_fields(read))} - {name}, set[int]()

    def select(value: Any, row: int) -> Any:
        if isinstance(value, list):
            items = cast("list[Any]", value)
            return type(items)(select(each, row) for each in items)
        if not isinstance(value, dict):
            return value
        whole = cast("Map", value)
        if name not in whole:
            return {field: select(each, row) for field, each in whole.items()}
        rows.add(row)
        is_keyed = value is events.value[row] and "key" not in events.more.get(row, ())
        needed = keys.union(_EXPECTED if _OPERATIONS.get(events.f[row]) == "cas" else ())
        kept = {field: each for field, each in whole.items() if is_keyed and field in needed}
        keep_version(events, row, {f: each for f, each in whole.items() if f not in (name, *kept)})
        content = select(whole[name], row)
        return kept | {"value": content} if kept else content

    for row in events.clients:
        events.value[row] = select(events.value[row], row)
    if not rows:
        raise Malformed(f"no value is a map with the field :{name}; correct --value-field")


def unwrap_keyed_maps(events: Events) -> None:
    """Moves the keys out of the values, if all changes are such maps. Otherwise, changes nothing.

    The key is in the fields that reads ask for. If they ask for nothing, it is in a field such as `key`. The value is in
    the remaining field. Adds what else the answers contain to `events.dropped`.
    """
    reads: list[Any] = []
    writes: list[tuple[str, Map]] = []
    for row in events.clients:
        f, value = _OPERATIONS.get(events.f[row]), events.value[row]
        if f is None or "key" in events.more.get(row, ()):
            return
        if events.type[row] != "invoke":
            continue
        if f == "get" and not isinstance(value, list):
            reads.append(value)
        elif isinstance(value, dict):
            writes.append((f, cast("Map", value)))
        else:
            return
    key = _find_key(reads, writes) if writes else []
    if not key or all(len(each) == len(key) for _, each in writes):
        return
    sent = {name for _, each in writes for name in each}
    parts = {row: _split(events, row, key, sent) for row in events.clients}
    if None in parts.values():
        return
    for row, (name, value, rest) in cast("dict[int, _Parts]", parts).items():
        events.value[row] = value
        if name is not None:
            events.more.setdefault(row, {})["key"] = name
        keep_version(events, row, rest)
        # A field such as `:applied false` may say that the change was refused.
        is_change = events.type[row] == "ok" and _OPERATIONS[events.f[row]] != "get"
        if is_change and any(each is False and field not in sent for field, each in rest.items()):
            events.type[row] = "info"
    _copy_keys_to_requests(events)


def _find_key(reads: list[Any], writes: list[tuple[str, Map]]) -> list[Any]:
    """Returns the fields that name the key, or nothing if the maps have another meaning."""
    common = [name for name in writes[0][1] if all(each.get(name) is not None for _, each in writes)]
    if any(map(filled_fields, reads)):
        key = [name for name in common if all(name in filled_fields(each) for each in reads)]
        return [name for name in (*_KEYS, "id") if name in key][:1] or key
    if bare := {scalar(each) for each in reads if not isinstance(each, dict | None)}:
        key = [name for name in common if any(scalar(each[name]) in bare for _, each in writes)]
        return [name for name in (*_KEYS, *key) if name in common and name not in _VALUES][:1]
    # Without a key in the reads, a map may also be the value of a register, or an element of a set.
    has_values = all(f != "add" and each.keys() & _VALUES for f, each in writes if f not in ("cas", "delete"))
    return [name for name in _KEYS if name in common and has_values][:1]


def _split(events: Events, row: int, key: list[Any], sent: set[Any]) -> _Parts | None:
    """Splits the value of an event. Returns None if this is unclear. `sent` has the fields of all changes."""
    f, kind, value = _OPERATIONS[events.f[row]], events.type[row], events.value[row]
    if not isinstance(value, dict):
        return _Parts(value, None, {}) if kind == "invoke" else _Parts(None, value, {})
    whole = cast("Map", value)
    rest = {name: each for name, each in whole.items() if name not in key}
    flags = {name for name, each in rest.items() if isinstance(each, bool) and name not in sent}
    fields = _find_value(f, [name for name in rest if name not in flags])
    if fields is None and kind == ("ok" if f == "get" else "invoke"):
        return None
    content = _single([rest.pop(name) for name in fields or ()])
    return _Parts(_single([whole.get(name) for name in key]), content, rest)


def _find_value(f: str, rest: list[Any]) -> list[Any] | None:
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
    for row in events.clients:
        if events.type[row] == "invoke":
            asked[events.process[row]] = row
        elif events.process[row] in asked and "key" in (more := events.more.get(row, {})):
            events.more.setdefault(asked[events.process[row]], {}).setdefault("key", more["key"])
