"""Translates the events from another tool's file into a history: renames operations, and adds the guarantee to the header."""

from collections.abc import Callable
from typing import Any, cast

import msgspec
from msgspec import UNSET

from sunder.history.errors import DATABASE_CLASSES, HARNESS_CLASSES, ErrorClass
from sunder.history.formats import accounting, initial_values
from sunder.history.formats.data_types import DATA_TYPES, DataType, Operation, data, key_of, plain
from sunder.history.formats.edn import text_of
from sunder.history.formats.events import (
    INT64_MAX,
    Events,
    Format,
    Scalar,
    chronological,
    is_pair,
    scalar,
    scalar_text,
)
from sunder.history.formats.guessing import (
    ASK_FOR_FIELD,
    ask_for_meanings,
    guess,
    is_keyed,
    misfit,
    pairs_everywhere,
)
from sunder.history.formats.keyed_maps import select_value_field, unwrap_keyed_maps
from sunder.history.formats.notations import (
    as_numbers,
    field,
    mark_usual_transactions,
    rename_operations,
    returns_text,
    usual,
)
from sunder.history.formats.several_keys import as_transactions
from sunder.history.formats.unknown_fields import move_keys_to_invocations
from sunder.history.history import History, Malformed
from sunder.history.op import NEMESIS, PROBE, Header, Op

UNJUDGED = DataType("", "", "", {}, key="register")
"""The model of a file whose operations no checker supports."""

REFUSABLE = frozenset({"put", "cas", "enqueue", "acquire", "release", "transfer", "insert", "txn"})
"""Operations that had no effect if their answer is `false`."""

YEAR_NS = 366 * 24 * 3600 * 10**9
"""If the first time of a file is later than this, its times count from 1970."""

UNTIMED = "strong-session-serializable"
"""The strictest isolation level that can be judged without times."""

NIL_UNCLEAR = (
    "a read returned nil although the register had a value; add `--nil-reads empty` if nil means that there is no "
    "value, or `--nil-reads failed` if it means that the read failed"
)


COUNTER_UNCLEAR = (
    "some reads of the counter are wrong, but Maelstrom's counters guarantee only their final reads; add `--model counter` "
    "if every read must be right, or `--model pn-counter` if only the final reads must"
)

SET_UNCLEAR = (
    "no single order of the adds explains all reads, but a replicated set promises none; add `--model set-full` if "
    "there must be one, or `--model g-set` if every element must only arrive in the end"
)

MAPS_UNCLEAR = (
    "the verdict depends on what the maps mean; add `--model register` if a map is the value of one register, or "
    "`--model txn` if each of its keys is a register"
)


class FormatOptions(msgspec.Struct, frozen=True, kw_only=True):
    """How to read a history. Options that the user does not set are guessed from the content."""

    format: str = ""
    model: str = ""
    initial: Any = UNSET
    nil_reads: str = ""
    """What a read of nil from a register means. It replaces the field of the same name in the format."""
    meanings: dict[str, str] = {}
    """Maps names of operations in the file to the names that sunder knows, or to `ignore`."""
    value_field: str = ""
    """The field that has the value, if values are maps with further fields."""
    isolation: str = ""
    """The isolation level that transactions must have, or the consistency level of other objects. By default, this is
    the level that the system guaranteed. If it guaranteed none, this is the strictest level for transactions and registers, and
    `ordered-sequential` for other objects."""


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """A history from another tool, and how it was interpreted."""

    history: History
    format: str
    model: str
    """The name of the data type in DATA_TYPES, or "" if no checker supports the operations."""
    judged_by: tuple[str, ...]
    message: str
    """Tells the user how the file was interpreted, or why no checker can judge it."""
    ambiguity: Ambiguity | None = None
    doubt: str = ""
    """The reason why this interpretation may be wrong, or "". With a reason, a valid verdict becomes unknown."""
    is_guessed: bool = False
    """Whether sunder has guessed the model and the initial values. Anomalies then count only if `doubt_guess` allows it."""
    dropped: frozenset[str] = frozenset()
    """Describes each part of the file's answers that no checker sees."""

    def with_ambiguity(self, ambiguity: Ambiguity) -> Reading:
        """Returns a copy with another ambiguity. The ambiguities that it already has are examined first."""
        if known := self.ambiguity:
            ambiguity = msgspec.structs.replace(known, other=known.other.with_ambiguity(ambiguity))
        return msgspec.structs.replace(self, ambiguity=ambiguity)

    def with_alternative(self, other: Reading, question: str) -> Reading:
        """Returns a copy with a reading that is neither weaker nor stricter. It is examined first."""
        if not other.judged_by:
            return self
        other = other.with_ambiguity(self.ambiguity) if self.ambiguity else other
        return msgspec.structs.replace(self, ambiguity=Ambiguity(other, question, is_weaker=False))


class Ambiguity(msgspec.Struct, frozen=True):
    """A second reading that fits a file. sunder never chooses: if only one of the two is invalid, the verdict is unknown."""

    other: Reading
    question: str
    """The message for this case. It names the option that decides."""
    is_weaker: bool = True
    """Whether `other` allows everything that the first reading allows. Its anomalies then hold in both readings."""


def interpret(events: Events, format: Format, options: FormatOptions) -> Reading:
    """Translates the events of a file.

    The model and the initial values are taken from the events unless `options` has them. Raises Malformed if an event is
    invalid or an option does not fit.
    """
    model, initial = options.model, options.initial
    events = _normalise(events, format, options)
    if not events.timed:
        format = msgspec.structs.replace(format, timed=False)
    several, certain = as_transactions(events) if model in ("", "txn") else (None, False)
    if several and (model or certain):
        events = several
    has_pairs = pairs_everywhere(events)
    name = model or guess(events, has_pairs=has_pairs)
    if name == "counter" and format.final_reads and not model:
        name = "g-counter"
    if name == "set-full" and not model and _is_replicated_set(events, format):
        name = "g-set"
    if name not in DATA_TYPES:
        history = History(_header(format, UNJUDGED, {}), translate(events, UNJUDGED, Answers(), keyed=False))
        what = f"read as {format.called} " + (
            f"of {name}" if name else "without successful client operations"
        )
        return Reading(history=history, format=format.name, model="", judged_by=(), message=what)
    chosen = DATA_TYPES[name]
    _require_operations(events, chosen)
    if model and (what := misfit(events, chosen, has_pairs=has_pairs)):
        raise Malformed(
            f"{chosen.called} returns what clients sent, but this history has {what}; choose another model"
        )
    if model in ("", "bank-overdraft"):
        chosen = _weaken_guess(chosen, events)
    chosen = _with_versions(chosen, events)
    answers = Answers(nil_is_failure=chosen.checker == "counter" and format.nil_reads == "anything")
    ops = translate(events, chosen, answers, keyed=is_keyed(events, chosen, has_pairs=has_pairs))
    strange = next((f"an answer was not judged: {problem}" for problem in answers.odd.values()), "")

    def read_as(data_type: DataType) -> Reading:
        reading = _add_guarantee(data_type, format, ops, initial=initial)
        doubt = answers.misfit or reading.doubt or strange
        is_guessed = not model and initial is UNSET
        return msgspec.structs.replace(
            reading, doubt=doubt, is_guessed=is_guessed, dropped=frozenset(events.dropped)
        )

    found = read_as(chosen)
    if name == "pn-counter" and not model and not any("final" in op.meta for op in ops):
        # In Maelstrom's counters, only the final reads must be right. In all other counters, every read must be right.
        # Maelstrom writes no JSON, so judge every read in a JSON file.
        every = read_as(DATA_TYPES["counter"])
        return every if format.syntax == "json" else every.with_ambiguity(Ambiguity(found, COUNTER_UNCLEAR))
    if name == "set-full" and not model and "add" in events.f:
        unordered = chosen.with_parameters(consistency="eventual")
        return found.with_ambiguity(Ambiguity(read_as(unordered), SET_UNCLEAR))
    if name == "register" and several:
        other = interpret(several, format, FormatOptions(model="txn", initial=initial))
        if not doubt_guess(other):
            found = msgspec.structs.replace(found, is_guessed=False)
        return found.with_ambiguity(Ambiguity(other, MAPS_UNCLEAR, is_weaker=False))
    return found


def _is_replicated_set(events: Events, format: Format) -> bool:
    """Whether a set is one of Maelstrom's, whose nodes each see the adds in their own order."""
    has_final_reads = format.final_reads or any(more.get("final") for more in events.more.values())
    names = events.list_names()
    return "broadcast" in names or (has_final_reads and names <= {"add", "read"})


def _normalise(events: Events, format: Format, options: FormatOptions) -> Events:
    """Returns the events in the usual order and notation. Adds what is lost to `events.dropped`."""
    if format.syntax is not None:
        events = chronological(events)
    move_keys_to_invocations(events)
    if options.meanings:
        events = rename_operations(events, options.meanings)
    mark_usual_transactions(events)
    accounting.note_parts(events)
    if options.value_field:
        select_value_field(events, options.value_field)
    if options.model != "txn" and (not options.model or DATA_TYPES[options.model].operations):
        unwrap_keyed_maps(events)
    return _in_range(usual(events))


def doubt_guess(reading: Reading) -> str:
    """Says why a guessed reading cannot accuse the database, and which options decide. Returns "" if it can."""
    checker = DATA_TYPES[reading.model].checker
    if checker not in ("linearizability", "transactions", "set_full", "queue"):
        return ""
    guarantee: Any = reading.history.header.guarantees[checker]
    initial = None if guarantee is True else guarantee.get("initial")
    unmatched = accounting.find_unmatched_reads(reading.history.events, initial)
    return unmatched and (
        f"{unmatched}, so sunder may have misread the file; {ASK_FOR_FIELD}, "
        f"or `--model {reading.model}` if reads must return exactly what clients wrote"
    )


def _require_operations(events: Events, chosen: DataType) -> None:
    """Raises Malformed if the events have operations that the data type lacks."""
    names = events.list_names()
    if chosen.operations and not names <= chosen.operations.keys():
        row = next(row for row in events.clients if events.f[row] not in chosen.operations)
        raise Malformed(
            f"line {events.line(row)}: {chosen.called} has no operation :{events.f[row]}, only {', '.join(chosen.operations)}; "
            f"choose another model for these operations, or {ask_for_meanings(names, chosen)}"
        )


def _with_versions(chosen: DataType, events: Events) -> DataType:
    """Returns a model that also judges the versions in the answers. Adds the versions that it cannot judge to `events.dropped`."""
    names = {name for more in events.more.values() for name in more.get("versions", ())}
    # A delete may reset the version of its key.
    if names and chosen.checker == "linearizability" and chosen.operations and "delete" not in events.f:
        judged = min(names, key=lambda name: (not name.lower().endswith("version"), name))
        names.remove(judged)
        for more in events.more.values():
            if judged in more.get("versions", ()):
                more["version"] = more["versions"][judged]
        # A revision may count the writes to all keys, so a read may return a revision that no write of its key has.
        chosen = chosen.with_parameters(versions="exact" if judged.lower().endswith("version") else "rising")
    events.dropped.update(map(field, names))
    return chosen


def _weaken_guess(chosen: DataType, events: Events) -> DataType:
    """Weakens the guarantee of a guessed model, because the operations do not show what the database guarantees.

    Counters become `eventual`, because many counters guarantee no order of their reads. A bank without transfers becomes
    `eventual` too, because the transfers may be missing from the history.
    """
    lacks_transfers = chosen.checker == "bank" and "transfer" not in events.list_names()
    if (chosen.checker == "counter" or lacks_transfers) and "consistency" in chosen.parameters:
        return chosen.with_parameters(consistency="eventual")
    return chosen


def _add_guarantee(chosen: DataType, format: Format, ops: list[Op], *, initial: Any) -> Reading:
    """Chooses the guarantee to judge, and returns a history with this guarantee in its header."""
    if chosen.name == "kv" and format.nil_reads == "unclear":
        # In a key-value store, a read of nil means that the key is missing.
        format = msgspec.structs.replace(format, nil_reads="nothing")

    if format.nil_reads == "unclear" and chosen.checker == "linearizability" and chosen.operations:

        def read_with_nil_as(nil_reads: str) -> Reading:
            clear = msgspec.structs.replace(format, nil_reads=nil_reads)
            return _add_guarantee(chosen, clear, ops, initial=initial)

        if not any(map(_reads_nil, ops)):
            return read_with_nil_as("anything")
        return read_with_nil_as("nothing").with_ambiguity(
            Ambiguity(read_with_nil_as("anything"), NIL_UNCLEAR)
        )

    def read_with_initial(initial: Any, doubt: str = "") -> Reading:
        parameters, tail = _choose_parameters(chosen, format, ops, initial)
        asked, keys = {op.f for op in ops}, len({op.key for op in ops} - {None})
        watched = "watch" in asked and bool(asked & {"put", "cas"})
        unjudged = "watch" in asked and not watched
        # Watches also test the writes, so the history need not contain reads.
        header = _header(format, chosen, {**parameters, "unread": "valid"} if watched else parameters)
        if watched:
            header.guarantees["watch"] = True
        return Reading(
            history=History(header, ops),
            format=format.name,
            model=chosen.name,
            judged_by=tuple(header.guarantees),
            message=f"read as {format.called} of {chosen.called}{f' of {keys} keys' if keys > 1 else ''}{tail}",
            doubt=doubt or ("no client wrote, so the watches were not judged" if unjudged else ""),
        )

    registers = chosen.checker == "linearizability" and chosen.operations
    one = chosen.operations["write"].argument if registers else scalar
    if isinstance(initial, dict):
        initial = {str(key_of(key)): one(value) for key, value in cast("dict[Any, Any]", initial).items()}
    elif chosen.checker == "queue" and (initial is None or isinstance(initial, list)):
        initial = [scalar(value) for value in cast("list[Any]", initial or [])]
    elif initial is not UNSET:
        initial = one(initial)
    if chosen.name == "txn" and initial is UNSET:
        return read_with_initial(initial, doubt=initial_values.doubt_first_reads(ops))
    if chosen.checker == "queue" and initial is UNSET and (old := initial_values.old_messages(ops)):
        question = (
            f"no client sent {scalar_text(old[0])}, so it may have been in the queue before the test; "
            "add --initial nil if the queue was empty, or name its messages, such as --initial '[8 9]'"
        )
        return read_with_initial(UNSET).with_ambiguity(Ambiguity(read_with_initial(old), question))
    if not (registers or chosen.checker == "counter") or initial is not UNSET or format.initial is not UNSET:
        return read_with_initial(initial)
    if registers:
        found = initial_values.find_in_registers(ops, _empty(ops))
    else:
        found = initial_values.find_in_counters(ops, final=chosen.parameters.get("reads") == "final")
    reading = read_with_initial(found.shown, found.doubt)
    if found.possible is UNSET:
        return reading
    # A counter's other value makes some reads right and others wrong. A register's only explains more reads.
    return reading.with_ambiguity(
        Ambiguity(read_with_initial(found.possible), found.question, bool(registers))
    )


def _in_range(events: Events) -> Events:
    """Turns process numbers of more than 64 bits into text, and makes times relative to the start of the run.

    Raises Malformed if a time does not fit into 64 bits.
    """
    if large := {p for p in set(events.process) if isinstance(p, int) and not -INT64_MAX <= p <= INT64_MAX}:
        events.process = [str(p) if p in large else p for p in events.process]
    if events.time and not -INT64_MAX <= min(events.time) <= max(events.time) <= INT64_MAX:
        row = next(row for row, time in enumerate(events.time) if not -INT64_MAX <= time <= INT64_MAX)
        raise Malformed(f"line {events.line(row)}: the time does not fit into 64 bits; use an intact copy")
    if events.time and (start := events.time[0]) > YEAR_NS:
        events.time = [time - start for time in events.time]
    return events


def _header(format: Format, model: DataType, guarantee: dict[str, Any]) -> Header:
    guarantees = {model.checker: guarantee or True} if model.checker else {}
    return Header(
        name=format.name, world="foreign", system=format.name, workload=model.name, guarantees=guarantees
    )


def _operations(events: Events, model: DataType, *, keyed: bool) -> dict[str, Operation]:
    """Returns the operations of a model.

    If a `dequeue` returns a list, this usually means several messages. But if a client sent the same list to the queue,
    the list is a single message.
    """
    if not model.operations:
        convert = data if model.checker else plain
        return {f: Operation(f, convert, convert) for f in set(events.f)}
    messages = events.list_values("invoke", {"enqueue"}) if model.checker == "queue" else ()
    sent = {scalar(value[1] if keyed else value) for value in messages if isinstance(value, list)}
    if not sent:
        return model.operations
    several = model.operations["drain"].result
    assert several is not None

    def convert_received(value: Any) -> Any:
        return one if (one := scalar(value)) in sent else several(value)

    return {**model.operations, "dequeue": Operation("dequeue", result=convert_received)}


def _accepting_text(
    events: Events, model: DataType, operations: dict[str, Operation]
) -> dict[str, Operation]:
    """Returns operations that convert text to numbers, if clients sent numbers but got text, as from Redis."""
    if not model.operations or model.checker in ("lock", "unique_ids") or not returns_text(events):
        return operations

    def accepting(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return lambda value: convert(as_numbers(value))

    return {
        f: msgspec.structs.replace(each, result=each.result and accepting(each.result))
        for f, each in operations.items()
    }


class Answers:
    """Converts the answers of a database, and remembers which ones do not fit the model.

    If a database gives a single strange answer, such as NaN for the value of a counter, this operation counts as unanswered.
    """

    def __init__(self, *, nil_is_failure: bool = False) -> None:
        self._nil_is_failure = nil_is_failure
        self.odd: dict[str, str] = {}
        """Maps each operation to its first strange answer."""
        self.misfit = ""
        """Describes the first answer that does not fit its request."""
        self._fitting: set[str] = set()

    def take(self, convert: Callable[[Any], Any], events: Events, row: int, value: Any) -> tuple[str, Any]:
        """Returns the type of the completion, and the result."""
        f = events.f[row]
        if value is None and self._nil_is_failure:
            return "info", None
        try:
            result = convert(value)
        except Malformed as problem:
            if f not in self.odd:  # finding a line takes long
                self.odd[f] = f"line {events.line(row)}: {problem}"
            return "info", None
        self._fitting.add(f)
        return "ok", result

    def account(self, events: Events, row: int, asked: Op, done: Op) -> Op:
        """Notes what a successful answer has beyond or against its request. Returns the completion for the history."""
        misfit = accounting.compare_steps(asked.value, done.value) if done.f == "txn" else ""
        more = events.more.get(row, {})
        if not (more or misfit):
            return done
        misfit = more.get("misfit", misfit)
        if more.get("parts") == [(None, "true")] and done.f in REFUSABLE:
            del more["parts"]  # the type of the completion says the same
        if not misfit:
            events.dropped.update(accounting.list_unjudged(events.f[row], more, asked, done))
            return done
        if not self.misfit:  # finding a line takes long
            self.misfit = f"the answer in line {events.line(row)} does not fit its request: {misfit}"
            events.dropped.add(self.misfit)
        # A write that the answer does not confirm may have happened.
        is_confirmed = done.f == "txn" and all(step[0] == "r" or step in done.value for step in asked.value)
        return done if is_confirmed else msgspec.structs.replace(done, type="info", value=None)

    def check(self) -> None:
        """Raises Malformed if an operation, such as `read`, got only answers that do not fit the model."""
        for f, problem in self.odd.items():
            if f not in self._fitting:
                raise Malformed(f"{problem}; use an intact copy or another model")


def translate(events: Events, model: DataType, answers: Answers, *, keyed: bool) -> list[Op]:
    """Translates events into sunder's operations. If `keyed`, the values in the file have the form `[key value]`.

    Raises Malformed if a completion has no invocation, or if a value does not fit the model.
    """
    operations = _accepting_text(events, model, _operations(events, model, keyed=keyed))
    open_of, ops = dict[int | str, int](), list[Op]()

    def build_invocation(row: int, process: int | str, value: Any) -> Op:
        operation, key, more = operations[events.f[row]], model.key, events.more.get(row, {})
        if "key" in more:
            key = key_of(more["key"])
        elif operation.f == "watch":
            key = None  # all keys, or those with a prefix
        if keyed:
            key, value = key_of(value[0]), value[1]
        return _build_op(events, row, process, "invoke", operation.f, key, operation.argument(value))

    def build_completion(row: int, at: int, kind: Any, value: Any) -> Op:
        asked, result, more = ops[at], None, events.more.get(row, {})
        convert = operations[events.f[row]].result
        if kind == "ok" and asked.value is None and value is not None and asked.f in ("put", "add"):
            # Some tools record the argument only in the completion.
            asked = ops[at] = build_invocation(at, asked.process, value)
            more.pop("parts", None)
        elif kind == "ok" and asked.f in REFUSABLE and model.operations and _refuses(value, keyed):
            kind = "ok" if _refuses(events.value[at], keyed) else "fail"  # clients may also write `false`
        # Only a read must name its key. A write may answer with its value and its version.
        if kind == "ok" and keyed and is_pair(value) and convert is not None:
            _check_key(value[0], asked)
            value = value[1]
        if kind == "ok" and convert is not None:
            # For Jepsen's `set`, nil means "no result". For `set-full`, nil means an empty set.
            nothing = value is None and model.name == "set"
            kind, result = ("info", None) if nothing else answers.take(convert, events, row, value)
        if "key" in more and "key" in events.more.get(at, {}):
            _check_key(more["key"], asked)
        done = _build_op(events, row, asked.process, kind, asked.f, asked.key, result)
        return answers.account(events, row, asked, done) if model.operations and kind == "ok" else done

    for row, process in enumerate(events.process):
        if process == PROBE:
            process = f"client {PROBE}"  # noqa: PLW2901  here this name is reserved
        kind, f, value, at = events.type[row], events.f[row], events.value[row], open_of.get(process)
        try:
            if process == NEMESIS or (kind == "info" and at is None):
                ops.append(Op(process, "info", f, value=plain(value), time=events.time[row], index=row))
            elif kind == "invoke":
                if at is not None:
                    raise Malformed(
                        f"process {process} invokes :{f} while its :{events.f[at]} (line {events.line(at)}) is still running"
                    )
                open_of[process] = row
                ops.append(build_invocation(row, process, value))
            elif at is None:
                raise Malformed(f"process {process} completes :{f}, which it has not invoked")
            elif events.f[at] != f:
                raise Malformed(
                    f"process {process} completes :{f}, but it invoked :{events.f[at]} (line {events.line(at)})"
                )
            else:
                del open_of[process]
                ops.append(build_completion(row, at, kind, value))
        except Malformed as problem:
            raise Malformed(f"line {events.line(row)}: {problem}; use an intact copy") from None
    answers.check()
    return ops


def _refuses(value: Any, keyed: bool) -> bool:
    return (value[1] if keyed and is_pair(value) else value) is False


def _check_key(key: Any, asked: Op) -> None:
    if key_of(key) != asked.key:
        raise Malformed(
            f"process {asked.process} asked for key {asked.key} but got an answer for key {key_of(key)}"
        )


def _build_op(events: Events, row: int, process: int | str, kind: Any, f: str, key: Any, value: Any) -> Op:
    """Returns the event in this row with these fields, and with its error, node, flags and time."""
    if (more := events.more.get(row)) is None:
        return Op(process, kind, f, key, value, None, None, {}, events.time[row], row)
    error, node = more.get("error"), more.get("node")
    said = None if error is None else error if isinstance(error, str) else text_of(error)
    where = None if node is None else str(node)
    meta = {name: more[name] for name in more if name in ("version", "transaction", "batch")}
    for flag in ("final", "rebalanced"):
        if more.get(flag):
            meta[flag] = True
    error_class = None if kind == "invoke" else _read_class(more)
    return Op(process, kind, f, key, value, said, where, meta, events.time[row], row, error_class)


def _read_class(more: dict[str, Any]) -> ErrorClass | None:
    """Returns the class of an error that `sunder export` has written. Another tool may mean something else by this field."""
    if "error_class" not in more:
        return None
    return next((each for each in (*DATABASE_CLASSES, *HARNESS_CLASSES) if each == more["error_class"]), None)


def _choose_parameters(
    model: DataType, format: Format, ops: list[Op], initial: Any
) -> tuple[dict[str, Any], str]:
    """Returns the guarantee to judge, and its description for the user."""
    if model.checker == "linearizability" and model.operations:
        return _register_parameters(model, format, ops, initial)
    if model.checker == "transactions":
        return _transaction_parameters(format, ops, initial)
    if model.checker == "set_full" and initial is not UNSET:
        if initial is not None:
            raise Malformed(
                "--initial cannot name the elements of sets; add them to the history, and use --initial nil"
            )
        return {**model.parameters, "preloaded": False}, ", initially empty"
    if model.checker == "counter":
        initial = 0 if initial is UNSET else initial
        values = cast("dict[str, Any]", initial).values() if isinstance(initial, dict) else [initial]
        if any(type(value) is not int for value in values):
            raise Malformed(f"{model.called} begins with a whole number; correct --initial")
        return {**model.parameters, "initial": initial}, f", {_initially(initial)}"
    if model.checker == "queue" and isinstance(initial, list):
        number = len(cast("list[Any]", initial))
        tail = f", with {number or 'no'} earlier message{'s' if number != 1 else ''}"
        return {**model.parameters, "initial": initial}, tail
    if initial is not UNSET:
        raise Malformed(f"{model.called} has no initial value; remove --initial")
    return model.parameters, ""


def _transaction_parameters(format: Format, ops: list[Op], initial: Any) -> tuple[dict[str, Any], str]:
    parameters: dict[str, Any] = {} if format.timed else {"level": UNTIMED, "timed": False}
    lists = {f for op in ops if op.f == "txn" for f, _, _ in op.value or ()} == {"r", "append"}
    reads = [
        step[2] for op in ops if op.type == "ok" and op.f == "txn" for step in op.value if step[0] == "r"
    ]
    if lists and (text := next((value for value in reads if isinstance(value, str)), None)):
        raise Malformed(f"a read of a list must return its elements, such as [5 6], not {text}")
    if initial is not UNSET:
        if lists and initial is not None:
            raise Malformed(
                "--initial cannot name the elements of lists; add them to the history as appends, and use --initial nil"
            )
        return {**parameters, "initial": initial}, f", {_initially(initial)}"
    # In Jepsen's formats, either all registers begin empty, or none does. So if no read returned nil, registers may
    # have had values before the test. But in the formats of `sessions.py`, all registers begin with 0, and reads of 0
    # have become reads of nil.
    if (format.timed or format.syntax is not None) and all(value is not None for value in reads):
        parameters["preloaded"] = True
    return parameters, ""


def _register_parameters(
    model: DataType, format: Format, ops: list[Op], initial: Any
) -> tuple[dict[str, Any], str]:
    if initial is not UNSET:
        first: Scalar = initial
    elif format.initial is not UNSET:
        first = format.initial
    else:
        first = _empty(ops)
    parameters: dict[str, Any] = {**model.parameters, "initial": first}
    remarks = [_initially(first)]
    if format.nil_reads == "anything":
        parameters["nil_reads"] = format.nil_reads
        if any(map(_reads_nil, ops)):
            remarks.append("reads of nil are ignored")
    if format.failed_cas == "observes":
        parameters["failed_cas"] = format.failed_cas
        if any(op.type == "fail" and op.f == "cas" for op in ops):
            remarks.append("a failed cas proves that the register held a different value")
    return parameters, f", {'; '.join(remarks)}"


def _reads_nil(op: Op) -> bool:
    return op.type == "ok" and op.f == "get" and not op.value


def _initially(first: Any) -> str:
    return "each with its own initial value" if isinstance(first, dict) else f"initially {scalar_text(first)}"


def _empty(ops: list[Op]) -> Scalar:
    """Guesses whether registers held nothing (None) or an empty string before the first write. `initial_values.py`
    finds other values.

    If a client read nil, returns None. Otherwise, if clients append, returns "". Otherwise, returns "" only if a client
    read an empty string, and if no delete or cas shows that keys can be missing.
    """
    if any(map(_reads_nil, ops)):
        return None
    if any(op.f == "append" for op in ops):
        return ""
    if any(op.f == "delete" or (op.f == "cas" and None in (op.value or ())) for op in ops):
        return None
    shown = (op.value[0] for op in ops if op.f == "get" and op.type == "ok")
    return next((value for value in shown if value in ("", scalar(""))), None)
