"""Accounts for every operation that did not succeed: it is judged, or explained by a fault, or open.

An error counts by its class (history/errors.py). A failed read shows nothing, so it can hide any wrong answer.
The obligation `errors` is met only if nothing is open.

* Judged: the database has refused a change, or has answered that a condition is false. Checkers hold it to that.
  A series of refusals needs a cause too, unless the change has a condition.
* Explained: a fault that can cause this error on this node has been injected since the client's last success (causes.py). Or
  other clients were in its way. Or it has not been served yet, as on a standby, which `load` and `formation` judge.
  Or the user knows the error.
* Open: everything else. No fault explains a client that exits, or that cannot read the answer of a running node.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from sunder.checkers.health.causes import TRANSIENT, Causes
from sunder.checkers.health.formation import list_standbys
from sunder.checkers.health.outages import kind_of
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Proof, and_more, how_often, mark_met, mark_unmet
from sunder.history.errors import (
    ANSWERS,
    CLIENT_EXITED,
    DEFECTS,
    UNREADABLE,
    UNSENT,
    ErrorClass,
    classify_text,
    generalize,
)
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import MAINTENANCE, Header, Process, is_auditor

OBLIGATION = "errors"

JUDGED, OPEN, UNSERVED, CONFLICT, KNOWN = "judged", "open", "not yet served", "conflict", "known"
"""The accounts besides those of the families of faults."""

PLAIN_READS = ("get", "read", "poll", "watch")
READS = (*PLAIN_READS, "balances", "txn that only reads")
"""These operations end as `fail` even if they get no answer."""

PLAIN_WRITES = ("put", "add", "enqueue", "send")
REFUSALS_MAX = 4
"""A race may refuse a plain write. If one client meets more refusals in a row, the database does not serve it."""

OF_CLIENT: dict[ErrorClass, str] = {
    "client-exited": "Let the client answer with an error, and pass on whatever the database returns",
    "unreadable": "This may hide wrong answers. Return what the database has answered, or raise `sunder.Indefinite` for its errors",
}
"""The classes of the client's own failures, each with what to do about it."""

SHOWN_MAX = 10


class Entry(NamedTuple):
    """Operations that are booked together."""

    account: str
    f: str
    error_class: ErrorClass
    error: str
    """The error without its numbers."""


class Ledger:
    """The operations of a history that did not succeed, each in one account."""

    def __init__(self, history: History) -> None:
        self.counts = Counter[Entry]()
        self.first: dict[Entry, Operation] = {}
        for op, account in _book(history):
            entry = Entry(account, op.f, op.error_class, generalize(op.error))
            self.counts[entry] += history.weigh(op)
            self.first.setdefault(entry, op)

    def sum_accounts(self) -> dict[str, int]:
        sums = Counter[str]()
        for entry, count in self.counts.items():
            sums[entry.account] += count
        return dict(sums.most_common())

    def list_frequent(self) -> list[dict[str, object]]:
        """Returns the most frequent errors for the evidence, the open ones first."""
        entries = sorted(self.counts, key=lambda each: (each.account != OPEN, -self.counts[each]))
        return [
            {**each._asdict(), "error": self.first[each].error, "count": self.counts[each]}
            for each in entries[:SHOWN_MAX]
        ]

    def prove(self, succeeded: Scope) -> Proof:
        """`succeeded` covers the other operations of the clients."""
        sums, scope = (
            self.sum_accounts(),
            succeeded.counting(succeeded.count + self.counts.total(), "operations"),
        )
        if OPEN not in sums:
            judged = sums.pop(JUDGED, 0)
            causes = ", ".join(f"{account}: {count:,}" for account, count in sums.items())
            text = f"of {self.counts.total():,} failed operations, {judged:,} are judged, and {sum(sums.values()):,} explained"
            return mark_met(
                OBLIGATION,
                text + (causes and f" ({causes})") if self.counts else "no operation failed",
                scope,
            )
        entry = max((each for each in self.counts if each.account == OPEN), key=self.counts.__getitem__)
        op, count = self.first[entry], self.counts[entry]
        naming = (
            "give its whole text to --known-error"
            if entry.error_class in DEFECTS
            else "name it with --known-error WORDS"
        )
        advice = OF_CLIENT.get(
            entry.error_class,
            f"Its class is `{entry.error_class}`. If that is wrong, let the client classify it: with the method `classify`, "
            "or a program with the field `error_class` (`sunder docs error-classes`). Otherwise, read the logs of that "
            f"time. If a correct database may give this error without a fault, {naming}",
        )
        return mark_unmet(
            OBLIGATION,
            f"no fault explains why {op.f} failed {how_often(count)}{and_more(sums[OPEN] - count)}, first through "
            f"{op.node or 'any node'} at {op.end_ns / 1e9:.1f} s (event {op.index}): {op.error}. {advice}",
        )


def find_read_broken_by_maintenance(history: History) -> Operation | None:
    """Returns a failed read that only maintenance explains, although its error speaks of no busy or absent node."""
    causes = Causes(history)
    for op, account in _book(history):
        if account == MAINTENANCE and op.f in ("get", "read") and op.error_class not in TRANSIENT:
            families = {each.family for each in causes.list_between(op.invoke.time, op.end_ns)}
            if families == {MAINTENANCE}:
                return op
    return None


def is_too_general(words: str) -> bool:
    """Whether a known error would excuse errors of any kind.

    >>> [is_too_general(each) for each in ("Error: ", "e", "could not read", "429")]
    [True, True, True, False]
    """
    return len(words.strip()) < 3 or words.lower() in " ".join(
        ("error: exception: failed", CLIENT_EXITED, UNREADABLE)
    )


def is_known(header: Header, op: Operation) -> bool:
    """Words that were meant for a milder error must hide no defect. So they must name one, or be its whole text."""
    known = header.known_errors or ()
    if op.error_class not in DEFECTS:
        return any(words in op.error for words in known)
    return any(
        (words in op.error and classify_text(words) in DEFECTS) or _is_same_error(words, op.error)
        for words in known
    )


def _is_same_error(first: str, second: str) -> bool:
    """Numbers may differ, such as that of a page. But in a text with hardly any words, they are the error's code."""
    has_words = sum(word.isalpha() for word in first.split()) >= 3
    is_alike = generalize(first) == generalize(second) and classify_text(first) == classify_text(second)
    return first == second or (has_words and is_alike)


def identify_client(header: Header, process: Process) -> Process:
    """Returns the client of a process. After an operation without an answer, a client continues under a new number."""
    clients = header.config.get("concurrency")
    return (
        process % clients
        if isinstance(process, int) and isinstance(clients, int) and clients > 0
        else process
    )


def is_fault_of_client(op: Operation) -> bool:
    return op.type != "ok" and op.error_class in OF_CLIENT


def is_answer(op: Operation) -> bool:
    """Whether a failed operation shows that the database works, as a `cas` does that finds another value."""
    return op.type == "fail" and op.error_class in ANSWERS


def _is_judged(op: Operation, kind: str) -> bool:
    if op.type != "fail" or op.error_class in (*UNSENT, "client-killed"):
        return False
    return kind not in READS or op.error_class in (*ANSWERS, "quiet")


def is_conflict(op: Operation) -> bool:
    """Whether other clients are the cause: they hold the lock, or their transactions have won."""
    if op.f == "acquire":
        return op.error_class not in (*UNSENT, "disconnected", "unavailable")
    return op.error_class == "conflict" and op.f not in PLAIN_READS


def _book(history: History) -> Iterator[tuple[Operation, str]]:  # noqa: PLR0912  one branch for each account, in order
    """Yields each failed operation with its account."""
    causes, header = Causes(history), history.header
    unread = _find_unread_keys(history, causes)
    serving: dict[tuple[str | None, str], int] = {}
    """The event at which each node first served each kind of operation."""
    served_ns: dict[tuple[Process, str], int] = {}
    """For each client and kind of operation, when the last success began."""
    streams_ns: dict[tuple[Process, object], int] = {}
    """When each client has opened the stream of each key. It notices the end only after it has read all that came before."""
    losers = find_losers(history)
    refusals, early = Counter[tuple[Process, str]](), list[tuple[Operation, tuple[Process, str]]]()
    for op in history.client:
        if op.parent is not None:
            continue
        asker = client, kind = identify_client(header, op.process), kind_of(op)
        if op.type == "ok":
            served_ns[asker], refusals[asker] = op.invoke.time, 0
            serving[op.node, op.f] = min(op.end, serving.get((op.node, op.f), op.end))
            if op.meta.get("opened"):
                streams_ns[client, op.key] = op.invoke.time
            continue
        error_class, since_ns = op.error_class, served_ns.get(asker, 0)
        if op.f == "watch" and error_class == "quiet":
            streams_ns.setdefault((client, op.key), op.invoke.time)
        elif op.f == "watch" and error_class in ("disconnected", "no-connection"):
            since_ns = min(since_ns, streams_ns.pop((client, op.key), since_ns))
        has_lost = op.index in losers
        refusals[asker] += op.f in PLAIN_WRITES and not (
            has_lost or is_answer(op) or error_class == "wrong-role"
        )
        if not history.weigh(op):
            continue
        if is_known(header, op):
            yield op, KNOWN
        elif is_fault_of_client(op):  # a parser may stumble over the end of its connection
            yield op, (error_class == "unreadable" and causes.explain_by_death(op)) or OPEN
        elif not isinstance(client, int):  # sunder repeats its own reads, and judges the outcome
            yield op, OPEN if (op.node, op.key) in unread else JUDGED
        elif error_class in DEFECTS:
            yield op, causes.explain(op, client, error_class, 0) or OPEN
        elif _is_judged(op, kind) and (
            refusals[asker] <= REFUSALS_MAX or is_answer(op) or any(causes.list_between(since_ns, op.end_ns))
        ):
            yield op, JUDGED
        elif has_lost or (is_conflict(op) and header.config.get("concurrency") != 1):
            yield op, CONFLICT
        elif (cause := causes.explain(op, client, error_class, since_ns)) or asker in served_ns:
            yield op, cause or OPEN
        else:
            early.append((op, asker))
    for op, asker in early:  # a node may still be starting, or may have a role
        yield op, UNSERVED if asker in served_ns or _has_role(history, op, serving) else OPEN


def _has_role(history: History, op: Operation, serving: Mapping[tuple[str | None, str], int]) -> bool:
    """Whether its node's role explains a failure of a client that this node never serves.

    A read replica refuses for certain, or names its role. A standby may refuse with any error, until it serves anything.
    """
    if op.type == "fail" and (op.node, op.f) not in serving:
        return True
    if op.error_class == "timeout":
        return False
    has_served = any(node == op.node and end < op.index for (node, _), end in serving.items())
    is_standby = not has_served and op.node in list_standbys(history, at_first=True)
    return op.error_class == "wrong-role" or (is_standby and op.error_class != "disconnected")


def find_losers(history: History) -> set[int]:
    """Returns the events of the operations that have lost a race for their key."""
    writes = (*PLAIN_WRITES, "cas")
    # A write that was refused for certain has lost to another write. But even a read can interrupt a round of Paxos.
    contenders = [op for op in history.client if op.f in (*writes, *PLAIN_READS)]
    interrupted = (op for op in contenders if op.type != "fail" or op.f in PLAIN_READS)
    return _find_lost_races(op for op in contenders if op.f in writes) | _find_lost_races(interrupted)


def _find_lost_races(rivals: Iterable[Operation]) -> set[int]:
    """Returns the events of the operations that failed with `lost-race` while a rival on their key succeeded."""
    lost, won = set[int](), Counter[object]()
    waiting: dict[object, list[Operation]] = {}
    for op in rivals:
        if op.type == "ok":
            won[op.key] = max(won[op.key], op.end)
            lost.update(
                each.index
                for each in waiting.pop(op.key, ())
                if each.complete and each.complete.index > op.index
            )
        elif op.error_class == "lost-race":
            if won[op.key] > op.index:
                lost.add(op.index)
            else:
                waiting.setdefault(op.key, []).append(op)
    return lost


def _find_unread_keys(history: History, causes: Causes) -> set[tuple[str | None, object]]:
    """Returns each node and key that sunder's readers tried in vain, although the node and the key both served others."""
    own = [
        op
        for op in history.client
        if op.f in PLAIN_READS and not (isinstance(op.process, int) or is_auditor(op.process))
    ]
    read = {(op.node, op.key) for op in own if op.type == "ok"}
    nodes, since = {node for node, _ in read}, {op.key: op.end for op in reversed(own) if op.type == "ok"}
    failed = Counter(
        (op.node, op.key)
        for op in own
        if (op.node, op.key) not in read
        and op.node in nodes
        and op.index > since.get(op.key, NEVER)
        and op.error_class not in (*UNSENT, "wrong-role")
        and causes.is_calm(op)
    )
    return {each for each, count in failed.items() if count > 1 and not history.header.has_quorums}
