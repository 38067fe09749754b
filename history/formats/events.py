"""The events in a file from another tool, before they are interpreted."""

import re
from collections.abc import Callable, Container, Iterable, Sequence
from itertools import accumulate, chain, count
from math import inf
from operator import sub
from typing import Any, Literal, TypeGuard, cast

import msgspec
from msgspec import UNSET

from sunder.history.formats.edn import SPACE, Set, Tagged, text_of
from sunder.history.op import NEMESIS
from sunder.history.values import as_mapping

TYPES = ("invoke", "ok", "fail", "info")

INT64_MAX = 2**63 - 1


class Events:
    """Stores events as columns. `more` holds the rare fields of an event: such as `key`, `error` and `node`."""

    def __init__(self, line: Callable[[int], int]) -> None:
        """`line` converts the position of an event to its line number, which starts at 1."""
        self.timed = True
        """Whether the order of the events shows which operations overlapped."""
        self.process: list[int | str] = []
        self.type: list[str] = []
        self.f: list[str] = []
        self.value: list[Any] = []
        self.time: list[int] = []
        self.more: dict[int, dict[str, Any]] = {}
        self.clients: list[int] = []
        """The positions of all events that belong to clients."""
        self.line: Callable[[int], int] = line
        self.dropped: set[str] = set()
        """Describes each part of the answers that no checker will see, such as `the field :ttl of answers`."""

    def __len__(self) -> int:
        return len(self.type)

    def append(
        self, process: int | str, type: str, f: str, value: Any = None, time: int = 0, **more: Any
    ) -> None:
        if more:
            self.more[len(self.type)] = more
        if process != NEMESIS:
            self.clients.append(len(self.type))
        self.process.append(process)
        self.type.append(type)
        self.f.append(f)
        self.value.append(value)
        self.time.append(time)

    def extend(
        self,
        process: Iterable[int],
        type: Iterable[str],
        f: Iterable[str],
        value: Iterable[Any],
        time: Iterable[int],
    ) -> None:
        """Adds many events of clients. Each argument is a column."""
        first = len(self)
        self.process += process
        self.type += type
        self.f += f
        self.value += value
        self.time += time
        self.clients += range(first, len(self))

    def pick(self, rows: Sequence[int]) -> Events:
        """Returns a copy with the events at these positions, in this order. Both share `dropped`."""
        found = Events(lambda row: self.line(rows[row]))
        found.timed, found.dropped = self.timed, self.dropped
        for row in rows:
            more = self.more.get(row, {})
            found.append(
                self.process[row], self.type[row], self.f[row], self.value[row], self.time[row], **more
            )
        return found

    def list_values(self, type: str, names: Container[str] | None = None) -> list[Any]:
        """Returns the values of the clients' events of this type. With `names`, only of these operations."""
        if names is not None and not any(map(names.__contains__, set(self.f))):
            return []
        rows = zip(self.type, self.f, self.process, self.value, strict=True)
        return [
            value
            for kind, f, process, value in rows
            if kind == type and (names is None or f in names) and process != NEMESIS
        ]

    def list_names(self) -> set[str]:
        """Returns the names of the clients' operations."""
        return set(map(self.f.__getitem__, self.clients))


SHUFFLED = 0.1
"""If times jump back by more than this share of the duration of the run, the file contains the logs of several clients,
one after the other. Smaller jumps are normal, because several threads write one log."""


def chronological(events: Events) -> Events:
    """Sorts the events by time if the file contains the logs of several clients, one after the other. Otherwise,
    returns them unchanged."""
    if events.time == sorted(events.time):
        return events
    jump = max(map(sub, accumulate(events.time, max), events.time, strict=False))
    if jump <= SHUFFLED * (max(events.time) - min(events.time)):
        return events
    calls: list[list[int]] = []
    running: dict[int | str, list[int]] = {}
    last: dict[int | str, int] = {}
    for row, (process, time) in enumerate(zip(events.process, events.time, strict=True)):
        if time < last.setdefault(process, time):
            return events  # the times of one client are wrong, so the times of other clients may be wrong too
        last[process] = time
        if events.type[row] != "invoke" and process in running:
            running.pop(process).append(row)
        else:
            calls.append([row])
            if events.type[row] == "invoke":
                running[process] = calls[-1]
    times = [(events.time[rows[0]], events.time[rows[1]] if rows[1:] else None) for rows in calls]
    names = [events.process[rows[0]] for rows in calls]
    clients = [
        name if name == "nemesis" else client
        for name, client in zip(names, clients_of(names, times), strict=True)
    ]
    order = in_order(times)
    found = events.pick([calls[number][over] for _, over, number in order])
    found.process = [clients[number] for _, _, number in order]
    return found


def in_order(calls: Iterable[tuple[float, float | None]]) -> list[tuple[float, bool, int]]:
    """Sorts the beginnings and ends of all operations by time. Returns (time, whether it is an end,
    number of the operation).

    At equal times, beginnings come first, so the operations count as concurrent. Unanswered operations have no end.
    """
    instants: list[tuple[float, bool, int]] = []
    for number, (begin, end) in enumerate(calls):
        instants.append((begin, False, number))
        if end is not None:
            instants.append((end, True, number))
    return sorted(instants)


def clients_of(names: Iterable[int | str], calls: Iterable[tuple[float, float | None]]) -> list[int | str]:
    """Returns a client for each operation. A client whose previous operation is still running gets a second name.

    This also happens if an operation begins at the moment at which the previous one ended.
    """
    numbered = sorted(enumerate(zip(names, calls, strict=True)), key=lambda each: each[1][1][0])
    free: dict[int | str, float] = {}
    found: dict[int, int | str] = {}
    for number, (name, (begin, end)) in numbered:
        others = (f"{name}/{i}" for i in count(2))
        client = next(each for each in chain([name], others) if free.get(each, -inf) < begin)
        found[number], free[client] = client, inf if end is None else end
    return [found[number] for number in range(len(found))]


def is_pair(value: Any) -> TypeGuard[list[Any]]:
    return isinstance(value, list) and len(value) == 2  # pyright: ignore[reportUnknownArgumentType]  a cast would cost a call


def is_triple(value: Any) -> TypeGuard[list[Any]]:
    return isinstance(value, list) and len(cast("list[Any]", value)) == 3


def as_list(value: Any) -> list[Any]:
    return cast("list[Any]", value) if isinstance(value, list) else [value]


def filled_fields(value: Any) -> set[Any]:
    """Returns the fields of a map that are not nil. Other values have none."""
    fields = as_mapping(value)
    return {name for name, each in fields.items() if each is not None}


class Format(msgspec.Struct, frozen=True):
    """A file format, and how to interpret its content."""

    name: str
    called: str
    """How messages describe a file of this format, for example `a Jepsen history in EDN`."""
    matches: Callable[[str], bool]
    """Recognises the format from the start of a file."""
    read: Callable[[bytes], Events]
    """Reads the events in a file."""
    syntax: Literal["edn", "json"] | None = None
    """The notation of the events. None if the file does not store each event as a map."""
    rewritten: Callable[[bytes], bytes] = lambda body: body
    """Converts the content to the form that `read` expects."""
    stored: str = ""
    """The name of the history in the folder of a run. The file may also be compressed, with a suffix such as `.gz`."""
    nil_reads: str = "unclear"
    """What a read of nil means. `anything`: the register may have had any value, as in Knossos. `nothing`: the
    register was empty, as in Porcupine's logs. `unclear`: clients of this tool use nil in both ways."""
    failed_cas: str = "nothing"
    """What a failed cas means. `observes`: it proves that the register held a different value, as in Porcupine.
    `nothing`: it is ignored, as in Knossos."""
    initial: Any = UNSET
    """The initial value of registers. UNSET if the format does not define one."""
    timed: bool = True
    """Whether the file shows which operations came first in time. If not, real-time order is not judged."""
    general: bool = False
    """Whether files of other formats may also match this format. If so, this format is tried last."""
    like: tuple[str, ...] = ()
    """Formats that this tool shares with other tools. Only the files next to such a history show which tool wrote
    it."""
    neighbours: tuple[str, ...] = ()
    """The names of files that this tool writes next to the history."""
    final_reads: bool = False
    """Whether only the final reads of counters must be right."""


JSON = re.compile(r'\s*+(?:\[\s*+){0,2}\{\s*+"|\s*+\[\s*+\]\s*+$')
EDN = re.compile(rf"(?!{JSON.pattern}){SPACE.pattern}(?:[\[({{]|#[^\s#])")
"""Match the start of files in JSON and in EDN."""


def starts_like(begin: re.Pattern[str], content: str = "") -> Callable[[str], bool]:
    """Returns a function that recognises files that start with `begin` and contain `content`."""
    pattern = re.compile(content)
    return lambda head: begin.match(head) is not None and pattern.search(head) is not None


Scalar = int | str | None
"""A value that checkers can compare. Values that are different in the file stay different."""

_TELLING = frozenset(':#[({"\\+-0123456789')


def scalar(value: Any) -> Scalar:
    """Converts a value to a scalar. Integers and text are kept. Other values are converted to their EDN notation, so
    that 1, 1.0 and true remain different, and so do :a and "a".

    >>> from sunder.history.formats.edn import Keyword
    >>> [scalar(v) for v in (1, True, 1.0, Keyword("a"), "a", ":a", [1, None])]
    [1, 'true', '1.0', ':a', 'a', '":a"', '[1 nil]']
    """
    if value is None:
        return None
    cls: type[Any] = value.__class__
    if cls is int:
        return value if -INT64_MAX <= value <= INT64_MAX else str(value)
    if cls is str:
        plain = value and value[0] not in _TELLING and value not in ("nil", "true", "false")
        return value if plain else text_of(value)
    return text_of(_sort_value(value))


def _sort_value(value: Any) -> Any:
    """Sorts sets and maps, and converts lists to vectors. After that, equal values have equal notations."""
    match value:
        case Set() | set() | frozenset():
            return Set(sorted((_sort_value(v) for v in value), key=text_of))  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]
        case dict():
            pairs = [(_sort_value(k), _sort_value(v)) for k, v in value.items()]  # pyright: ignore[reportUnknownVariableType]
            return dict(sorted(((text_of(k), v) for k, v in pairs), key=lambda pair: pair[0]))
        case list() | tuple():
            return [_sort_value(v) for v in value]  # pyright: ignore[reportUnknownVariableType]
        case Tagged():
            return Tagged(value.tag, _sort_value(value.value))
        case _:
            return value


def scalar_text(value: Scalar) -> str:
    """Formats a scalar for a message."""
    return "nil" if value is None else text_of(value) if value == "" else str(value)
