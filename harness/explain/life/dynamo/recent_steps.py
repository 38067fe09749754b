"""Turns what real nodes have said about their latest steps (store/changes.py) into the moments of one key."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

import msgspec

from sunder.harness.explain.life.dynamo.change_log import convert, make_moment
from sunder.harness.explain.life.replica_lanes import Moment, Source
from sunder.history.capture import Event
from sunder.history.grouping import group_by
from sunder.history.history import NEVER
from sunder.store import versions
from sunder.store.changes import Report, State
from sunder.store.steps import Changed
from sunder.store.versions import EMPTY, Record

REMEMBERED = (
    "Real nodes report their steps twice a second. So the lanes lack the last steps before a crash, and their times may "
    "be off by some milliseconds."
)

_decode = msgspec.json.Decoder(Report).decode


def read_polls(polls: Sequence[Event], key: bytes) -> Source:
    """The content of each poll is a `Report`. Its `size` says how many nanoseconds back the poll asked for changes."""
    logs = {node: _Log(key) for node in {each.node for each in polls}}
    moments = [
        moment
        for node, own in group_by(polls, lambda each: each.node).items()
        for poll in own
        for moment in logs[node].read(poll)
    ]
    gaps = [(node, *gap) for node, log in logs.items() for gap in (*log.gaps, (log.polled_ns, NEVER))]
    return Source("polls", sorted(moments, key=lambda each: each.at_ns), gaps=gaps, lacks=REMEMBERED)


class _Log:
    """Reads the polls of one node, in order. They overlap."""

    def __init__(self, key: bytes) -> None:
        self._key, self._name = key, key.decode(errors="replace")
        self._held: Record | None = None
        self._steps: set[int] = set()
        self._latest_ns = 0
        """The time of the latest moment."""
        self.polled_ns = 0
        self.gaps: list[tuple[int, int]] = []

    def read(self, poll: Event) -> list[Moment]:
        try:
            report = _decode(poll.content)
        except msgspec.DecodeError, ValueError:
            return []
        done_ns = poll.done_ns or poll.at_ns
        if (unseen_ns := max(0, poll.at_ns - report.age_ns - self.polled_ns)) > 0:
            self.gaps.append((self.polled_ns, self.polled_ns + unseen_ns))
        found = [*self._list_changes(poll, report, unseen_ns), *self._list_steps(poll, report)]
        # Nodes of earlier releases reported neither senders nor other steps.
        if report.steps is None:
            found = [replace(each, message="unknown") for each in found]
            self.gaps = [(0, done_ns)]
        self.polled_ns, since_ns = done_ns, self._latest_ns
        self._latest_ns = max([since_ns, *(each.at_ns for each in found)])
        return [replace(e, at_ns=max(since_ns, e.at_ns), error_ns=done_ns - poll.at_ns) for e in found]

    def _list_changes(self, poll: Event, report: Report, unseen_ns: int) -> Iterator[Moment]:
        """Skips the changes up to the record that ended the previous poll."""
        # If the poll asks further back than the node remembers changes, the node lists all its records. It then has no
        # record for a key that it does not list.
        is_complete = report.age_ns < poll.size or self._held is None
        states = report.states.get(self._name) or ([State(report.age_ns, None, EMPTY)] if is_complete else [])
        known = (
            at + 1
            for at, each in enumerate(states)
            if each.record == self._held and (at == 0 or poll.at_ns - each.age_ns <= self.polled_ns)
        )
        for each in states[max(known, default=0) :]:
            if each.record != self._held:
                self._held = each.record
                step = Changed(self._key, versions.encode(each.record), each.cause, each.source)
                moment = make_moment(poll.at_ns - each.age_ns, poll.node, step)
                if each.incoming and each.incoming.versions:
                    name, sender, record = moment.message, moment.sender, convert(each.incoming)
                    yield Moment(moment.at_ns, sender, "message", record, message=name, target=poll.node)
                yield moment if each.cause else replace(moment, unseen_ns=unseen_ns)

    def _list_steps(self, poll: Event, report: Report) -> Iterator[Moment]:
        for each in report.steps or ():
            if each.step.key == self._key and each.id not in self._steps:
                self._steps.add(each.id)
                yield make_moment(poll.at_ns - each.age_ns, poll.node, each.step)
