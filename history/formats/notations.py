"""Converts the unusual notations of some tools to the usual one, so that other readers need to support only one notation."""

import re
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, cast

import msgspec

from sunder.history.formats.edn import Pairs, Set
from sunder.history.formats.events import INT64_MAX, Events, as_list, is_pair, is_triple
from sunder.history.history import NEVER, Malformed

STEPS = {"r": "r", "read": "r", "w": "w", "write": "w", "append": "append"}
"""Maps the names that files use for the steps of a transaction to sunder's names."""

_LOG = frozenset({"send", "poll", "txn", "assign", "subscribe", "crash", "debug-topic-partitions"})
"""The operations of Jepsen's kafka workload. The last two do not affect records."""


_NUMBER = re.compile(r"0|-?[1-9]\d{0,17}", re.ASCII)
"""Matches numbers as databases write them. Other digits, such as `007`, are text."""

_EMPTY = re.compile(r":?(the[ -])?(queue[ -])?((is|was)[ -])?(empty|exhausted)", re.IGNORECASE)
"""Matches the answer of an empty queue, such as `:exhausted` or `queue is empty`."""


_FINAL_READ = re.compile(r"(final|last)[-_]?read|read[-_]?(final|last)", re.IGNORECASE)
"""Matches the names that some tests give to the reads after the last fault."""


VERSION = re.compile(r":?(?!creat)\w*?[-_]?(version|revision)|:?(rev|modified[-_]?index)", re.IGNORECASE)
"""Matches the names of fields with a number that rises with each write."""


_NESTED = (list, dict)

IGNORE = "ignore"
"""The meaning of operations that neither change nor show the data."""


class Steps(list[list[Any]]):
    """A transaction that needs no conversion: a list of `[f, key, value]` with sunder's names, and only with integers.

    Nearly all transactions of Jepsen have this form. Each conversion skips them, which makes large files fast.
    """

    __slots__ = ()


_Integer = Annotated[int, msgspec.Meta(ge=-INT64_MAX, le=INT64_MAX)]


class _Transaction(msgspec.Struct, array_like=True, gc=False):
    """The form of `Steps`, as far as msgspec can check it."""

    steps: list[tuple[str, _Integer, _Integer | list[_Integer] | None]]


def mark_usual_transactions(events: Events) -> None:
    """Gives the type `Steps` to each transaction that has this form."""
    for row in events.clients if "txn" in events.f else ():
        value = events.value[row]
        try:
            msgspec.convert([value], _Transaction)
        except msgspec.ValidationError:
            continue
        for f, _, content in value:
            if f != "r" and (f not in ("append", "w") or type(content) is not int):
                break
        else:
            for step in value:
                step[0] = STEPS[step[0]]  # text instead of a keyword
            events.value[row] = Steps(value)


def rename_operations(events: Events, meanings: Mapping[str, str]) -> Events:
    """Gives the clients' operations the names in `meanings`. Removes those that mean IGNORE, and adds them to `events.dropped`."""
    ignored = {row for row in events.clients if meanings.get(events.f[row]) == IGNORE}
    events.dropped.update(f"the operation :{events.f[row][:40]}" for row in ignored)
    found = events.pick([row for row in range(len(events)) if row not in ignored])
    for row in found.clients:
        found.f[row] = meanings.get(found.f[row]) or found.f[row]
    return found


def usual(events: Events) -> Events:
    """Returns the events in the usual notation. Raises Malformed if only some events name their process.

    Adds to `events.dropped` what the usual notation cannot express.

    Elle's examples have no `:f`, sometimes no `:process`, and sometimes only completions. Some tools write transactions as
    `:read` and `:write`. Jepsen's kafka workload writes each operation as a list of steps.
    """
    if "" in events.process:
        _name_clients(events)
    if "invoke" not in events.type and any(first_step(events.value[row]) for row in events.clients):
        events = _with_invocations(events)
    _flag_final_reads(events)
    clients, asked = events.clients, events.list_names()
    if asked <= {"acquire", "release"}:
        _name_locks(events, clients)
        _add_tokens(events, clients)
    _unpair_versions(events, clients)
    if asked & _SENDING:
        _without_versions(events, clients)
    for row, more in events.more.items():
        if "other" in more and events.process[row] != "nemesis":
            keep_version(events, row, more["other"])
    if "dequeue" in asked:
        _accept_empty_dequeues(events, clients)
    if not (asked <= _LOG or asked <= {"", "txn", "read", "write"}):
        return events
    step = next((name for row in clients if (name := first_step(events.value[row]))), "")
    if step in ("send", "poll") and asked <= _LOG:
        return _log(events)
    if "" in asked or step in STEPS:
        for row in clients:
            events.f[row] = "txn"
        _repeat_writes(events)
        _registers_of_lists(events, clients)
    return events


def _flag_final_reads(events: Events) -> None:
    """Turns operations such as `:final-read` into reads with the flag `final`."""
    names = set(filter(_FINAL_READ.fullmatch, events.list_names()))
    for row in events.clients if names else ():
        if events.f[row] in names:
            events.f[row] = "read"
            events.more.setdefault(row, {})["final"] = True


def _add_tokens(events: Events, clients: list[int]) -> None:
    """Moves the fencing tokens of locks into the values."""
    for row in clients:
        if (fence := events.more.get(row, {}).get("token")) is not None:
            match events.value[row]:
                case [name, *_]:
                    events.value[row] = [name, fence]
                case _:
                    events.value[row] = fence


def _unpair_versions(events: Events, clients: list[int]) -> None:
    reads = events.list_values("invoke", {"read"})
    if any(is_pair(value) and value[1] == [None, None] for value in reads):
        # In Jepsen's tests of etcd, registers have values such as `[key [version value]]`. Reads ask for `[key [nil nil]]`.
        for row in clients:
            if is_pair(value := events.value[row]) and is_pair(value[1]):
                events.value[row] = [value[0], value[1][1]]
                keep_version(events, row, {"version": value[1][0]})


def _accept_empty_dequeues(events: Events, clients: list[int]) -> None:
    """Some clients report an empty queue as a failure."""
    sent = {str(events.value[row]) for row in clients if events.f[row] == "enqueue"}
    for row in clients:
        if events.f[row] != "dequeue" or events.type[row] == "invoke":
            continue
        error = next(iter(as_list(events.more.get(row, {}).get("error"))), None)
        if _EMPTY.fullmatch(said := str(events.value[row])) and said not in sent:
            events.type[row], events.value[row] = "ok", None
            events.more.get(row, {}).pop("parts", None)
        elif _EMPTY.fullmatch(str(error)):
            events.type[row] = "ok"
            del events.more[row]["error"]


def keep_version(events: Events, row: int, fields: dict[Any, Any]) -> None:
    """Keeps the version among the `fields` that an answer has besides its value. Adds other named ones to `events.dropped`."""
    for name, value in fields.items() if events.type[row] == "ok" else ():
        if type(value) is int and VERSION.fullmatch(str(name)):
            events.more.setdefault(row, {}).setdefault("versions", {})[str(name).removeprefix(":")] = value
        elif value is not None and not isinstance(name, tuple):
            events.dropped.add(field(name))


def field(name: Any) -> str:
    """Describes a field of the answers."""
    return f"the field :{str(name).removeprefix(':')[:40]} of answers"


def _without_versions(events: Events, clients: list[int]) -> None:
    """Replaces answers such as `{:value 1 :version 5}` or `[1 5]` with the value that the client sent.

    The answers to writes show which entry is the value.
    """
    sent: dict[int | str, Any] = {}
    places: list[Any] | None = None
    for row in clients:
        if events.f[row] not in _SENDING:
            continue
        if events.type[row] == "invoke":
            sent[events.process[row]] = events.value[row]
            continue
        own, value = sent.get(events.process[row]), events.value[row]
        answer = _without_key(value, own)
        if not isinstance(answer, _NESTED):
            continue
        if is_pair(own) and (answer is not value or isinstance(value, dict)):
            own = own[1]
        # The answer to an `add` may be a list of all elements, which contains no version.
        entries = {} if events.f[row] == "add" and isinstance(answer, list) else _entries(answer)
        if entries and events.type[row] == "ok" and _is_single(own):
            places = [place for place in (entries if places is None else places) if entries.get(place) == own]
    if not places:
        return
    for row in clients:
        value = events.value[row]
        if events.type[row] == "invoke":
            sent[events.process[row]] = value
        elif events.f[row] in _SENDING or events.f[row] in SHOWING:
            answer = _without_key(value, sent.get(events.process[row]))
            plain = _at(places[0], answer)
            events.value[row] = plain if answer is value else [value[0], plain]
            several = cast("list[Any]", answer) if isinstance(plain, list) else [answer]
            for each in several if plain is not answer else ():
                rest = {place: entry for place, entry in _entries(each).items() if place != places[0]}
                keep_version(events, row, rest)


_SENDING = frozenset({"write", "w", "set", "put", "enqueue", "add"})
"""Operations that send a value, and may return it together with a version."""

SHOWING = frozenset({"read", "r", "get", "dequeue", "drain"})


def _without_key(value: Any, asked: Any) -> Any:
    """Removes the key from a value such as `[key value]`, if the client asked for this key."""
    return value[1] if is_pair(value) and is_pair(asked) and value[0] == asked[0] else value


def _is_single(value: Any) -> bool:
    return value is not None and not isinstance(value, _NESTED)


def _entries(answer: Any) -> dict[Any, Any]:
    """Maps places to entries. The place of an entry is its key in a map, and (length, position) in a list."""
    if isinstance(answer, dict):
        return cast("dict[Any, Any]", answer)
    if isinstance(answer, list) and not isinstance(answer, Set):
        several = cast("list[Any]", answer)
        return {(len(several), i): each for i, each in enumerate(several)} if len(several) > 1 else {}
    return {}


def _at(place: Any, answer: Any) -> Any:
    """Returns the entry of an answer at this place. If the answer is a list of maps, returns this entry of each map."""
    if isinstance(answer, list) and any(isinstance(each, dict) for each in cast("list[Any]", answer)):
        return [_at(place, each) for each in cast("list[Any]", answer)]
    found = _entries(answer).get(place)
    return cast("Any", answer) if found is None or isinstance(found, _NESTED) else found


def _repeat_writes(events: Events) -> None:
    """Adds the writes of each transaction to its answer, if the answers contain only the reads. If an answer repeats a
    written value with a version, removes this version."""
    sent: dict[int | str, Any] = {}
    answers = events.list_values("ok")
    # Among answers that repeat their writes, one that does not is incomplete.
    have_writes = any(not _is_read(step) for each in answers if first_step(each) for step in each)
    for row in events.clients:
        steps, answer = sent.get(events.process[row]), events.value[row]
        if events.type[row] == "invoke":
            sent[events.process[row]] = answer
        elif isinstance(answer, Steps) and isinstance(steps, Steps) and len(answer) == len(steps):
            for at, step in enumerate(steps):
                if step == answer[at]:
                    answer[at] = step  # one copy saves memory
        elif events.type[row] == "ok" and isinstance(steps, list) and answer is not False:
            asked = cast("list[Any]", steps)
            reads = cast("list[Any]", answer) if isinstance(answer, list) else []
            if len(reads) == len(asked):
                both = zip(asked, reads, strict=True)
                events.value[row] = [
                    [*done[:2], step[2]] if _adds_version(step, done) else done for step, done in both
                ]
            elif sum(map(_is_read, asked)) == len(reads) and not (have_writes and reads is answer):
                left = iter(reads)
                events.value[row] = [next(left) if _is_read(step) else step for step in asked]


def _is_read(step: Any) -> bool:
    return first_step([step]) in ("r", "read")


def _adds_version(asked: Any, answer: Any) -> bool:
    """Whether the answer to a write contains more than the value that the client sent."""
    return (
        is_triple(asked)
        and is_triple(answer)
        and not _is_read(asked)
        and _is_single(asked[2])
        and isinstance(answer[2], _NESTED)
    )


def _registers_of_lists(events: Events, clients: list[int]) -> None:
    """Turns lists into tuples if clients write whole lists to registers, so that they count as single values."""

    def find_steps(values: Iterable[Any]) -> list[list[Any]]:
        lists = (cast("list[Any]", value) for value in values if isinstance(value, list))
        return [step for each in lists for step in each if is_triple(step) and isinstance(step[2], list)]

    values = [events.value[row] for row in clients]
    unusual = [value for value in values if type(value) is not Steps]
    if any(STEPS.get(str(step[0])) == "w" for step in find_steps(unusual)):
        for step in find_steps(values):
            step[2] = tuple(step[2])
        for row in clients:
            if type(events.value[row]) is Steps:
                events.value[row] = list(events.value[row])


def returns_text(events: Events) -> bool:
    """Whether clients sent numbers, but got them back as text, as from Redis."""

    def shows_number(kind: str) -> bool:
        values = (value for value in events.list_values(kind) if type(value) is not Steps)
        parts = (part for value in values for part in (value if first_step(value) else [value]))
        return any(map(is_number, map(_last, parts)))

    return shows_number("ok") and not shows_number("invoke")


def is_number(value: Any) -> bool:
    """Whether a value is a number that was converted to text."""
    return type(value) is str and _NUMBER.fullmatch(value) is not None


def _last(value: Any) -> Any:
    """Returns the last value inside nested lists and maps. Keys come before values, so the result is not a key."""
    while value and isinstance(value, _NESTED):
        several = cast("Any", value)
        value = [*several.values()][-1] if isinstance(value, dict) else several[-1]
    return value


def as_numbers(value: Any) -> Any:
    """Converts text to numbers. In a list of steps `[f key value]` or of records `[partition offset value]`, converts
    only the values."""
    several = value
    match value:
        case dict():
            return {key: as_numbers(each) for key, each in several.items()}
        case [list(), *_] if all(isinstance(each, list) for each in several):
            return [[*each[:2], *map(as_numbers, each[2:])] for each in several]
        case list():
            return [as_numbers(each) for each in several]
        case _:
            return int(value) if is_number(value) else value


def token(value: Any) -> int | None:
    """Returns a fencing token, or None if there is none. It may be in a map, such as `{:fencing-token 7}`."""
    if isinstance(value, dict):
        named = cast("dict[Any, Any]", value).items()
        value = next(
            (v for name, v in named if str(name).lower().endswith(("token", "fence", "revision"))), None
        )
        if isinstance(value, str) and value.isdecimal():
            return int(value)
    return value if type(value) is int else None  # `acquire` may also return `true`


def _name_locks(events: Events, clients: list[int]) -> None:
    """Moves the names of locks from the operations' values to their keys.

    If no two clients use the same text, the texts are names of owners, not of locks, so nothing is moved.
    """
    acquires = [row for row in clients if events.f[row] == "acquire"]
    if all(events.value[row] is None for row in acquires if events.type[row] == "invoke"):
        texts = {
            row: said for row in acquires if isinstance(said := events.value[row], str) and said.isdecimal()
        }
        tokens = [int(said) for said in texts.values()]
        if tokens == sorted(set(tokens)):  # rising numbers are fencing tokens; other numbers name owners
            for row, token in zip(texts, tokens, strict=True):
                events.value[row] = token
    acquires = [row for row in acquires if type(events.value[row]) is int]
    numbers = {events.value[row] for row in acquires if events.type[row] == "invoke"}
    if numbers.issuperset(events.value[row] for row in acquires):
        # The clients' requests contain these numbers, so they are names of locks, not fencing tokens.
        for row in clients:
            if type(events.value[row]) is int:
                events.value[row] = str(events.value[row])
    named = [row for row in clients if isinstance(events.value[row], str)]
    begun = {events.process[row]: row for row in reversed(clients)}
    crashed = {events.process[row]: row for row in clients if events.type[row] == "info"}
    users: dict[str, Any] = {}
    for row in named:
        client = events.process[row]
        other = users.setdefault(events.value[row], client)
        # After a crash, a new client continues with the name of the old one.
        if other != client and crashed.get(other, NEVER) > begun[client]:
            break
        users[events.value[row]] = client
    else:
        return
    for row in named:
        events.more.setdefault(row, {}).setdefault("key", events.value[row])


def first_step(value: Any) -> str:
    """Returns the name of the first step if the value is a list of steps, such as `[[:r 1 nil]]`. Otherwise returns ""."""
    match value:
        case [[str(name), *_], *_] if not isinstance(value, Pairs):
            return name.removeprefix(":")
        case _:
            return ""


def _name_clients(events: Events) -> None:
    """Assigns operations to as few clients as possible, because the file does not name their clients.

    Raises Malformed if only some operations name their client, or if it is unclear which operation ended.
    """
    named = next((row for row in events.clients if events.process[row] != ""), None)
    if named is not None:
        line = events.line(events.process.index(""))
        raise Malformed(f"line {line}: an operation has no :process, but others have one; use an intact copy")
    running: list[tuple[str, Any] | None] = []
    """The running operation of each client with its value, or None if the client is idle."""
    for row in events.clients:
        kind, call = events.type[row], (events.f[row], events.value[row])
        if kind == "invoke":
            client = running.index(None) if None in running else len(running)
        else:
            same = [i for i, each in enumerate(running) if each is not None and each[0] == call[0]]
            if len(same) > 1:
                same = [i for i in same if running[i] == call]
                if len(same) != 1:
                    raise Malformed(
                        f"line {events.line(row)}: several operations were running, and it is unclear which one ended; "
                        "add :process to all operations"
                    )
            client = same[0] if same else 0
        running[client : client + 1] = [call if kind == "invoke" else None]
        events.process[row] = client


def _with_invocations(events: Events) -> Events:
    """Adds an invocation for each transaction, because the file has only completions. As a result, all transactions
    overlap."""
    rows = [*events.clients, *range(len(events))]
    found = events.pick(rows)
    found.timed = False
    found.type[: len(events.clients)] = ["invoke"] * len(events.clients)
    for row in found.clients:
        found.process[row] = rows[row]
    return found


def _log(events: Events) -> Events:
    """Splits the transactions of Jepsen's kafka workload into operations.

    Each `send` becomes a separate operation. All polls of a transaction together become one operation. The
    field `transaction` of an operation is the number of its transaction. Records that a client sent together have the same
    `batch`.
    """
    rows: list[int] = []
    found = Events(lambda row: events.line(rows[row]))
    found.dropped = events.dropped
    asked: dict[Any, list[list[Any]]] = {}
    begun: dict[Any, int] = {}
    for row, process in enumerate(events.process):
        f, kind, value = events.f[row], events.type[row], events.value[row]
        if f in ("crash", "debug-topic-partitions"):
            continue
        parts, fits = [(process, f, value, None)], True
        if process != "nemesis" and f in ("send", "poll", "txn"):
            try:
                steps = [_step(each) for each in cast("list[Any]", value or [])]
                if kind == "invoke":
                    asked[process], begun[process] = steps, row
                parts = _parts(process, asked.get(process, steps), steps if kind == "ok" else [])
                request = asked.get(process) or steps
                fits = kind != "ok" or [*map(_identify, request)] == [*map(_identify, steps)]
            except AttributeError, IndexError, TypeError:
                what = "this is not a list of steps such as [:send key value] and [:poll]"
                raise Malformed(f"line {events.line(row)}: {what}; use an intact copy") from None
        for who, name, shown, key in parts:
            more = events.more.get(row, {}) | ({} if fits else {"misfit": "it has other steps"})
            if len(parts) > 1:  # each operation has only some of the parts
                more.pop("parts", None)
            if f == "txn" and process in begun:
                more["transaction"] = begun[process]
            if name == "send" and process in begun:
                more["batch"] = begun[process]
            found.append(
                who, kind, name, shown, events.time[row], **more, **({} if key is None else {"key": key})
            )
            rows.append(row)
    return found


def _step(value: Any) -> list[Any]:
    """Returns a step as [name, ...]. Some tools write keywords with their colon in JSON."""
    step = as_list(value)
    return [str(step[0]).removeprefix(":"), *step[1:]]


def _identify(step: list[Any]) -> list[Any]:
    """Returns what the request and the answer of a step have in common."""
    return step[: 2 if step[0] == "send" else 1]


def _parts(process: Any, asked: list[Any], done: list[Any]) -> list[tuple[Any, str, Any, Any]]:
    """Returns the operations of a transaction, as (process, f, value, key). `done` has the steps with their results."""
    parts: list[tuple[Any, str, Any, Any]] = []
    if any(step[0] == "poll" for step in asked) or not asked:
        records = [
            [key, *record]
            for step in done
            if step[0] == "poll" and len(step) > 1
            for key, each in _items(step[1])
            for record in each
        ]
        parts.append((process, "poll", records if done else None, None))
    for number, step in enumerate(asked):
        if step[0] == "send":
            result = done[number][2] if number < len(done) else None
            offset = cast("list[Any]", result)[0] if isinstance(result, list) and result else None
            who = process if len(asked) == 1 else f"{process}.{number}"
            parts.append((who, "send", offset if done else step[2], _partition(step[1])))
    return parts


def _items(polled: Any) -> list[tuple[Any, Any]]:
    items = polled if isinstance(polled, Pairs) else cast("dict[Any, Any]", polled or {}).items()
    return [(_partition(key), records) for key, records in items]


def _partition(key: Any) -> Any:
    """Returns the name of a partition. JSON turns numbers into text if they are keys of an object."""
    return int(key) if isinstance(key, str) and key.isdecimal() and key.isascii() and len(key) < 19 else key
