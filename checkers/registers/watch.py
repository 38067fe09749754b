"""Checks that watches deliver every change after the requested position, once and in order.

Clients write keys, and watch them. Each change has a position, such as a revision in etcd. Positions increase. An
operation `watch` asks for all changes after a position, and returns them up to some later position. Several changes may share a
position: they belong to one transaction, which must be delivered as a whole.

A stream is a watch that stays open. Each of its operations continues where the one before has ended. An answer may say
that it is complete `until` a position, or that the database has `compacted` the changes up to a position. No answer must
deliver compacted changes, but a history in which compaction hides nearly all writes proves nothing.

These are the guarantees of etcd's watches: ordered, unique, reliable, atomic, resumable and bookmarkable.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator
from itertools import accumulate
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Verdict, anomaly, conclude, how_often, unwritten
from sunder.history import plural
from sunder.history.grouping import group_by
from sunder.history.history import NEVER, History, Malformed, Operation
from sunder.timeline.operations import get_written_value

Place = tuple[int, Any]
"""Identifies a change by its position and its key."""

DELIVERED_SHARE_MIN = 0.1
"""If the database compacts its changes, watches must still deliver this share of the acknowledged writes."""


class WatchedChange(NamedTuple):
    position: int
    key: Any
    value: Any
    """The new value, or None if the key was deleted."""

    @property
    def place(self) -> Place:
        return self.position, self.key


class WatchAnswer:
    """The answer to a `watch`. It must contain every change after the position `after`, up to the position `until`."""

    def __init__(self, op: Operation) -> None:
        try:
            self.changes = msgspec.convert(op.value or [], list[WatchedChange])
            after = msgspec.convert(op.invoke.value, int | None)
            until = msgspec.convert(op.meta.get("until", 0), int)
            self.compacted = msgspec.convert(op.meta.get("compacted", 0), int)
            self.stream = msgspec.convert(op.meta.get("stream", 0), int)
        except msgspec.ValidationError as problem:
            raise Malformed(f"event {op.index}: this is not an answer to a watch ({problem})") from None
        self.op = op
        positions = [change.position for change in self.changes]
        self.until = max([until, self.compacted, *positions])
        self.progress = until
        # If the client requested no position, assume that the watch started at the first change that it delivered.
        self.after = after if after is not None else min(positions, default=self.until) - 1
        self.after = max(self.after, self.compacted)
        self.scope = op.key, op.invoke.meta.get("prefix")
        self.receiver = ("stream", self.stream) if self.stream else op.process

    def covers(self, key: Any) -> bool:
        """Whether the client asked for changes of this key. It may have asked for all keys, or for those with a certain
        prefix."""
        watched, prefix = self.scope
        return watched in (None, key) if prefix is None else str(key).startswith(str(prefix))


class Watch(Checker):
    name = "watch"
    claim = "a watch delivers every change, once and in order"
    keeps_anomalies = True
    guarantee = bool
    levels = ("linearizable",)
    only_if_guaranteed = True
    first_anomaly = "by-prefix"
    rank = (
        Kind("phantom", "Phantom value"),
        Kind("failed-but-visible", "Failed put is visible"),
        Kind("unrequested", "Unrequested change"),
        Kind("contradiction", "Watches disagree"),
        Kind("lost", "Watch misses a change"),
        Kind("late", "Watch begins late"),
        Kind("overtaken", "Change overtaken by a notification"),
        Kind("torn", "Torn transaction"),
        Kind("repeated", "Repeated change"),
        Kind("reordered", "Changes out of order"),
        Kind("stale-position", "Old position"),
    )

    def check(self, history: History) -> Verdict:
        answers = [WatchAnswer(op) for op in history.select("watch") if op.type == "ok"]
        writes = Writes(history)
        known: dict[Place, tuple[WatchedChange, Operation]] = {}
        """All changes, each with an operation that proves it."""
        found: list[Anomaly] = []

        def add(change: WatchedChange, by: Operation) -> None:
            other, first = known.setdefault(change.place, (change, by))
            if other.value != change.value:
                message = (
                    f"{_name_change(change)} is {change.value} for one client, and {other.value} for another"
                )
                steps = [(first, f"shows {other.value}"), (by, f"shows {change.value}")]
                found.append(anomaly("contradiction", change.key, message, steps))

        for write in history.select("put", "cas", "delete"):
            if write.type == "ok" and (position := write.meta.get("revision")) is not None:
                add(WatchedChange(position, write.key, get_written_value(write)), write)
        belated: defaultdict[Any, set[Place]] = defaultdict(set)
        """Maps each client or stream to the changes that it received after newer ones."""
        overtaken = dict(_find_overtaken_changes(answers))
        found += overtaken.values()
        for answer in answers:
            found += _find_disordered_changes(answer, known, overtaken)
            for change in answer.changes:
                if not answer.covers(change.key):
                    message = (
                        f"{_name_change(change)} was delivered to a client that did not ask for this key"
                    )
                    steps = [(answer.op, f"asked for {_name_watched_keys(*answer.scope)}")]
                    found.append(anomaly("unrequested", change.key, message, steps))
                if change.value is not None:  # a key can also disappear without a delete, because it expired
                    write = writes.first.get((change.key, change.value))
                    found += unwritten(answer.op, change.key, change.value, write)
                add(change, answer.op)
                if change.position <= answer.after:
                    belated[answer.receiver].add(change.place)
        found += _find_swapped_changes(writes, known, answers)
        found += _find_outdated_reads(history)
        found += _executed_twice(writes, known)
        scopes = {answer.scope: answer for answer in answers}
        covered = {
            scope: _in_order(c for c, _ in known.values() if a.covers(c.key)) for scope, a in scopes.items()
        }
        for answer in answers:
            answer.until = max(answer.until, _known_before(answer, covered[answer.scope], known))
            found += _missing(answer, covered[answer.scope], known, belated[answer.receiver])
        shown = {(change.key, change.value) for answer in answers for change in answer.changes}
        open_writes, settled = set[int](), set[int]()
        for scope, example in scopes.items():
            unshown = [
                w
                for (key, value), w in writes.first.items()
                if (key, value) not in shown and example.covers(key)
            ]
            lost, left = _never_shown(unshown, [a for a in answers if a.scope == scope], writes, known)
            found += lost
            open_writes |= left
            settled |= {write.index for write in unshown} - left
        unseen = len(open_writes - settled)
        scope = Scope.of_answers(history, "watch").counting(len(known), "changes")
        return conclude(
            history,
            self,
            found,
            _explain_doubt(history, writes, answers, known, unseen),
            evidence={
                "writes": len(writes.first),
                "changes": len(known),
                "unseen": unseen,
                **_count_streams(answers),
            },
            scope=scope,
        )


class Writes:
    """All writes by key and value, without deletes."""

    def __init__(self, history: History) -> None:
        self.first: dict[tuple[Any, Any], Operation] = {}
        """The first write of each value. A failed write is listed only if no other write has the same value."""
        self.every = list(history.select("put", "cas", where=lambda op: get_written_value(op) is not None))
        self.times = Counter((op.key, get_written_value(op)) for op in self.every if op.possible)
        for op in self.every:
            before = self.first.setdefault((op.key, get_written_value(op)), op)
            if not before.possible:
                self.first[op.key, get_written_value(op)] = op

    def of(self, change: WatchedChange) -> Operation | None:
        """Returns the write that made a change, if there is only one with this value."""
        name = change.key, change.value
        return self.first.get(name) if self.times[name] == 1 else None

    def match_changes(self, changes: list[WatchedChange]) -> Iterator[tuple[WatchedChange, Operation, int]]:
        """Yields each change with its write, and the event by which the change must have taken effect.

        `changes` must be in order. If several writes wrote the same value, the first of them to begin is matched to the
        first change to this value, and so on. If one of these writes may have had no effect, all changes to this value
        are left out.
        """
        places = Counter((change.key, change.value) for change in changes)
        equal = group_by((op for op in self.every if op.possible), lambda op: (op.key, get_written_value(op)))
        pairs = {
            name: zip(ops, sorted(op.end for op in ops), strict=True)
            for name, ops in equal.items()
            if len(ops) == places[name]
        }
        for change in changes:
            if (write := self.of(change)) is not None:
                yield change, write, write.end
            elif pair := next(pairs.get((change.key, change.value), iter(())), None):
                yield change, *pair


def _name_watched_keys(key: Any, prefix: Any) -> str:
    return f"{key}" if prefix is None else f"all keys that begin with {str(prefix)!r}"


def _name_change(change: WatchedChange) -> str:
    return f"the change to {change.key} at position {change.position}"


def _name_progress(answer: WatchAnswer) -> str:
    return f"said that all changes up to position {answer.progress} had been delivered"


def _in_order(changes: Iterable[WatchedChange]) -> list[WatchedChange]:
    return sorted(changes, key=lambda change: (change.position, str(change.key)))


def _explain_doubt(
    history: History,
    writes: Writes,
    answers: list[WatchAnswer],
    known: dict[Place, tuple[WatchedChange, Operation]],
    unseen: int,
) -> str:
    """Says why a history without anomalies proves nothing, or returns "". No watch reached `unseen` of the writes."""
    shown = {(change.key, change.value) for answer in answers for change in answer.changes}
    scopes = {answer.scope: answer for answer in answers}
    if not shown:
        # A history without watches is judged too, because the positions of its writes show whether their order is right.
        return "no watch delivered a change" if any(history.select("watch")) else ""
    undecided = _explain_idle_watches(history, answers)
    places = Counter((change.key, change.value) for change, _ in known.values())
    acknowledged = Counter((w.key, get_written_value(w)) for w in writes.every if w.type == "ok")
    for (key, value), times in acknowledged.items():
        watched = any(each.covers(key) for each in scopes.values())
        if watched and times > max(1, places[key, value]):
            undecided = (
                f"{value} was written to {key} {times} times, and it is unclear whether a watch missed it"
            )
    delivered = len(shown & acknowledged.keys())
    if any(a.compacted for a in answers) and delivered < len(acknowledged) * DELIVERED_SHARE_MIN:
        undecided = (
            f"watches delivered only {delivered} of {plural.count(len(acknowledged), 'acknowledged write')}, because the database "
            "had compacted the others: let it compact less often"
        )
    if unseen:
        undecided = f"no watch reached the last {unseen} acknowledged writes, so they may be lost"
    return undecided


def _explain_idle_watches(history: History, answers: list[WatchAnswer]) -> str:
    """Says that only the final watches have worked, or that streams delivered only changes from before their start."""
    asked = [op for op in history.select("watch") if not op.invoke.meta.get("final")]
    delivering = [each for each in answers if each.changes and not each.op.invoke.meta.get("final")]
    if asked and not delivering:
        errors = Counter(op.complete.error for op in asked if op.complete and op.complete.error)
        why = "".join(f" ({error})" for error, _ in errors.most_common(1))
        return f"only the final watches delivered changes{why}: check the client's `watch` and `stream`"
    if delivering and all(each.stream and each.op.meta.get("opened") for each in delivering):
        return "streams delivered changes only when they were opened: let `stream` yield later changes too, or use fewer keys"
    return ""


def _count_streams(answers: list[WatchAnswer]) -> dict[str, int]:
    """Counts what happened to streams. Leaves out what never happened."""
    first = {answer.stream: answer for answer in reversed(answers) if answer.stream}
    later = [answer for answer in answers if answer.stream and answer is not first[answer.stream]]
    counts = {
        "streams": len(first),
        "resumed": sum(bool(answer.op.meta.get("opened")) for answer in later),
        "progress_notifications": sum(bool(answer.stream and answer.progress) for answer in answers),
        "compacted": sum(bool(answer.compacted) for answer in answers),
    }
    return {name: count for name, count in counts.items() if count}


def _find_overtaken_changes(answers: list[WatchAnswer]) -> Iterator[tuple[tuple[int, Place], Anomaly]]:
    """Finds changes that a stream delivered only after it had said that it was complete beyond them.

    Yields each anomaly with the event of the late answer and the place of the change.
    """
    delivered: defaultdict[int, set[Place]] = defaultdict(set)
    notified: defaultdict[int, list[WatchAnswer]] = defaultdict(list)
    """The answers with progress notifications in each stream, by rising position."""
    for answer in answers:
        earlier = notified[answer.stream]
        for change in answer.changes if answer.stream else ():
            at = bisect_left(earlier, change.position, key=attrgetter("progress"))
            is_new = change.place not in delivered[answer.stream]
            delivered[answer.stream].add(change.place)
            if is_new and at < len(earlier) and earlier[at].after < change.position:
                said = _name_progress(earlier[at])
                message = f"a progress notification {said}, but {_name_change(change)} came only afterwards"
                steps = [(earlier[at].op, said), (answer.op, "delivered it too late")]
                yield (answer.op.index, change.place), anomaly("overtaken", change.key, message, steps)
        if answer.progress > (earlier[-1].progress if earlier else 0):
            earlier.append(answer)


def _find_disordered_changes(
    answer: WatchAnswer,
    known: dict[Place, tuple[WatchedChange, Operation]],
    overtaken: Container[tuple[int, Place]],
) -> Iterator[Anomaly]:
    """Finds changes that were delivered twice or too late. `known` contains the changes of all earlier answers."""
    seen: set[Place] = set()
    highest = answer.after
    for change in answer.changes:
        by = known.get(change.place, (change, answer.op))[1]
        if change.place not in seen and (answer.op.index, change.place) in overtaken:
            pass
        elif change.place in seen or (
            change.position <= answer.after and by.f == "watch" and by is not answer.op
        ):
            steps = [(by, "delivered it")] if change.place not in seen else []
            message = f"{_name_change(change)} was delivered twice"
            why = "delivered it again" if steps else f"this one answer has position {change.position} twice"
            yield anomaly("repeated", change.key, message, [*steps, (answer.op, why)])
        elif change.position < highest or change.position <= answer.after:
            message = f"{_name_change(change)} was delivered after changes up to position {highest}"
            yield anomaly("reordered", change.key, message, [(answer.op, "delivered it too late")])
        seen.add(change.place)
        highest = max(highest, change.position)


def _find_swapped_changes(
    writes: Writes, known: dict[Place, tuple[WatchedChange, Operation]], answers: list[WatchAnswer]
) -> Iterator[Anomaly]:
    """Finds changes whose positions contradict the order in which they were written.

    By default, compares only changes of the same key, because each key may have its own positions. If a watch covers
    several keys or writes return a revision, all keys share their positions, so all changes are compared.
    """
    shared = any(key is None or prefix is not None for key, prefix in (answer.scope for answer in answers))
    shared = shared or any("revision" in write.meta for write in writes.every)
    latest: dict[Any, tuple[Operation, WatchedChange]] = {}
    """Of the writes examined so far, the one that began last, with its change. If each key has its own positions, there
    is one entry for each key, else a single entry."""
    for change, write, end in writes.match_changes(_in_order(change for change, _ in known.values())):
        log = None if shared else change.key
        other, earlier = latest.setdefault(log, (write, change))
        if end < other.index and earlier.position < change.position:
            message = (
                f"{change.value} was written to {change.key} before {earlier.value}"
                f"{'' if earlier.key == change.key else f' to {earlier.key}'}, but has a higher position"
            )
            steps = [(write, "written first"), (other, "written second")]
            for each in (change, earlier):
                steps.append((known[each.place][1], f"shows {each.value} at position {each.position}"))
            yield anomaly("reordered", change.key, message, steps)
        elif write.index > other.index:
            latest[log] = write, change


def _find_outdated_reads(history: History) -> Iterator[Anomaly]:
    """Finds reads that were answered at an old position, although a client knew a newer one before the read began.
    Reports each position only once."""
    named = [
        (op.meta["revision"], op)
        for op in history.select("get", "put", "cas", "delete")
        if op.type == "ok" and op.meta.get("revision") is not None
    ]
    ended = sorted(named, key=lambda each: each[1].end)
    latest = list(accumulate(ended, lambda a, b: max(a, b, key=itemgetter(0))))
    seen: set[int] = set()
    for position, op in named if any(op.f == "get" for _, op in named) else ():
        before = bisect_left(ended, op.index, key=lambda each: each[1].end)
        if op.f != "get" or not before or latest[before - 1][0] <= position or position in seen:
            continue
        seen.add(position)
        newer, other = latest[before - 1]
        message = (
            f"Old position: {op.f} of {op.key} (event {op.index}) was answered at position {position}, although a client already "
            f"knew position {newer} (event {other.index})"
        )
        steps = [(other, f"was answered at position {newer}"), (op, f"was answered at position {position}")]
        yield anomaly("stale-position", op.key, message, steps)


def _executed_twice(writes: Writes, known: dict[Place, tuple[WatchedChange, Operation]]) -> Iterator[Anomaly]:
    """Finds values that appear at more positions than there were writes of this value."""
    places = group_by(_in_order(change for change, _ in known.values()), lambda each: (each.key, each.value))
    for (key, value), several in places.items():
        if 0 < (count := writes.times[key, value]) < len(several):
            message = f"{value} was written to {key} {how_often(count)}, but has {len(several)} positions"
            steps = [(known[each.place][1], f"shows it at position {each.position}") for each in several[:3]]
            yield anomaly("repeated", key, message, [(writes.first[key, value], "wrote it"), *steps])


def _known_before(
    answer: WatchAnswer, covered: list[WatchedChange], known: dict[Place, tuple[WatchedChange, Operation]]
) -> int:
    """Returns the highest position that was known before a final watch began. The watch must deliver all changes up to this
    position.

    Returns 0 for all other watches. Also returns 0 if the client requested no start position, because the watch may
    then skip all earlier changes.
    """
    asked = answer.op.invoke
    if not asked.meta.get("final") or asked.value is None:
        return 0
    return next((c.position for c in reversed(covered) if known[c.place][1].end < asked.index), 0)


def _missing(
    answer: WatchAnswer,
    covered: list[WatchedChange],
    known: dict[Place, tuple[WatchedChange, Operation]],
    belated: set[Place],
) -> Iterator[Anomaly]:
    """Finds changes that the answer should contain but does not."""
    begin, end = (bisect_right(covered, at, key=lambda c: c.position) for at in (answer.after, answer.until))
    if end - begin == len(answer.changes) and begin < end and answer.changes == covered[begin:end]:
        return
    delivered = {change.place for change in answer.changes}
    positions = {change.position for change in answer.changes}
    for change in covered[begin:end]:
        if change.place in delivered:
            continue
        shown = known[change.place][1], f"shows that {change.key} changed at position {change.position}"
        steps = [shown, (answer.op, "does not deliver it")]
        if change.position in positions:
            message = (
                f"{_name_change(change)} is missing, although other changes of its transaction were delivered"
            )
            yield anomaly("torn", change.key, message, steps)
        elif change.place in belated:
            continue  # the change arrived late, which is reported as `reordered`
        elif answer.stream and answer.progress >= change.position > max(positions, default=0):
            message = (
                f"a progress notification {_name_progress(answer)}, but {_name_change(change)} was missing"
            )
            yield anomaly("overtaken", change.key, message, [steps[0], (answer.op, _name_progress(answer))])
        elif positions and change.position < min(positions):
            message = (
                f"a watch for changes after position {answer.after} began only at {min(positions)}, "
                f"so {_name_change(change)} is missing"
            )
            yield anomaly("late", change.key, message, steps)
        else:
            message = f"{_name_change(change)} was not delivered to a client that should have received all changes up to {answer.until}"
            yield anomaly("lost", change.key, message, steps)


def _never_shown(
    unshown: list[Operation],
    answers: list[WatchAnswer],
    writes: Writes,
    known: dict[Place, tuple[WatchedChange, Operation]],
) -> tuple[list[Anomaly], set[int]]:
    """Finds acknowledged writes that no watch delivered, although at least one watch delivered later writes.

    Returns the anomalies. Also returns the undelivered writes that no watch had to deliver, because every watch may
    have ended before them.

    The position of an undelivered write is unknown, so this function compares the times of writes instead (`Span`).
    """
    seen: dict[int, Operation] = {}
    """Maps each position to the first operation whose answer contains a change at this position."""
    for change, by in known.values():
        seen[change.position] = min(seen.get(change.position, by), by, key=attrgetter("end"))
    spans: list[Span] = []
    for answer in answers:
        made = [write for change in answer.changes if (write := writes.of(change)) is not None]
        proofs = [*made, seen[answer.after]] if answer.after in seen else made
        before = min(proofs, key=attrgetter("end")) if proofs else None
        begin = -1 if answer.after == 0 else NEVER if before is None else before.end
        proofs = [*made, answer.op] if answer.op.invoke.meta.get("final") else made
        last = max(proofs, key=attrgetter("index")) if proofs else None
        if last is not None:
            spans.append(Span(begin, last.index, [op for op in (before, answer.op, last) if op is not None]))
    spans.sort(key=lambda span: -span.end)
    earliest = list(accumulate(spans, lambda a, b: min(a, b, key=lambda span: span.begin)))
    found: list[Anomaly] = []
    left: set[int] = set()
    until = max((answer.until for answer in answers), default=0)
    compacted_at = max((answer.op.end for answer in answers if answer.compacted), default=-1)
    for write in unshown:
        position = write.meta.get("revision")
        if write.type != "ok" or (position is not None and position <= until):
            continue
        passed = bisect_right(spans, -write.end - 1, key=lambda span: -span.end)
        if passed and earliest[passed - 1].begin < write.index:
            message = f"{get_written_value(write)} was written to {write.key} and acknowledged, but no watch delivered it"
            proof = [(op, "shows that a watch moved past this write") for op in earliest[passed - 1].proof]
            found.append(anomaly("lost", write.key, message, [(write, "acknowledged"), *proof]))
        elif position is not None or write.index > compacted_at:  # otherwise, it may have been compacted
            left.add(write.index)
    return found, left


class Span(NamedTuple):
    """The writes that an answer had to contain: those that began after the event `begin` and ended before `end`."""

    begin: int
    end: int
    proof: list[Operation]
