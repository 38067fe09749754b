"""Finds the first write to a disk that contradicts the history, in a store with siblings.

A replica that has not yet heard of a write is behind, but not wrong. It is wrong if it has a value twice, keeps a value
that it knows to be replaced, or drops one that nothing has replaced. Only a state that lasts counts: a hint, or a record
that two writes have cut in half, can look wrong for a moment.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import takewhile

from sunder.harness.common.wording import clock, join_items, plain
from sunder.harness.explain import answers
from sunder.harness.explain.case import Case
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.subject import Subject, may_be_removed
from sunder.harness.explain.replicas.sightings import Sighting
from sunder.history.capture import Event
from sunder.history.grouping import group_by

VALUES_MAX = 4


def find_first_wrong(
    case: Case, subject: Subject, writes: Sequence[Sighting], replicas: Collection[str]
) -> Mistake | None:
    """Returns the earliest mistake of one of the `replicas`. Other nodes may drop their hints. `writes` are whole records."""
    by_node = group_by((each for each in writes if each.node in replicas), lambda each: each.node).values()
    if subject.old is not None:
        found = [each for own in by_node for each in _find_old_value(subject, own)]
        return _blame_for_old_value(subject, min(found, key=_place), writes) if found else None
    if subject.value is None or may_be_removed(subject.graph, subject.value):
        return None
    if not any(has_write(subject, each.values) for each in writes):
        return _blame_acknowledgement(case, subject)
    losses = (each for own in by_node for each in _find_loss(subject, own, case.events))
    return min(losses, key=lambda each: each.event or 0, default=None)


def has_write(subject: Subject, values: Sequence[object]) -> bool:
    """Whether these values show the subject's write, or one that has replaced it."""
    if subject.value is None:
        return subject.old not in values
    return not subject.graph.descent.find_missing([subject.value], values)


def describe_values(subject: Subject, values: Sequence[object]) -> str:
    return join_items([plain(each, 20) for each in subject.sort(values)], VALUES_MAX) or "no value"


def _place(sighting: Sighting) -> int:
    return sighting.event or 0


def _describe(subject: Subject, write: Sighting) -> str:
    values = describe_values(subject, write.values)
    return f"At {clock(write.at_ns)}, {write.node} writes {plain(subject.graph.key, 40)} with {values} to its disk."


def _blame_acknowledgement(case: Case, subject: Subject) -> Mistake | None:
    """No disk has ever had the write. Returns None if the capture lacks its acknowledgement."""
    write = subject.write
    if not (write and write.type == "ok" and (origin := answers.find_origin(case, write))):
        return None
    answer = case.events[origin.answer]
    said = f"At {clock(answer.at_ns)}, {answer.node} acknowledges {subject.name}, which no node ever writes to its disk."
    return Mistake([said], origin.answer, "never stored", {origin.answer: f"acknowledges {subject.name}"})


def _find_loss(subject: Subject, own: Sequence[Sighting], events: Sequence[Event]) -> Iterator[Mistake]:
    """Yields the moment after which one node never had the write again."""
    since = len(own) - len([*takewhile(lambda each: not has_write(subject, each.values), own[::-1])])
    if not 0 < since < len(own):
        return
    had, first, value = own[since - 1], own[since], plain(subject.value, 20)
    said = f"It had written {describe_values(subject, had.values)} at {clock(had.at_ns)}, and nothing has replaced {value}."
    between = range(_place(had), _place(first))
    if start := next(
        (at for at in between if (events[at].kind, events[at].node) == ("start", first.node)), 0
    ):
        restart = f"At {clock(events[start].at_ns)}, {first.node} restarts, and its next write of the key lacks {value}."
        yield Mistake([f"{restart} {said}"], start, f"probably loses {value}", {start: "restarts"})
    else:
        yield Mistake([f"{_describe(subject, first)} {said}"], first.event, f"loses {value}")


def _find_old_value(subject: Subject, own: Sequence[Sighting]) -> Iterator[Sighting]:
    """Yields the write from which on one node has kept the old value, although it knew better."""
    if subject.old == subject.value:
        yield from [*takewhile(lambda each: each.values.count(subject.old) > 1, own[::-1])][-1:]
        return
    keeping = len([*takewhile(lambda each: subject.old in each.values, own[::-1])])
    had_it = False
    for at, each in enumerate(own):
        has_dropped_it = had_it and subject.old not in own[at - 1].values
        if at >= len(own) - keeping and (
            has_dropped_it or subject.graph.descent.find_replaced([subject.old], each.values)
        ):
            yield each
            return
        had_it |= subject.old in each.values


def _blame_for_old_value(subject: Subject, wrong: Sighting, writes: Sequence[Sighting]) -> Mistake:
    """A node may only have copied a new version that another one has made of the old value. Then that one is to blame."""
    old = plain(subject.old, 20)
    if subject.old == subject.value:
        return Mistake(
            [f"{_describe(subject, wrong)} No earlier record has {old} twice."], wrong.event, f"doubles {old}"
        )

    def list_versions(write: Sighting) -> set[bytes]:
        return {
            version
            for value, version in zip(write.values, write.versions, strict=True)
            if value == subject.old
        }

    first = next(each for each in writes if list_versions(each) & list_versions(wrong))
    original = next(each for each in writes if subject.old in each.values)
    if (
        first is not original
        and first.node != wrong.node
        and subject.write
        and first.at_ns > subject.write.invoke.time
    ):
        why = f"The bytes of {old} differ from those of its first version, and {wrong.node} later takes this one back."
        return Mistake([f"{_describe(subject, first)} {why}"], first.event, f"renews {old}")
    why = f"It is the first node that keeps {old} although it knows of {subject.name}."
    return Mistake([f"{_describe(subject, wrong)} {why}"], wrong.event, f"keeps {old}")
