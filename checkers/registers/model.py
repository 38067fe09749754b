"""The sequential model of a register, and what each operation reads and writes in it.

A register holds one value or nothing. An operation can expect a value, write one, or both. For example, a get expects
the value that it returned. A compare-and-set expects the old value and writes the new one.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Self

import msgspec
from msgspec.structs import replace

from sunder.checkers.guarantees import RegisterGuarantee
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.search import Call, Configuration, Object
from sunder.checkers.verdict import Anomaly, Step, anomaly, impossible_value, several_values, value_text
from sunder.history.history import NEVER, Operation
from sunder.timeline.operations import get_written_value


class _Placeholder(msgspec.Struct, frozen=True):
    """A special value. It has its own type, so it never equals a real value of a register."""

    name: str


ANY: Final = _Placeholder("any")
"""Means "any value" in the fields of `Access`."""

UNSEEN: Final = _Placeholder("unseen")
"""Replaces all values that no call reads or compares, because the search is faster with fewer different values."""

BEGINNING = -1
"""The number of the event at which every register gets its initial value."""

LOST_WRITE, STALE_READ = Kind("lost", "Lost write", Category.LOSS), Kind("stale-read")

KINDS = ("get", "put", "delete", "cas", "append")
"""The names of the operations on registers."""


class Access(msgspec.Struct, frozen=True, gc=False):
    """What an operation shows about a register, and how it changes the register."""

    expects: Any = ANY
    """The value that the register held before the operation."""
    writes: Any = ANY
    """The value that the operation writes. ANY if it only reads or appends."""
    excludes: Any = ANY
    """A value that the register did not hold, according to a failed compare-and-set."""
    appends: str = ""

    @property
    def reads_only(self) -> bool:
        return self.writes is ANY and not self.appends

    @property
    def writes_only(self) -> bool:
        return self.expects is ANY and self.excludes is ANY


NO_ACCESS = Access()
"""Describes an operation that neither shows nor changes the value of a register."""


class Register(Object):
    """The calls on one key.

    Values that no call reads or compares are replaced by UNSEEN, which makes the search much faster.
    """

    def __init__(self, key: Any, calls: Iterable[Call], initial: Any = None) -> None:
        self.key = key
        self.initial = initial
        calls = list(calls)
        self._noticed = {value for c in calls for value in (c.what.expects, c.what.excludes)}
        self._grows = any(c.what.appends for c in calls)
        self._texts = sorted(value for value in self._noticed if isinstance(value, str))
        excludes = any(c.what.excludes is not ANY for c in calls)
        self.calls = list[Call]()
        for c in calls:
            if c.what.writes is not ANY:
                value = self._visible(c.what.writes)
                if value is UNSEEN:
                    if (c.optional or c.end == NEVER) and not excludes:
                        continue  # no result depends on this write, so the search need not consider it
                    c = replace(c, what=replace(c.what, writes=UNSEEN))  # noqa: PLW2901
            self.calls.append(c)

    def step(self, state: Any, what: Access) -> Sequence[Any]:
        if (what.expects is not ANY and what.expects != state) or what.excludes == state:
            return ()
        if what.appends:
            is_text = state is None or isinstance(state, str)
            return (self._visible((state or "") + what.appends) if is_text else UNSEEN,)
        return (state if what.writes is ANY else what.writes,)

    def _visible(self, value: Any) -> Any:
        if self._grows and isinstance(value, str):
            at = bisect_left(self._texts, value)
            return value if at < len(self._texts) and self._texts[at].startswith(value) else UNSEEN
        return value if value in self._noticed or (self._grows and value is None) else UNSEEN

    def only(self, calls: Iterable[Call]) -> Self:
        return type(self)(self.key, calls, self.initial)


def register(
    key: Any, ops: Sequence[Operation], guarantee: RegisterGuarantee
) -> tuple[Register, list[Anomaly]]:
    """Returns the register with the clients' operations, and an anomaly for each read of an impossible value.

    For example, a value is impossible if nobody wrote it. The returned register does not contain these reads.
    """
    first: dict[Any, int] = {guarantee.first(key): BEGINNING}
    failed: dict[Any, Operation] = {}
    appended: dict[str, int] = {}
    for op in ops:
        if op.f == "append" and op.possible:
            appended.setdefault(str(op.invoke.value), op.index)
        elif op.f in ("put", "delete", "cas"):
            if op.possible:
                first.setdefault(get_written_value(op), op.index)
            else:
                failed.setdefault(get_written_value(op), op)
    texts = _Texts(first, appended)
    calls: list[Call] = []
    found: dict[str, Anomaly] = {}
    for op in ops:
        what = access(op, guarantee)
        wrong: Anomaly | None = None
        if op.f == "get" and op.type == "ok" and len(op.value or ()) > 1:
            wrong = several_values(op)
        elif op.type == "ok" and what.expects is not ANY and (begun := texts.since(what.expects)) > op.end:
            write = failed.get(what.expects) if begun == NEVER else None
            wrong = impossible_value(op, key, what.expects, write)
        if wrong is not None:
            found.setdefault(wrong.kind, wrong)
            what = replace(what, expects=ANY)
        if what != NO_ACCESS:
            calls.append(Call(op, op.index, op.end, what, reads_only=what.reads_only))
    return Register(key, calls, guarantee.first(key)), list(found.values())


def access(op: Operation, guarantee: RegisterGuarantee) -> Access:
    """Returns what an operation shows about the register, and how it changes the register."""
    if op.type == "fail":
        observes = op.f == "cas" and guarantee.failed_cas == "observes"
        return Access(excludes=op.invoke.value[0]) if observes else NO_ACCESS
    match op.f:
        case "get":
            if op.type != "ok" or (guarantee.nil_reads == "anything" and not op.value):
                return NO_ACCESS
            return Access(expects=next(iter(op.value or ()), None))
        case "cas":
            return Access(*op.invoke.value)
        case "append":
            return Access(appends=str(op.invoke.value or ""))
        case "put" | "delete":
            return Access(writes=get_written_value(op))
        case _:
            return NO_ACCESS


class _Texts:
    """Finds the earliest event at which a register can hold a text. Clients can write this text, or append to a shorter
    one.
    """

    def __init__(self, written: Mapping[Any, int], appended: Mapping[str, int]) -> None:
        """`written` maps each value to the start of its first write. `appended` does the same for appends."""
        self._written = written
        self._appended = appended
        self._lengths = sorted({len(text) for text in appended if text})
        # The first append to an empty register works as if the register held "".
        self._known = {"": min(written.get("", NEVER), written.get(None, NEVER))}

    def since(self, value: Any) -> int:
        """Returns the earliest event at which the register may hold this value, or NEVER if it cannot."""
        if not value or not isinstance(value, str):
            return self._written.get(value, NEVER)
        todo = [value]
        while todo:
            text = todo[-1]
            heads = [text[:-n] for n in self._lengths if text[-n:] in self._appended]
            unknown = [head for head in heads if head not in self._known]
            if unknown:
                todo += unknown
                continue
            since = [max(self._known[head], self._appended[text[len(head) :]]) for head in heads]
            self._known[text] = min([self._written.get(text, NEVER), *since])
            todo.pop()
        return self._known[value]


Recent = tuple[tuple[Any, int], ...]
"""The state of a regular register: all values that a new read may return, each with the start of its write."""


class RegularRegister(Object):
    """A register that guarantees a little less than a linearizable one.

    There must be one order of all writes that explains every read. Each read returns the last write before it, or a write
    that was running at the same time. Unlike with linearizability, the second of two reads may return the older value.
    Quorums with R + W > N guarantee exactly this condition.

    Sources: Lamport, "On interprocess communication", 1986. For several writers, this is the strictest condition of Shao,
    Welch, Pierce and Lee, "Multiwriter consistency conditions for shared memory registers", 2011.
    """

    def __init__(self, register: Register) -> None:
        self._register = register
        self.initial: Recent = ((register.initial, BEGINNING),)
        # Add the start of each call, to distinguish two writes of the same value.
        self.calls = [replace(c, what=(c.what, c.start)) for c in register.calls]

    def step(self, state: Recent, what: tuple[Access, int]) -> Sequence[Recent]:
        access, start = what
        if access.reads_only:
            return (state,) if any(self._register.step(value, access) for value, _ in state) else ()
        last, _ = state[-1]
        return [(*state, (value, start)) for value in self._register.step(last, access)]

    def end_call(self, possible: set[Configuration], call: Call) -> set[Configuration]:
        """Removes all values that are older than the write that has ended, because new reads cannot return them."""

        def newer(state: Recent) -> Recent:
            at = next((i for i, (_, start) in enumerate(state) if start == call.start), 0)
            return state[at:]

        return {(newer(state), done) for state, done in possible}


def operation_text(op: Operation) -> str:
    """Describes an operation as part of a sentence."""
    match op.f:
        case "put" | "append":
            what = f" of {value_text(op.invoke.value)}"
        case "get" | "cas":
            what = f" that {_effect(op)}"
        case _:
            what = ""
    return f"the {op.f}{what} (event {op.index})"


def _effect(op: Operation) -> str:
    """Describes the effect of an operation on the register, or its result."""
    match op.f:
        case "get":
            return f"returned {value_text(next(iter(op.value or ()), None))}"
        case "cas" if op.type == "fail":
            return f"did not find {value_text(op.invoke.value[0])}"
        case "cas":
            did = "replaced {} by {}".format(*map(value_text, op.invoke.value))
        case "append":
            did = f"appended {value_text(op.invoke.value)}"
        case "delete":
            did = "emptied the register"
        case _:
            did = f"wrote {value_text(get_written_value(op))}"
    return f"perhaps {did}" if op.type == "info" else did


def stale_read(register: Register, read: Call, *, regular: bool) -> Anomaly | None:
    """Explains a stale read: the register had certainly changed before the call began.

    Returns None if the call is impossible for another reason. In a `regular` register, only a completed write proves
    that the value had changed. A read proves nothing.
    """
    found, calls = read.what.expects, register.calls
    if found is ANY or any(c.what.appends for c in calls):
        return None
    writes = [c for c in calls if c.what.writes == found and c.start < read.end]
    over = max((c.end for c in writes), default=BEGINNING)
    if len(writes) == 1 and found != register.initial and not regular:
        # The write had certainly taken effect when the first read of its value ended.
        over = min(over, *(c.end for c in calls if c.what.expects == found))
    others = [
        c
        for c in calls
        if over < c.start and c.end < read.start and _get_value_after(c) not in (found, ANY)
        if not (regular and c.what.reads_only)
    ]
    if not others:
        return None
    # If possible, show a write rather than a read.
    other = max(others, key=lambda c: (not c.what.reads_only, c.start))
    op, what = read.op, "no value" if found is None else value_text(found)
    verb = "returned" if op.f == "get" else "found"
    did = "deleted it" if found is None else f"wrote {what} again" if writes else f"wrote {what}"
    is_final = bool(op.invoke.meta.get("final"))
    # If another final read shows the newer value, the write is not lost. Only this node is behind.
    still_there = any(
        c.op.invoke.meta.get("final") and c.what.expects == _get_value_after(other) for c in calls
    )
    # If only a read shows the other value, that read may be the wrong one.
    is_gone = is_final and not (still_there or other.what.reads_only)
    label = LOST_WRITE if is_gone else STALE_READ
    first = "final " if is_final else ""
    message = (
        f"{label}: {first}{op.f} of {register.key} (event {op.index}) {verb} {what}, "
        f"although {operation_text(other.op)} had completed and no later operation {did}"
    )
    held = value_text(other.what.expects if other.what.reads_only else get_written_value(other.op))
    steps: list[Step] = [
        (op, f"{verb} {what}, although the register had already held {held}"),
        (other.op, f"{_effect(other.op)}, and completed before the {op.f} began"),
    ]
    steps += [(c.op, _effect(c.op)) for c in writes[-1:]]
    if any(c.end > other.start for c in writes):  # only the first read shows that this write came earlier
        steps += [(c.op, _effect(c.op)) for c in calls if c.end == over]
    writers = [(c.op, _effect(c.op)) for c in calls if c.what.writes == _get_value_after(other)]
    stale = anomaly(
        STALE_READ.name, register.key, message, steps, context=writers[:1] * other.what.reads_only
    )
    return replace(stale, newer_value="gone" if is_gone else "missed")


def _get_value_after(call: Call) -> Any:
    """Returns the value that the register held after the call."""
    return call.what.expects if call.what.reads_only else call.what.writes


def describe_unordered_calls(
    register: Register, calls: Sequence[Call], impossible: Call, *, regular: bool
) -> Anomaly:
    """Describes calls that have no valid order."""
    last = impossible.op
    others = [c.op for c in reversed(calls) if c.op is not last]
    together = f" together with {len(others)} other operations"
    if len(others) < 2:
        together = "".join(f" together with {operation_text(op)}" for op in others)
    steps: list[Step] = [(last, "no order of the operations explains its result")]
    # The latest operations come first, because a witness may not have room for all.
    steps += [(op, _effect(op)) for op in others]
    # Also show where the values came from.
    writers = {c.what.writes: c.op for c in register.calls if c.start < impossible.end}
    sources = [writers[c.what.expects] for c in reversed(calls) if c.what.expects in writers]
    label = "Not regular" if regular else "Not linearizable"
    message = (
        f"{label}: no order of the operations on {register.key} explains {operation_text(last)}{together}"
    )
    return anomaly("stale-read", register.key, message, steps, context=[(op, _effect(op)) for op in sources])
