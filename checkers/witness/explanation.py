"""Describes the witness of an anomaly in words: the few operations that prove it, and what each of them shows."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, cast

from sunder.checkers.transactions import transaction
from sunder.checkers.verdict import Anomaly, ids, readable, value_text
from sunder.checkers.witness.subhistory import Source
from sunder.history import plural
from sunder.history.errors import UNANSWERED
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import HOLD, NEMESIS, PROBE
from sunder.timeline.observations import find_primaries
from sunder.timeline.operations import get_written_value

OTHERS_SHOWN_MAX = 3
"""The maximum number of unrelated ids to list. If there are more, the text only says how many."""

ERROR_MAX = 120

NO_ANSWER = "no answer"

EDGE_MEANING = {
    "superseded": "the later write replaced the earlier one, directly or through other writes",
    "read-from": "the read returned the value of the write",
    "observed": "the node held the value of the write",
    "missed": "the read began after the write had finished, but does not show its value",
    "session": "the same client did both, in this order",
    "real-time": "one operation had finished before the other began",
    "ww": "the second transaction wrote after the first one",
    "wr": "the second transaction read what the first one wrote",
    "rw": "the first transaction did not see what the second one wrote",
}
"""Explains each relation between two operations, most informative first."""

FormatIds = Callable[[Any, Iterable[Any]], str]
"""A function that turns some ids of a key into text."""


UNEXPECTED = (AttributeError, IndexError, KeyError, TypeError, ValueError)
"""The exceptions to expect if a history contains values of unexpected types. This can happen, because any tool may have
written the history."""


def _request_text(op: Operation, format_ids: FormatIds) -> str:
    value, meta = op.invoke.value, op.invoke.meta
    first = "final " if meta.get("final") else ""
    seen = f" after reading {format_ids(op.key, meta['context'])}" if meta.get("context") else ""
    key = "" if op.key is None else f" {op.key}"
    of, to = (f" of{key}", f" to{key}") if key else ("", "")
    match op.f:
        case "txn":
            return str(transaction.read_transaction(op))
        case "put" | "add":
            return f"{op.f} {value}{to}{seen}"
        case "delete":
            return f"delete{key}{seen}"
        case "get" | "read":
            return f"{first}{op.f}{of}{'' if value is None else f' with {_plain(value)}'}"
        case "watch":
            keys = key or f" all keys that begin with {op.invoke.meta.get('prefix')!r}"
            start = (
                "from now" if value is None else f"after position {value}" if value else "from the beginning"
            )
            return f"{first}watch{keys} {start}"
        case "remove":
            return f"remove {value} from{key}"
        case "cas":
            return f"cas{key} from {value[0]} to {value[1]}"
        case "replica" | "hints" | "exchanged":
            about = {"replica": "data", "hints": "hints", "exchanged": "keys sent by anti-entropy"}
            return f"{about[op.f]} on {op.node}{_stage(op)}"
        case _ if op.process == NEMESIS and isinstance(value, dict) and "nodes" in value:
            return " ".join((op.f, *cast("list[str]", value["nodes"])))
        case _:
            plain = "" if value is None or isinstance(value, dict) else f" {value}"
            if _is_flat(value) and op.process not in (NEMESIS, PROBE):
                plain = f" ({_plain(value)})"
            return f"{first}{op.f}{key}{plain}{_stage(op)}"


def _is_flat(value: Any) -> bool:
    """Whether a value is a mapping of simple arguments. A nested one is too long for one line of a witness."""
    arguments = cast("dict[Any, Any]", value).values() if isinstance(value, dict) else ()
    return bool(arguments) and not any(isinstance(each, dict | list) for each in arguments)


def describe_options(meta: Mapping[str, Any], quorums: Mapping[str, Any] = {}) -> str:
    """Names the options of a request that affect its result. `quorums` has the defaults for those that it does not set.

    >>> describe_options({"w": 3, "ttl_seconds": 2, "id": 7}, {"w": 2, "pw": 0}), describe_options({})
    (' (W=3, TTL 2 s)', '')
    """
    asked = {name: meta.get(name, quorums.get(name)) for name in ("r", "pr", "w", "pw")}
    parts = [f"{name.upper()}={value_text(number)}" for name, number in asked.items() if number]
    if ttl_seconds := meta.get("ttl_seconds"):
        parts.append(f"TTL {value_text(ttl_seconds)} s")
    if isinstance(hold_ns := meta.get(HOLD), int) and 0 < hold_ns < NEVER:
        parts.append(f"held for {hold_ns / 1e6:,.6g} ms")
    return f" ({', '.join(parts)})" if parts else ""


def _stage(op: Operation) -> str:
    stages = {"quiet": " after recovery", "read": " after the final reads", "rest": " after recovery"}
    return stages.get(op.invoke.meta.get("stage", ""), "")


def result_text(op: Operation, key: Any, format_ids: FormatIds) -> str:
    """Describes the result of an operation in words. For an observation of a node, describes only the content of `key`."""
    try:
        return _result_text(op, key, format_ids)
    except UNEXPECTED:
        return op.type


def _result_text(op: Operation, key: Any, format_ids: FormatIds) -> str:  # noqa: PLR0912  one case for each operation
    done = op.complete
    if op.f == "txn":
        return {"ok": "committed", "fail": "aborted"}.get(op.type, f"{NO_ANSWER}, may have committed")
    if op.type == "fail":
        return "failed, without effect" if op.f in ("put", "delete", "add", "remove", "cas") else "failed"
    if done is None or op.type == "info":
        return f"{NO_ANSWER}, may have taken effect"
    answer: Any = done.value
    match op.f:
        case "read" if isinstance(answer, int):  # the value of a counter
            return str(answer)
        case "get" | "read":
            return format_ids(op.key, answer or ())
        case "put" | "delete" if "returned" in done.meta:
            returned = done.meta["returned"]
            if returned == ([op.invoke.value] if op.f == "put" else []):
                return "ok"
            return f"ok, key now holds {format_ids(op.key, returned)}{' as siblings' if len(returned) > 1 else ''}"
        case "replica" | "stored":
            tombstone = " and a tombstone" if key in (op.meta.get("deleted") or ()) else ""
            return f"{key}: {format_ids(key, answer.get(key) or ())}{tombstone}"
        case "hints" if key is None:
            waiting = Counter(str(target) for target, _, _ in answer)
            return ", ".join(f"{n} for {target}" for target, n in sorted(waiting.items())) or "none"
        case "hints":
            mine = [f"{format_ids(k, held)} in {k} for {target}" for target, k, held in answer if k == key]
            return "; ".join(mine) or f"none for key {key}"
        case "remove" if "observed" in op.meta:
            return "ok, item was there" if op.meta["observed"] else "ok, item was not there"
        case "logs":
            count = sum(len(matches) for matches in answer.values())
            return (
                f"{plural.count(count, 'suspicious line')} in the logs of {plural.count(len(answer), 'node')}"
            )
        case "silence" if op.process == PROBE:
            return f"{answer['node']} did not answer for {answer['seconds']:g} s ({answer['error']})"
        case "processes":
            return "exits and restarts"
        case "digest":
            return "a hash of each token range"
        case "exchanged":
            return f"{answer}"
        case "agreement":
            return f"{answer['differing']} of {plural.count(answer['keys'], 'key differs', 'keys differ')}"
        case "convergence" if answer.get("is_quiet") is False:
            return f"{answer['lower_ns'] / 1e9:.1f} s after the heal, {answer['what']}"
        case "convergence":
            return f"the replicas differed for {answer['lower_ns'] / 1e9:.1f} s after round {answer['round']}"
        case "member-digest" | "repeated-work":
            return ", ".join(f"{name} {value}" for name, value in answer.items()) or "no digest"
        case "invariant":
            return "; ".join(f"{node}: {held}" for node, held in answer["stored"].items()) or answer["why"]
        case "dequeue" | "drain" | "generate" | "poll" | "balances" | "answer":
            return _plain(answer)
        case "watch":
            changes = ids(f"{change[2]} at {change[0]}" for change in answer) if answer else "no changes"
            limits = {"compacted": op.meta.get("compacted"), "complete": op.meta.get("until")}
            return "; ".join([changes, *(f"{what} up to {at}" for what, at in limits.items() if at)])
        case "put" | "cas" | "delete" if done.meta.get("revision") is not None:
            return f"ok, at position {done.meta['revision']}"
        case "acquire" | "send" if answer is not None:
            return f"{'token' if op.f == 'acquire' else 'offset'} {answer}"
        case _ if op.process not in (NEMESIS, PROBE) and answer not in (None, op.invoke.value):
            return _plain(answer)
        case _:
            return "ok"


def _plain(answer: Any) -> str:
    if isinstance(answer, dict):
        return ", ".join(f"{name}: {value}" for name, value in cast("dict[Any, Any]", answer).items())
    return ids(cast("list[Any]", answer)) if isinstance(answer, list) else value_text(answer)


def client_name(op: Operation) -> str:
    """Names the client that executed the operation, and the node that it used.

    >>> from sunder.history.text import parse
    >>> [client_name(op) for op in parse("0 invoke get key=x node=n1\\nreader invoke get key=x").operations]
    ['client 0 via n1', 'reader']
    """
    if op.process == PROBE:
        return f"probe of {op.node}" if op.node else "probe"
    name = f"client {op.process}" if isinstance(op.process, int) else str(op.process)
    node = op.node or (op.complete and op.complete.node)
    return f"{name} via {node}" if node and op.process != NEMESIS else name


def _shared_keys(operations: Iterable[Operation]) -> set[Any]:
    """Returns the keys that several of these transactions use."""
    transactions = [transaction.read_transaction(op) for op in operations if op.f == transaction.F]
    uses = Counter(key for each in transactions for key in {step.key for step in each.steps})
    return {key for key, count in uses.items() if count > 1}


def index_writes(operations: Iterable[Operation]) -> dict[Any, dict[Any, list[Operation]]]:
    """Returns the writes among these operations, by key and value."""
    writes: dict[Any, dict[Any, list[Operation]]] = {}
    for op in operations:
        if (value := get_written_value(op)) is not None and isinstance(value, Hashable):
            writes.setdefault(op.key, {}).setdefault(value, []).append(op)
    return writes


def select_shown(anomaly: Anomaly, witness: Iterable[Operation]) -> list[Operation]:
    """Leaves out the faults that are only context, and not part of the proof.

    They help shrinking, but would look like causes.
    """
    return [op for op in witness if op.process != NEMESIS or op.index not in anomaly.context]


class WitnessText:
    """Describes the operations of one witness. Ids that these operations wrote are always named. Other ids are named
    only if there are few."""

    def __init__(self, history: History, anomaly: Anomaly, source: Source | None = None) -> None:
        self.anomaly = anomaly
        self.operations = select_shown(anomaly, history.at(anomaly.witness))
        self._source = source or Source(history)
        # If the witness adds, removes or reads elements, its values are elements of a set or cart, not ids of puts.
        self._composite = any(op.f in ("add", "remove", "read") for op in self.operations)
        self._shared = _shared_keys(self.operations)
        self._quorums: dict[str, int] = next(
            (probe.value for probe in history.select_observations("quorums")), dict[str, int]()
        )
        primaries = find_primaries(history).get(anomaly.key) if isinstance(anomaly.key, str) else None
        self.primaries = (
            f"primary replicas of {anomaly.key} at the end: {', '.join(primaries)}" if primaries else ""
        )
        """Names the primary replicas of the anomaly's key. Empty if they are unknown."""
        self._mine = index_writes(self.operations)

    def ids(self, key: Any, values: Iterable[Any]) -> str:
        """Lists the ids that matter for the witness, and says how many other ids there are."""
        values = list(values)
        try:
            return self._name_values(key, values)
        except UNEXPECTED:
            return ids(values)

    def _name_values(self, key: Any, values: list[Any]) -> str:
        mine = self._mine.get(key, {})
        named: list[str] = []
        others: list[str] = []
        for v in values:
            if not isinstance(v, Hashable) or v in mine:
                named.append(value_text(v))
                continue
            below = self._source.key(key).first(v, mine) if mine and not self._composite else []
            if below:
                named.append(f"{v} (which replaced {ids(below)})")
            else:
                others.append(value_text(v))
        if len(others) <= OTHERS_SHOWN_MAX:
            return ", ".join(named + others) or "nothing"
        return ", ".join(named) + f" and {len(others)} others" if named else f"{len(others)} other values"

    def describe(self, op: Operation) -> str:
        return f"{self.request(op)} -> {self.result(op)}"

    def request(self, op: Operation) -> str:
        try:
            if op.f == transaction.F and self._shared:
                return transaction.read_transaction(op).about(self._shared) + self._options(op)
            return _request_text(op, self.ids) + self._options(op)
        except UNEXPECTED:
            return op.f

    def _options(self, op: Operation) -> str:
        """For the built-in store, also says how many replicas a request waited for."""
        if self._quorums and op.f == "get" and op.invoke.meta.get("final"):
            return " (from all primary replicas)"
        names = {"get": ("r", "pr"), "put": ("w", "pw"), "delete": ("w", "pw")}.get(op.f, ())
        held = {HOLD: op.meta[HOLD]} if HOLD in op.meta else {}  # for a lock, the hold time is in the answer
        return describe_options(op.invoke.meta | held, {name: self._quorums.get(name) for name in names})

    def result(self, op: Operation) -> str:
        if self.anomaly.table and op.type == "ok":
            return "answered"  # the table has the answers
        if op.type == "ok" or not op.error or op.process in (NEMESIS, PROBE):
            return result_text(op, self.anomaly.key, self.ids)
        error = readable(" ".join(op.error.split()))
        error = error if len(error) <= ERROR_MAX else f"{error[: ERROR_MAX - 1]}…"
        outcome = result_text(op, self.anomaly.key, self.ids)
        return f"{outcome if op.error_class in UNANSWERED else outcome.replace(NO_ANSWER, 'error')} ({error})"

    def why(self, op: Operation) -> str:
        """Returns the role of the operation in the witness."""
        at = self.anomaly.witness.index(op.index)
        why = self.anomaly.why[at] if at < len(self.anomaly.why) else ""
        return f"{why} (not part of the proof)" if op.index in self.anomaly.context else why


def _table_lines(table: Sequence[Sequence[str]]) -> list[str]:
    """Writes each call with its answer below it, because answers are too long for columns."""
    lines: list[str] = []
    for part, call, answer, other in table[1:]:
        lines += [f"{part:<8} {call} -> {answer}"]
        if other != "the same":
            lines.append(f"{'':10} {table[0][-1]}: {other}")
    return lines


def witness_lines(anomaly: Anomaly, history: History, *, proof: bool = True) -> list[str]:
    """Returns the witness as lines for a terminal.

    With `proof`, the lines also say how the operations are related.
    """
    if anomaly.table:
        return _table_lines(anomaly.table)
    text = WitnessText(history, anomaly)
    rows = [
        (f"{op.index:>6}", f"{op.invoke.time / 1e9:.3f} s", client_name(op), text.describe(op))
        for op in text.operations
    ]
    widths = [max((len(row[i]) for row in rows), default=0) for i in range(3)]
    lines: list[str] = []
    for op, (index, time, by, what) in zip(text.operations, rows, strict=True):
        lines.append(f"{index}  {time:>{widths[1]}}  {by:<{widths[2]}}  {what}".rstrip())
        lines += [f"{'':10}{text.why(op)}"] if text.why(op) else []
    lines += [f"{'':10}| {line}".rstrip() for line in anomaly.trace]
    lines += filter(None, [text.primaries])
    if not proof:
        return lines
    arrows = [f"{e.source:>6} -{e.name}-> {e.destination}" for e in anomaly.edges]
    wide = max((len(arrow) for arrow in arrows), default=0)
    # Explain each kind of relation only once, where it first occurs.
    first = {e.name: i for i, e in reversed(list(enumerate(anomaly.edges)))}
    lines += [
        f"{arrow:<{wide}}  {EDGE_MEANING.get(e.name, '')}".rstrip() if first[e.name] == i else arrow
        for i, (arrow, e) in enumerate(zip(arrows, anomaly.edges, strict=True))
    ]
    return lines + ([f"not proven minimal: {anomaly.unproven}"] if anomaly.unproven else [])
