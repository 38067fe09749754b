"""Reads maps of registers, such as `{:x 1 :y 2}`, as transactions."""

from typing import Any, cast

from sunder.history.formats.data_types import REGISTER
from sunder.history.formats.events import Events, filled_fields


def as_transactions(events: Events) -> tuple[Events | None, bool]:
    """Converts reads and writes of several registers to transactions.

    A read may name the registers to read, in a list or a map. A read without names shows all registers that have a
    value.

    Returns the transactions, or None if clients did not write maps. Also returns whether any read named registers. If
    no read did, each map may also be the value of a single register.
    """
    certain = False
    for row in events.clients:
        value: Any = events.value[row]
        reads = _reads(events, row)
        if events.f[row] not in REGISTER:
            return None, False
        if events.type[row] == "invoke":
            if not isinstance(value, list | dict | None if reads else dict):
                return None, False
            if any(isinstance(key, list | dict) for key in cast("list[Any]", value or [])):
                return None, False
            certain |= reads and value not in (None, [], {}) and not filled_fields(value)
        elif reads and not isinstance(value, dict | None):
            return None, False
    maps = [cast("dict[Any, Any]", value) for value in events.value if isinstance(value, dict)]
    if not maps or any(isinstance(value, list) for each in maps for value in each.values()):
        return None, False
    every = [key for each in maps for key in each]
    found = events.pick(range(len(events)))
    asked: dict[int | str, dict[Any, Any]] = {}
    for row in events.clients:
        process, value, reads = events.process[row], events.value[row], _reads(events, row)
        if events.type[row] == "invoke":
            asked[process] = dict.fromkeys(every if value is None else value) if reads else value
        steps = asked.get(process, {})
        if reads and events.type[row] == "ok":
            steps = {**steps, **value} if value is not None else {}  # an answer of nil shows nothing
            if not steps:
                found.more.setdefault(row, {})["misfit"] = ""
        if value is not False:  # `false` is the answer to a refused write
            found.value[row] = [["r" if reads else "w", key, each] for key, each in steps.items()]
        found.f[row] = "txn"
    return found, certain


def _reads(events: Events, row: int) -> bool:
    return REGISTER.get(events.f[row]) is REGISTER["read"]
