"""Assigns every operation that did not succeed to a category, called its account: judged, explained or open.

The account depends on the class of the error (history/errors.py). Failures matter because a failed read returns no
value, so it can hide a wrong answer. The obligation `errors` is met only if no operation is open.

* Judged: the database refused a change, or answered that a condition is false. Other checkers verify that answer. A
  long series of refusals also needs a fault as its cause, unless the change has a condition.
* Explained: one of the following is true. A fault that can cause this error on this node was active since the client's
  last success (excuses.py). The operation conflicted with other clients. The client has not been served yet, as on a
  standby (`load` and `formation` judge that). The user listed the error in `known_errors`.
* Open: everything else. No fault explains a client that exits, or that cannot read the answer of a running node.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Proof, and_more, how_often, mark_met, mark_unmet
from sunder.history import plural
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
from sunder.history.grouping import group_by
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import MAINTENANCE, Header, Process, is_auditor
from sunder.timeline.episodes import Span
from sunder.timeline.formation import list_standbys
from sunder.timeline.operations import (
    PLAIN_READS,
    READS,
    has_direct_clients,
    identify_client,
    kind_of,
    locate,
    may_need_lock,
)

OBLIGATION = "errors"

JUDGED, OPEN, UNSERVED, CONFLICT, KNOWN = "judged", "open", "not yet served", "conflict", "known"
"""The fixed accounts. In addition, each family of faults has an account for the failures that it explains."""


PLAIN_WRITES = ("put", "add", "enqueue", "send")
REFUSALS_MAX = 4
"""A plain write may be refused because of a race.

More refusals in a row than this, for one client, need a fault as their cause.
"""

OF_CLIENT: dict[ErrorClass, str] = {
    "client-exited": "Let the client answer with an error, and pass on whatever the database returns",
    "unreadable": "This may hide wrong answers. Return what the database has answered, or raise `sunder.Indefinite` for its errors",
}
"""The classes of the client's own failures, each with what to do about it."""

TRANSIENT: tuple[ErrorClass, ...] = ("unavailable", "timeout", "disconnected", "wrong-role", *UNSENT)
"""The classes of the errors of elections, of new connections, and of nodes that catch up."""

INCIDENTS: dict[ErrorClass, tuple[IncidentKind, ...]] = {
    **dict.fromkeys(TRANSIENT, (IncidentKind.TRANSIENT_ERROR,)),
    "connection-refused": (IncidentKind.CLOSED_PORT,),
    "damage": (IncidentKind.DAMAGE_ERROR,),
    "client-killed": (IncidentKind.KILLED_CLIENT,),
    "bug": (),
}
"""What an error of each class counts as in the table of excuses. All others are OTHER_ERROR."""

SHOWN_MAX = 10


class Entry(NamedTuple):
    """A group of failed operations with the same account, function and error."""

    account: str
    f: str
    error_class: ErrorClass
    error: str
    """The error without its numbers."""


class Ledger:
    """The operations of a history that did not succeed, each in one account."""

    def __init__(self, history: History, excuses: Excuses | None = None) -> None:
        self.counts = Counter[Entry]()
        self.first: dict[Entry, Operation] = {}
        for op, account in _Bookkeeper(history, excuses or Excuses(history)).book():
            entry = Entry(account, op.f, op.error_class, generalize(op.error))
            self.counts[entry] += history.weigh(op)
            self.first.setdefault(entry, op)

    def sum_accounts(self) -> dict[str, int]:
        sums = Counter[str]()
        for entry, count in self.counts.items():
            sums[entry.account] += count
        return dict(sums.most_common())

    def list_frequent(self) -> list[dict[str, object]]:
        """Returns the most frequent errors for the evidence, the open ones first. Each open class is among them."""
        entries = sorted(self.counts, key=self._rank)
        classes = {each.error_class: each for each in reversed(entries) if each.account == OPEN}
        return [
            {**each._asdict(), "error": self.first[each].error, "count": self.counts[each]}
            for place, each in enumerate(entries)
            if place < SHOWN_MAX or each in classes.values()
        ]

    def _rank(self, entry: Entry) -> tuple[bool, bool, int]:
        """The sort key: open errors first, and among them those in DEFECTS, however rare.

        Ties go to the more frequent error.
        """
        is_open = entry.account == OPEN
        return not is_open, not (is_open and entry.error_class in DEFECTS), -self.counts[entry]

    def prove(self, succeeded: Scope) -> Proof:
        """Returns the proof of the obligation `errors`. `succeeded` is the scope of the operations that succeeded."""
        sums = self.sum_accounts()
        scope = succeeded.counting(succeeded.count + self.counts.total(), "operations")
        if OPEN not in sums:
            judged = sums.pop(JUDGED, 0)
            causes = ", ".join(f"{account}: {count:,}" for account, count in sums.items())
            failed = plural.count(self.counts.total(), "failed operation")
            text = f"of {failed}, {plural.count(judged, 'is', 'are')} left to the checkers, and {sum(sums.values()):,} explained"
            return mark_met(
                OBLIGATION,
                text + (causes and f" ({causes})") if self.counts else "no operation failed",
                scope,
            )
        entry = min(self.counts, key=self._rank)
        op, count = self.first[entry], self.counts[entry]
        naming = (
            "give its whole text with --set known_errors=TEXT"
            if entry.error_class in DEFECTS
            else "name it with --set known_errors=WORDS"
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
    """Returns a failed read that only maintenance explains, and whose error is not in TRANSIENT. None if there is none."""
    excuses = Excuses(history)
    for op, account in _Bookkeeper(history, excuses).book():
        if account == MAINTENANCE and op.f in ("get", "read") and op.error_class not in TRANSIENT:
            covers = excuses.list_covers(Incident((IncidentKind.REFUSALS,), Span(op.invoke.time, op.end_ns)))
            if {each.episode.family for each in covers} == {MAINTENANCE}:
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
    """Whether the user listed the operation's error in `known_errors`.

    Usually, a substring matches. For an error class in DEFECTS, the user's text must itself classify as a defect, or be
    the whole error. This keeps a text that was meant for a milder error from hiding a defect.
    """
    known = header.known_errors or ()
    if op.error_class not in DEFECTS:
        return any(words in op.error for words in known)
    return any(
        (words in op.error and classify_text(words) in DEFECTS) or _is_same_error(words, op.error)
        for words in known
    )


def _is_same_error(first: str, second: str) -> bool:
    """Whether two error texts are equal except for their numbers, such as a page number.

    A text with fewer than three words must match exactly, because its numbers are probably the error code.
    """
    has_words = sum(word.isalpha() for word in first.split()) >= 3
    is_alike = generalize(first) == generalize(second) and classify_text(first) == classify_text(second)
    return first == second or (has_words and is_alike)


def is_fault_of_client(op: Operation) -> bool:
    """Whether an operation that did not succeed has failed in the client's own code."""
    return op.error_class in OF_CLIENT


def is_answer(op: Operation) -> bool:
    """Whether a failed operation shows that the database works, as a `cas` does that finds another value."""
    return op.type == "fail" and op.error_class in ANSWERS


def _is_judged(op: Operation, kind: str) -> bool:
    if op.type != "fail" or op.error_class in (*UNSENT, "client-killed"):
        return False
    return kind not in READS or op.error_class in (*ANSWERS, "quiet")


def is_conflict(op: Operation) -> bool:
    """Whether the operation failed because of other clients: they held the lock, or their transactions won a conflict."""
    if op.f == "acquire":
        return op.error_class not in (*UNSENT, "disconnected", "unavailable")
    return op.error_class == "conflict" and op.f not in PLAIN_READS


def describe_error(history: History, op: Operation, error_class: ErrorClass, served_ns: int) -> Incident:
    """Returns the incident of a failed operation. `served_ns` is when its client last succeeded.

    The cause may be that old, because an idle connection fails only at its next call.
    """
    client = identify_client(history.header, op.process)
    kinds = INCIDENTS.get(error_class, (IncidentKind.OTHER_ERROR,))
    if error_class == "client-killed":
        # The client may have several connections, so a success on one says nothing about the others.
        replaced = history.once(_list_replacements).get(_identify_connection(history, op), [])
        served_ns = max((each.invoke.time for each in replaced if each.index < op.index), default=0)
    elif error_class not in DEFECTS and may_need_lock(history, op):
        kinds = (*kinds, IncidentKind.BLOCKED_ERROR)
    span = Span(served_ns, op.end_ns if op.complete else NEVER)
    return Incident(kinds, span, locate(history, op), client if isinstance(client, int) else None)


def _list_replacements(history: History) -> dict[tuple[Process, str | None], list[Operation]]:
    """Returns, for each connection, the operations after which the client reconnected."""
    broken = (
        op
        for op in history.client
        if (op.error_class == "client-killed" if op.f == "watch" else op.type == "info")
    )
    return group_by(broken, lambda op: _identify_connection(history, op))


def _identify_connection(history: History, op: Operation) -> tuple[Process, str | None]:
    """Returns a key for the operation's connection.

    A client's watches on a node use a separate, longer-lived connection.
    """
    return identify_client(history.header, op.process), op.node if op.f == "watch" else None


def is_calm(excuses: Excuses, op: Operation) -> bool:
    """Whether no fault can have held up an operation."""
    return not any(
        excuses.list_covers(Incident((IncidentKind.SLOW_FAILURE,), Span(op.invoke.time, op.end_ns)))
    )


Asker = tuple[Process, str]
"""A client, and a kind of operation."""


class _Bookkeeper:
    """Follows the clients through a history, and finds the account of each failure."""

    def __init__(self, history: History, excuses: Excuses) -> None:
        self._history, self._excuses = history, excuses
        self._unread, self._losers = _find_unread_keys(history, excuses), find_losers(history)
        self._serving: dict[tuple[str | None, str], int] = {}
        """The event at which each node first served each kind of operation."""
        self._served_ns: dict[Asker, int] = {}
        """When the last successful operation of each client and kind began."""
        self._streams_ns: dict[tuple[Process, object], int] = {}
        """When each client has opened the stream of each key."""
        self._refusals = Counter[Asker]()

    def book(self) -> Iterator[tuple[Operation, str]]:
        """Yields each failed operation with its account."""
        history, early = self._history, list[tuple[Operation, Asker]]()
        for op in (each for each in history.client if each.parent is None):
            asker = identify_client(history.header, op.process), kind_of(op)
            if op.type == "ok":
                self._note_success(op, asker)
                continue
            since_ns = self._note_failure(op, asker)
            if not history.weigh(op):
                continue
            if account := self._choose_account(op, asker, since_ns):
                yield op, account
            else:
                early.append((op, asker))
        for op, asker in early:  # a node may still be starting, or may have a role
            yield op, UNSERVED if asker in self._served_ns or _has_role(history, op, self._serving) else OPEN

    def _note_success(self, op: Operation, asker: Asker) -> None:
        self._served_ns[asker], self._refusals[asker] = op.invoke.time, 0
        self._serving[op.node, op.f] = min(op.end, self._serving.get((op.node, op.f), op.end))
        if op.meta.get("opened"):
            self._streams_ns[asker[0], op.key] = op.invoke.time

    def _note_failure(self, op: Operation, asker: Asker) -> int:
        """Updates the counters for a failed operation, and returns the earliest time at which its cause may lie.

        For a broken watch, this goes back to the opening of the stream. A client notices the break only after it has
        read all earlier events.
        """
        since_ns, stream = self._served_ns.get(asker, 0), (asker[0], op.key)
        if op.f in PLAIN_WRITES and not (
            op.index in self._losers or is_answer(op) or op.error_class == "wrong-role"
        ):
            self._refusals[asker] += 1
        if op.f == "watch" and op.error_class == "quiet":
            self._streams_ns.setdefault(stream, op.invoke.time)
        elif op.f == "watch" and op.error_class in ("disconnected", "no-connection"):
            return min(since_ns, self._streams_ns.pop(stream, since_ns))
        return since_ns

    def _choose_account(self, op: Operation, asker: Asker, since_ns: int) -> str:
        """Returns the account of a failed operation.

        Returns "" if nothing explains it and its client has had no such success yet.
        """
        history, (client, kind), error_class = self._history, asker, op.error_class
        if is_known(history.header, op):
            return KNOWN
        if error_class == "unreadable" and has_direct_clients(history):
            return self._excuse(
                op, Incident((IncidentKind.UNREADABLE_ANSWER,), Span(op.end_ns, op.end_ns), str(op.node))
            )
        if error_class in OF_CLIENT:
            return OPEN
        if error_class in DEFECTS:
            return self._excuse(op, describe_error(history, op, error_class, since_ns))
        if not isinstance(client, int):  # sunder repeats its own reads, and judges the outcome
            return OPEN if (op.node, op.key) in self._unread else JUDGED
        if _is_judged(op, kind) and self._may_be_refused(op, asker, since_ns):
            return JUDGED
        if op.index in self._losers or (is_conflict(op) and history.header.config.get("concurrency") != 1):
            return CONFLICT
        account = self._excuse(op, describe_error(history, op, error_class, since_ns))
        return "" if account == OPEN and asker not in self._served_ns else account

    def _may_be_refused(self, op: Operation, asker: Asker, since_ns: int) -> bool:
        if self._refusals[asker] <= REFUSALS_MAX or is_answer(op):
            return True
        return (
            self._excuse(op, Incident((IncidentKind.REFUSALS,), Span(since_ns, op.end_ns), op.node)) != OPEN
        )

    def _excuse(self, op: Operation, incident: Incident) -> str:
        """Returns the family of the cause, or OPEN."""
        cover = self._excuses.excuse(incident, self._history.weigh(op))
        return cover.episode.family if cover else OPEN


def _has_role(history: History, op: Operation, serving: Mapping[tuple[str | None, str], int]) -> bool:
    """Whether the node's role explains the failure of a client that never succeeded with this kind of operation.

    A read replica returns a definite failure, or a `wrong-role` error. A standby may return other errors too, until it
    serves its first operation.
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


def _find_unread_keys(history: History, excuses: Excuses) -> set[tuple[str | None, object]]:
    """Returns the (node, key) pairs that sunder's own readers repeatedly failed to read while no fault was active.

    A pair counts only if the node served other keys, and another node had served this key.
    """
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
        and is_calm(excuses, op)
    )
    return {each for each, count in failed.items() if count > 1 and not history.header.has_quorums}
