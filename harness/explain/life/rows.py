"""Chooses the moments in the life of a key that lie around its failure, and describes each in a row."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import chain, islice

from msgspec.structs import replace

from sunder.harness.common.wording import join_items, plain
from sunder.harness.explain.life.lanes import Held, Moment, Trail, list_values
from sunder.harness.explain.life.picture import Copy, Row
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.subject import Subject, list_shown
from sunder.harness.explain.life.words import describe_step
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.history import NEVER
from sunder.store.steps import Changed, Counted, HintDropped, HintStored, Started

ROWS_MAX, FAULTS_MAX, NEAR_MAX = 14, 50, 2


@dataclass(frozen=True)
class Rows:
    """Makes the rows of the lanes."""

    trail: Trail
    faults: Sequence[FaultSpan]

    def choose(self, mistake: Mistake) -> list[Row]:
        moments = {each.place: each for each in self.trail.lanes.moments}
        ranked = chain([] if mistake.event is None else [mistake.event], mistake.others, self._rank(mistake))
        rows: list[Row] = []
        for place in sorted([*dict.fromkeys(ranked)][:ROWS_MAX]):
            row = (
                self._word(moments[place])
                if place in moments
                else self._word_event(place, mistake.others.get(place, ""))
            )
            rows.append(replace(row, mark=mistake.mark, is_decisive=True) if place == mistake.event else row)
        rows = sorted(
            [*rows, *map(self._add_copies, word_answers(self.trail.subject))], key=lambda each: each.at_ns
        )
        if not any(each.kind != "witness" for each in rows):
            return []
        marked = [each for each in rows if each.is_decisive] or [each for each in rows if each.mark]
        end_ns = marked[-1].at_ns if marked else self.trail.subject.end_ns
        rows = sorted([*self._word_faults(rows, end_ns, mistake), *rows], key=lambda each: each.at_ns)
        return [replace(each, disturbed=list_disturbed(self.faults, each.at_ns)) for each in rows]

    def _rank(self, mistake: Mistake) -> Iterator[int]:
        """Yields the event indexes of the moments to show, the most relevant first."""
        trail, subject = self.trail, self.trail.subject
        changes = [e for e in trail.moments if e.was != e.now]
        turns = [each for each in changes if trail.is_gain(each) or trail.is_loss(each)]
        center = mistake.event if mistake.event is not None else turns[0].place if turns else NEVER
        yield from (each.place for each in turns[:1])
        if mistake.event is not None:  # what that node had before
            node = trail.lanes.events[center].node
            yield from [
                e.place
                for e in changes
                if e.place < center and e.node == node and isinstance(e.step, Changed)
            ][-1:]
        born = trail.first_record and trail.first_record.record
        yield from islice(
            (e.place for e in trail.moments if isinstance(e.step, Counted) and e.record == born), 1
        )
        late = (e for e in trail.lanes.moments if e.at_ns > subject.end_ns and e.node == subject.lacking)
        yield from islice((each.place for each in late if trail.has(each.now.record)), 1)
        yield from (each.place for each in sorted(turns, key=lambda each: abs(each.place - center)))
        if (
            subject.old in trail.lanes.first_records
            and trail.lanes.first_records[subject.old][0].at_ns <= subject.end_ns
        ):
            yield trail.lanes.first_records[subject.old][0].place
        own = [each.place for each in changes if each.node == subject.lacking]
        yield from own[-1:]
        yield from [e.place for e in changes if e.place < center][::-1][: NEAR_MAX if turns else ROWS_MAX]

    def _word(self, moment: Moment) -> Row:
        trail, step = self.trail, moment.step
        is_change = isinstance(step, Changed | Started)
        text, mark = describe_step(trail, moment), ""
        value, was = trail.subject.value, moment.was.record
        if trail.is_loss(moment) and trail.has(was) and not trail.has(moment.now.record):
            is_reaped = not moment.record.versions and value not in list_values(was)
            mark = "" if value is None or is_reaped else f"loses {plain(value, 20)}"
        values = trail.subject.sort(list_values(moment.now.record))
        source = getattr(step, "source", None)
        return Row(
            at_ns=moment.at_ns,
            node=moment.node,
            sender=source[1] if source else "",
            text=text,
            mark=mark,
            kind="change" if is_change else "hint" if isinstance(step, HintStored | HintDropped) else "step",
            holds=tuple(values) if is_change else None,
            before=self._list_copies(moment.before),
            after=self._list_copies(moment.after),
        )

    def _word_event(self, place: int, text: str) -> Row:
        event = self.trail.lanes.events[place]
        earlier = (each.after for each in self.trail.lanes.moments[::-1] if each.place < place)
        copies = self._list_copies(next(earlier, dict[str, Held]()))
        return Row(at_ns=event.at_ns, node=event.node, text=text, before=copies, after=copies)

    def _word_faults(self, rows: Sequence[Row], end_ns: int, mistake: Mistake) -> Iterator[Row]:
        """Names the faults between the write and the last event of the mistake, on the nodes that have lanes."""
        trail = self.trail
        end_ns = max([end_ns, *(trail.lanes.events[at].at_ns for at in mistake.others)])
        begin_ns = min(end_ns, trail.first_record.at_ns if trail.first_record else rows[0].at_ns)
        nodes = {*trail.lanes.primaries, *(name for row in rows for name in (row.node, row.sender))}
        return map(self._add_copies, word_faults(self.faults, nodes, begin_ns, end_ns, rows[-1].at_ns))

    def _add_copies(self, row: Row) -> Row:
        copies = self._list_copies(self.trail.lanes.find_state(row.at_ns))
        return replace(row, before=copies, after=copies)

    def _list_copies(self, state: Mapping[str, Held]) -> dict[str, Copy]:
        nodes = self.trail.lanes.history.header.nodes
        return {**{node: "unknown" for node in nodes if node not in state}, **self.trail.list_copies(state)}


def word_answers(subject: Subject) -> Iterator[Row]:
    """Yields the rows of the witness: the answers that show what is wrong."""
    for op in filter(None, (subject.earlier, subject.seen)):
        shown = [plain(each, 20) for each in subject.sort(list_shown(op, subject.graph.key) or ())]
        values = join_items(shown, 4) or "no value"
        text = f"shows {values} to sunder's probe" if op.f == "replica" else f"returns {values} to a {op.f}"
        yield Row(at_ns=op.end_ns, node=op.node or "", text=text, kind="witness")
    if subject.lacking and subject.seen is None:
        text = f"still lacks {subject.name or 'a write'}"
        yield Row(at_ns=subject.end_ns, node=subject.lacking, text=text, kind="witness")


def word_faults(
    faults: Sequence[FaultSpan], nodes: Set[str], begin_ns: int, end_ns: int, last_ns: int
) -> Iterator[Row]:
    """Yields the faults on these nodes between two times, and their ends up to `last_ns`."""
    during = (each for each in faults if each.start_ns <= end_ns and each.find_last_ns() >= begin_ns)
    own = sorted((each for each in during if nodes & {*each.effects}), key=FaultSpan.find_last_ns)
    for each in own[-FAULTS_MAX:]:
        yield (
            row := Row(at_ns=each.start_ns, text=f"fault: {each.label}", kind="fault", fault_line=each.line)
        )
        if not each.instant and (healed_ns := each.find_last_ns()) <= last_ns:
            yield replace(row, at_ns=healed_ns, text=f"end of {each.label}")


def list_disturbed(faults: Sequence[FaultSpan], at_ns: int) -> tuple[str, ...]:
    """Returns the nodes on which a fault is active."""
    active = (each for each in faults if each.start_ns <= at_ns < each.find_last_ns())
    nodes = {node for each in active for node in each.effects if at_ns < (each.find_end_ns(node) or NEVER)}
    return tuple(sorted(nodes))
