"""The kinds of objects that other tools test, such as registers and queues, with their operations."""

from collections.abc import Callable
from typing import Any, cast

import msgspec

from sunder.history.formats.edn import Keyword, text_of
from sunder.history.formats.events import INT64_MAX, Scalar, is_pair, is_triple, scalar
from sunder.history.formats.notations import STEPS, Steps, token
from sunder.history.history import Malformed


class Operation(msgspec.Struct, frozen=True):
    """An operation in a file from another tool, and how to convert it.

    `argument` and `result` raise Malformed if a value has the wrong form.
    """

    f: str
    """The operation's name in sunder."""
    argument: Callable[[Any], Any] = lambda value: None
    """Converts the operation's argument. By default, the operation has no argument."""
    result: Callable[[Any], Any] | None = None
    """Converts the operation's result. None if the operation returns nothing."""


class DataType(msgspec.Struct, frozen=True):
    """A kind of object, such as a register or a queue."""

    name: str
    called: str
    checker: str
    operations: dict[str, Operation]
    """The operations, by the names that files use for them. Empty for a user's model, which defines its own operations."""
    parameters: dict[str, Any] = {}
    """Options for the checker. They are the same for every file."""
    key: Scalar = None
    """The key of all operations, if the file contains no keys."""

    def with_parameters(self, **parameters: Any) -> DataType:
        return msgspec.structs.replace(self, parameters=self.parameters | parameters)


def key_of(value: Any) -> Scalar:
    """Converts a key. Simple words are not changed. The keys 7 and "7" become equal. This does no harm, because no
    history uses both."""
    if type(value) is int and -INT64_MAX <= value <= INT64_MAX:
        return value
    plain = isinstance(value, str) and not isinstance(value, Keyword) and value.isalnum() and len(value) < 19
    if plain and value not in ("nil", "true", "false"):
        return str(value)
    key = scalar(value)
    return "nil" if key is None else key


def plain(value: Any) -> Any:
    """Converts a value to a type that JSON supports. This is used for values that no checker reads."""
    if value is None or value.__class__ in (str, int):
        return value
    return str(value) if isinstance(value, Keyword) else text_of(value)


def data(value: Any) -> Any:
    """Converts a value to numbers, text, lists and dicts, for a user's model."""
    match value:
        case None | bool() | int() | float():
            return value
        case str():
            return str(value)
        case list() | set() | frozenset():
            return [data(v) for v in cast("list[Any]", value)]
        case dict():
            return {str(data(k)): data(v) for k, v in cast("dict[Any, Any]", value).items()}
        case _:
            return text_of(value)


def describe_users_model(name: str) -> DataType:
    """Returns the entry of DATA_TYPES for a model that a user has defined (`sunder.Model`)."""
    return DataType(name, f"the model {name}", "linearizability", {}, {"model": name}, key=name)


def _wrong(what: str, value: Any) -> Malformed:
    return Malformed(f"{what}, not {text_of(value)[:40]}")


def _convert_append(value: Any) -> Any:
    if not isinstance(value, str):
        raise Malformed("an :append needs a string")
    return str(value)


def _convert_insert(value: Any) -> Any:
    return scalar(next((v for v in value if v is not None), None) if is_pair(value) else value)


def _offset(value: Any) -> Any:
    if value is not None and not isinstance(value, int):
        raise _wrong("a send must return an offset", value)
    return value


def _records(value: Any) -> Any:
    records: list[Any] = value or []
    if not isinstance(value, list | None) or not all(is_triple(r) and isinstance(r[1], int) for r in records):
        raise _wrong("a poll must return a list of [partition offset record]", value)
    return [[key_of(key), offset, scalar(record)] for key, offset, record in records]


def _changes(value: Any) -> Any:
    """The changes `[position key value]` that a watch delivered."""
    records: list[Any] = value or []
    if not isinstance(value, list | None) or not all(map(is_triple, records)):
        raise _wrong("a watch must return a list of [position key value]", value)
    return [[position, key_of(key), _text(content)] for position, key, content in records]


def _whole(value: Any) -> int:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        raise _wrong("a counter needs integers", value)
    return value


def _count(value: Any) -> int:
    """A counter that nobody has changed may not exist yet, so nil stands for 0."""
    return 0 if value is None else _whole(value)


def _steps(value: Any) -> list[Any]:
    """The steps `[f key value]` of a transaction."""
    if type(value) is Steps:
        return value.copy()  # a plain list
    if not isinstance(value, list):
        raise _wrong("a transaction is a list of steps [f key value]", value)
    steps: list[Any] = []
    for step in cast("list[Any]", value):
        if is_pair(step) and _name(step[0]) in ("r", "read"):
            step = [*step, None]  # noqa: PLW2901  some tools leave out the result of a read that has none
        if not is_triple(step) or _name(step[0]) not in STEPS:
            raise Malformed(
                f"a transaction step must be [f key value], where f is r, w or append; got {text_of(step)[:40]}"
            )
        f, key, content = step
        kind = STEPS[_name(f)]
        steps.append([kind, scalar(key), _one_or_many(content) if kind == "r" else scalar(content)])
    return steps


def _name(value: Any) -> str:
    """Returns the name of a step. Some tools write keywords with their colon in JSON."""
    return str(value).removeprefix(":")


def _one_or_many(value: Any) -> Any:
    return [scalar(v) for v in cast("list[Any]", value)] if isinstance(value, list) else scalar(value)


def _transfer(value: Any) -> Any:
    if value is not None and not isinstance(value, dict):
        raise _wrong("a transfer needs a map with from, to and amount", value)
    return {str(k): scalar(v) for k, v in cast("dict[Any, Any]", value or {}).items()}


def _balances(value: Any) -> Any:
    if isinstance(value, list):
        # Some of Jepsen's tests list the balances of all accounts in order.
        value = dict(enumerate(cast("list[Any]", value)))
    if not isinstance(value, dict | None):
        raise _wrong("a read of a bank returns the balance of each account", value)
    balances = cast("dict[Any, Any]", value or {})
    for balance in balances.values():
        if isinstance(balance, bool) or not isinstance(balance, int | float | None):
            raise _wrong("a balance must be a number", balance)
    return {str(scalar(account)): balance for account, balance in balances.items()}


def _elements(value: Any) -> Any:
    if value is not None and not isinstance(value, list):
        raise _wrong("a read of a set must return a list of elements", value)
    return [scalar(v) for v in cast("list[Any]", value or [])]


def _map_names(names: str, operation: Operation) -> dict[str, Operation]:
    """Maps each of the names to the same operation."""
    return dict.fromkeys(names.split(), operation)


def _register(one: Callable[[Any], Scalar]) -> tuple[dict[str, Operation], dict[str, Operation]]:
    """Returns the operations of two models: registers without and with compare-and-set. `one` converts a single
    value."""

    def expected_and_new(value: Any) -> Any:
        if not is_pair(value):
            raise Malformed("a :cas needs [old new]")
        return [one(value[0]), one(value[1])]

    read = Operation("get", result=lambda value: [] if value is None else [one(value)])
    simple = {**_map_names("read r get", read), **_map_names("write w set", Operation("put", one))}
    cas = "cas compare-and-set compare_and_set compare-and-swap"
    return simple, {**simple, **_map_names(cas, Operation("cas", expected_and_new))}


def _text(value: Any) -> Scalar:
    """Converts a value of a key-value store. Strings are kept unchanged, because clients append to them."""
    return value if value.__class__ is str else scalar(value)


REGISTER, CAS_REGISTER = _register(scalar)
_, _as_text = _register(_text)
_KV = {
    "put": _as_text["write"],
    "append": Operation("append", _convert_append),
    "delete": Operation("delete"),
    "watch": Operation("watch", lambda value: value, _changes),
    **_as_text,
}
_SET = {
    **_map_names("read r get", Operation("read", result=_elements)),
    **_map_names("add broadcast insert", Operation("add", scalar)),
}
_ROWS = {**_SET, **_map_names("write w", _SET["add"])}
"""Blind inserts into a table, and reads of all its rows. Jepsen's workloads `comments` and `causal-reverse` call an insert
`write`."""
_COUNTER = {
    **_map_names("read r get", Operation("read", result=_count)),
    **_map_names(
        "add inc increment incr", Operation("add", lambda value: _whole(1 if value is None else value))
    ),
    **_map_names(
        "dec decrement decr", Operation("add", lambda value: -_whole(1 if value is None else value))
    ),
}
_BANK = {"transfer": Operation("transfer", _transfer), "read": Operation("balances", result=_balances)}
_QUEUE = {
    "enqueue": Operation("enqueue", scalar),
    "dequeue": Operation("dequeue", result=_one_or_many),
    "drain": Operation("drain", result=_one_or_many),
}
_LOG = {
    "send": Operation("send", scalar, _offset),
    "poll": Operation("poll", result=_records),
    "assign": Operation("assign"),
    "subscribe": Operation("subscribe"),
}
_LOCK = {"acquire": Operation("acquire", result=token), "release": Operation("release", token)}
_PAIRS = {"insert": Operation("insert", _convert_insert, plain)}
_IDS = {"generate": Operation("generate", result=scalar)}

_OLD = {"preloaded": True, "unread": "valid"}
_FINAL = {"reads": "final"}
_ORDERED = {"consistency": "ordered-sequential"}
"""The guarantee to judge if nothing is known about the database's guarantees. Reads may be stale, but a single order of
all operations must explain all answers."""
_FIFO = {"order": "fifo"}

DATA_TYPES: dict[str, DataType] = {
    m.name: m
    for m in (
        DataType("register", "a register", "linearizability", REGISTER, key="register"),
        DataType("cas-register", "a cas-register", "linearizability", CAS_REGISTER, key="register"),
        DataType("kv", "a key-value store", "linearizability", _KV, key="register"),
        DataType("lock", "a lock", "lock", _LOCK),
        DataType("lease", "a lock that may expire", "lock", _LOCK, {"lease": True}),
        DataType("set", "a set with final reads", "set_full", _SET, {"reads": "last", **_OLD}, "set"),
        DataType("set-full", "a set", "set_full", _ROWS, {"reads": "all", **_OLD, **_ORDERED}, "set"),
        DataType("counter", "a counter", "counter", _COUNTER, _ORDERED, "c"),
        DataType("pn-counter", "a counter with final reads", "counter", _COUNTER, _FINAL, "c"),
        DataType("txn", "transactions", "transactions", {"txn": Operation("txn", _steps, _steps)}),
        DataType("bank", "a bank", "bank", _BANK, _ORDERED),
        DataType(
            "bank-overdraft",
            "a bank that allows negative balances",
            "bank",
            _BANK,
            {"negative": True, **_ORDERED},
        ),
        DataType("queue", "a queue", "queue", _QUEUE, key="queue"),
        DataType("fifo-queue", "a queue that keeps the order of messages", "queue", _QUEUE, _FIFO, "queue"),
        DataType("log", "a partitioned log", "partitioned_log", _LOG),
        DataType("write-skew", "pairs of rows that must not both exist", "write_skew", _PAIRS),
        DataType("unique-ids", "a generator of unique ids", "unique_ids", _IDS),
        DataType("g-counter", "a grow-only counter with final reads", "counter", _COUNTER, _FINAL, "c"),
        DataType("g-set", "a replicated set", "set_full", _SET, {"everywhere": True, **_OLD}, "set"),
    )
}
