"""Guesses from the operations what kind of object another tool tested, such as a register or a queue."""

from collections.abc import Iterable
from typing import Any, cast

from sunder.history.formats.data_types import DATA_TYPES, DataType
from sunder.history.formats.edn import Set
from sunder.history.formats.events import Events, as_list, filled_fields, is_pair, scalar
from sunder.history.formats.notations import IGNORE, is_number, token

_FIRST = ("txn", "bank", "queue", "unique-ids", "log")
"""Models with operations that no other model has, so the operations alone identify them."""

_UNJUDGED = {"echo": "an echo service, which sunder cannot judge"}

ASK_FOR_FIELD = "add `--value-field NAME` if one field of the maps is the value"

_READS = frozenset({"read", "r", "get"})
_OBSERVING = _READS | {"dequeue", "drain", "acquire", "release"}
"""Operations whose invocations need no value, except perhaps a key."""

_CAS = DATA_TYPES["cas-register"].operations.keys() - DATA_TYPES["register"].operations.keys()
_ADDS = (DATA_TYPES["set"].operations.keys() | DATA_TYPES["counter"].operations.keys()) - _READS
_KEYED = (
    _OBSERVING
    | _CAS
    | {"transfer", "append"}
    | (DATA_TYPES["counter"].operations.keys() - DATA_TYPES["set"].operations.keys())
)
"""If all values of these operations are pairs, the first item of each pair is a key. In contrast, an element of a set
may itself be a pair."""


def guess(events: Events, *, has_pairs: bool) -> str:
    """Returns the name of the model that has these operations. If there is none, returns a description of the operations.

    Here and below, `has_pairs` is the result of `pairs_everywhere`.
    """
    asked = events.list_names()
    if not asked:
        return ""
    if asked <= DATA_TYPES["lock"].operations.keys():
        # Fencing tokens suggest that the locks are leases, which can expire while a client holds them.
        acquired = events.list_values("ok", {"acquire"})
        fenced = any(token(value[1] if is_pair(value) else value) is not None for value in acquired)
        return "lease" if fenced else "lock"
    for name in _FIRST:
        if asked <= DATA_TYPES[name].operations.keys() and asked != {"read"}:
            return misfit(events, DATA_TYPES[name], has_pairs=has_pairs) or name
    shown = [
        value[1] if has_pairs and is_pair(value) else value for value in events.list_values("ok", _READS)
    ]
    if asked == {"read"} and (_has(shown, dict) or _balances(shown)):
        return "bank"
    if asked == {"insert"} and _has_sides(events):
        return "write-skew"
    if asked <= _READS | _ADDS and asked & _ADDS:
        name = _set_or_counter(events, asked, shown)
        if name not in DATA_TYPES or asked <= DATA_TYPES[name].operations.keys():
            return (name in DATA_TYPES and misfit(events, DATA_TYPES[name], has_pairs=has_pairs)) or name
    if asked <= _READS and _has(shown, list):
        return "set-full"
    for name in ("register", "cas-register", "kv"):
        if asked <= DATA_TYPES[name].operations.keys():
            unlike = misfit(events, DATA_TYPES[name], has_pairs=has_pairs)
            is_set = asked <= DATA_TYPES["set-full"].operations.keys() and _shows_rows(
                events, shown, keyed=has_pairs
            )
            return "set-full" if unlike and is_set else unlike or name
    known = next((what for f, what in _UNJUDGED.items() if f in asked), "")
    listed = ", ".join(sorted(f":{f[:40]}" for f in asked)[:6])
    return known or f"operations that sunder cannot judge ({listed}); {ask_for_meanings(asked)}"


def ask_for_meanings(asked: set[str], data_type: DataType | None = None) -> str:
    """Names the option that says what the unknown ones among these operations mean."""
    nearest = data_type or max(DATA_TYPES.values(), key=lambda each: len(asked & each.operations.keys()))
    unknown = sorted(asked - nearest.operations.keys())[:6]
    option = ",".join(f"{f[:40]}=NAME" for f in unknown)
    return f"say what they mean with `--operations {option}`, where NAME is an operation such as read, or {IGNORE}"


def _shows_rows(events: Events, shown: list[Any], *, keyed: bool) -> bool:
    """Whether reads return all rows of a table into which clients wrote single rows.

    They do if some read shows several rows, and if clients wrote all rows that reads show.
    """
    if not all(isinstance(value, list | None) for value in shown):
        return False
    values = [events.value[row] for row in events.clients if events.f[row] not in _READS]
    written = {scalar(value[1] if keyed and is_pair(value) else value) for value in values}
    rows = [{scalar(value) for value in cast("list[Any]", each or [])} for each in shown]
    return any(len(each) > 1 for each in rows) and set[Any]().union(*rows) <= written


def _has(shown: list[Any], kind: type[Any]) -> bool:
    return any(isinstance(value, kind) for value in shown)


def misfit(events: Events, model: DataType, *, has_pairs: bool) -> str:
    """Describes the problem if clients wrote only single values to a register, queue or set, but read lists or maps.

    Returns "" if there is no problem.
    """
    if model.checker in ("queue", "set_full"):
        return _only_maps(events)
    if model.checker != "linearizability" or not model.operations:
        return ""
    if _reads_by_field(events):
        return f"maps with a key but no clear value, which sunder cannot judge; {ASK_FOR_FIELD}"
    of_keys = is_keyed(events, model, has_pairs=has_pairs)

    def find_containers(values: Iterable[Any]) -> set[type[Any]]:
        types: set[type[Any]] = {
            (each[1] if of_keys and is_pair(each) else each).__class__ for each in values
        }
        return {cls for cls in (list, dict) if any(issubclass(each, cls) for each in types)}

    shown = find_containers(events.list_values("ok", _READS))
    writes = (events.value[row] for row in events.clients if events.f[row] not in _READS)
    return (
        f"writes of single values and reads of lists or maps, which sunder cannot judge; {ASK_FOR_FIELD}"
        if shown and shown - find_containers(writes)
        else ""
    )


def _reads_by_field(events: Events) -> bool:
    """Whether reads send only some fields of the maps that they return. Then the maps do not belong to one register."""
    asked: dict[int | str, set[Any]] = {}
    for row in events.clients if dict in map(type, events.value) else ():
        if events.f[row] in _READS:
            process, fields = events.process[row], filled_fields(events.value[row])
            if events.type[row] == "invoke":
                asked[process] = fields
            elif events.type[row] == "ok" and asked.get(process) and asked[process] != fields:
                return True
    return False


def _only_maps(events: Events) -> str:
    """Describes the problem if all messages or elements that clients received are maps, but no client sent a map."""
    received: list[Any] = []
    for row in events.clients:
        several = as_list(events.value[row])
        if events.f[row] in _OBSERVING and events.type[row] == "ok":
            received += several
        elif _has(several, dict):
            return ""
    found = [each for each in received if each is not None]
    return (
        f"single values that are returned as maps, which sunder cannot judge; {ASK_FOR_FIELD}"
        if found and all(isinstance(each, dict) for each in found)
        else ""
    )


def _set_or_counter(events: Events, asked: set[str], shown: list[Any]) -> str:
    """Returns the model of a set or of a counter, depending on the values `shown` by reads."""
    if "broadcast" in asked:
        return "set-full"
    amounts = [value[1] if is_pair(value) else value for value in events.list_values("invoke", _ADDS)]
    negative = any(isinstance(amount, int) and amount < 0 for amount in amounts)
    final = any(more.get("final") for more in events.more.values())
    # Jepsen's counter can only grow. Maelstrom's counter can also shrink, and only its final reads must be right.
    counter = "pn-counter" if negative else "g-counter" if final else "counter"
    read = next((value for value in shown if value is not None), None)
    if read is None:
        equal_numbers = len({*map(repr, amounts)}) < len(amounts) and all(type(n) is int for n in amounts)
        return counter if equal_numbers or not asked <= DATA_TYPES["set"].operations.keys() else "set"
    if isinstance(read, int | float) or is_number(read):
        return counter
    if not asked <= DATA_TYPES["set"].operations.keys():
        return "a counter whose reads do not return a number, which sunder cannot judge"
    # In the model `set`, all reads come after the last add.
    invoked = (row for row in events.clients if events.type[row] == "invoke")
    first_read = next((row for row in invoked if events.f[row] in _READS), -1)
    return "set" if first_read > max(row for row in events.clients if events.f[row] in _ADDS) else "set-full"


def _balances(shown: list[Any]) -> bool:
    """Whether reads list the balances of all accounts in order, so that all lists have the same length and contain
    numbers."""
    lists = [
        cast("list[Any]", value) for value in shown if isinstance(value, list) and not isinstance(value, Set)
    ]
    return (
        len({len(each) for each in lists}) == 1
        and len(lists[0]) > 1
        and all(type(balance) in (int, float) or is_number(balance) for each in lists for balance in each)
    )


def _has_sides(events: Events) -> bool:
    """Whether all values have the form `[key [a nil]]` or `[key [nil b]]`, as in Jepsen's adya workload."""
    values = events.list_values("invoke")
    return all(is_pair(value) and is_pair(value[1]) and value[1].count(None) == 1 for value in values)


def pairs_everywhere(events: Events) -> bool:
    """Whether all values have the form `[key value]` of jepsen.independent.

    The result of a read may also be a single value, if all invocations have this form.
    """

    def have_keys(type: str) -> bool:
        if not _are_pairs(events.list_values(type)):
            return False
        # A cas without a key is `[old new]`, and both values may be pairs. But a key is never a pair.
        swaps = events.list_values(type, _CAS)
        return _are_pairs(value for _, value in swaps) and not any(is_pair(key) for key, _ in swaps)

    if not have_keys("invoke"):
        return False
    observed = events.list_values("invoke", _OBSERVING)
    lists = (cast("Any", value) for value in events.list_values("ok", _READS) if isinstance(value, list))
    if observed and all(value is None for _, value in observed) and _are_pairs(lists):
        return True
    return have_keys("ok") and bool(events.list_values("invoke", _KEYED) or events.list_values("ok", _KEYED))


def _are_pairs(values: Iterable[Any]) -> bool:
    """Does what `all(map(is_pair, values))` does, without a call for each value."""
    values = [*values]
    return all(issubclass(cls, list) for cls in {*map(type, values)}) and {*map(len, values)} <= {2}


def is_keyed(events: Events, model: DataType, *, has_pairs: bool) -> bool:
    """Whether the key of each operation is part of its value."""
    if any("key" in more for more in events.more.values()):
        return False  # the file has a separate field for keys
    if model.name == "write-skew":
        return _has_sides(events)
    if model.checker == "counter":  # an amount is never a pair
        return _are_pairs(events.list_values("invoke"))
    if not model.operations:
        return _independent(events)
    return model.name != "log" and has_pairs


def _independent(events: Events) -> bool:
    """Guesses whether the values contain keys. They do if all have the form `[key value]`, and some are `[key nil]`."""
    values = events.list_values("invoke") + events.list_values("ok")
    return _are_pairs(values) and any(value[1] is None for value in values)
