"""Chooses the moments in the life of a key that lie around its failure, and describes each in a row."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from sunder.harness.common.wording import join_items, plain
from sunder.harness.explain.life.fate import Fate
from sunder.harness.explain.life.mistake import Mistake, Place
from sunder.harness.explain.life.replica_lanes import Held, Moment, Trail
from sunder.harness.explain.life.subject import REPLICA_READS, list_shown
from sunder.harness.explain.life.words import describe_step
from sunder.harness.explain.life_picture import Copy, Row
from sunder.harness.explain.run.fault_spans import FaultSpan, rank_faults
from sunder.history.history import NEVER
from sunder.nemeses.harm import Harm

ROWS_MAX, FAULTS_MAX, NEAR_MAX = 14, 50, 2


class Rows:
    """Makes the rows of the lanes."""

    def __init__(self, trail: Trail, faults: Sequence[FaultSpan], mistake: Mistake) -> None:
        self._trail, self._faults, self._mistake = trail, faults, mistake
        self._captured: dict[Place, Moment] = {e.event: e for e in trail.lanes.moments if e.event is not None}
        self._texts = {self._resolve(place): text for place, text in mistake.others.items()}
        self._decisive = None if mistake.decisive is None else self._resolve(mistake.decisive)
        self._blamed = [*mistake.suspects] if self._decisive is None else [self._decisive]

    def choose(self) -> tuple[list[Row], list[int]]:
        """Returns the rows in order of time, and the history lines of their faults, the most relevant first."""
        places = [*dict.fromkeys(chain(self._blamed, self._texts, self._rank()))][:ROWS_MAX]
        if not places:
            return [], []
        rows = [
            *map(self._word, sorted(places, key=self._order)),
            *map(self._add_copies, self._word_clients()),
        ]
        faults = self._choose_faults(places, rows)
        rows = sorted([*self._word_faults(faults, max(e.at_ns for e in rows)), *rows], key=lambda e: e.at_ns)
        rows = [replace(each, disturbed=_list_disturbed(self._faults, each.at_ns)) for each in rows]
        return rows, [each.line for each in faults]

    def _resolve(self, place: Place) -> Place:
        return self._captured.get(place, place)

    def _order(self, place: Place) -> tuple[int, int, int]:
        if isinstance(place, Moment):
            return place.at_ns, place.event or 0, place.place
        return self._trail.lanes.events[place].at_ns, place, 0

    def _rank(self) -> Iterator[Moment]:
        """Yields the moments to show, the most relevant first."""
        trail, subject = self._trail, self._trail.subject
        changes = [e for e in trail.moments if e.was != e.now]
        turns = [each for each in changes if trail.is_gain(each) or trail.is_loss(each)]
        written = (subject.write.end_ns if subject.write else NEVER, 0, 0)
        center = next(map(self._order, [*self._blamed, *turns]), written)
        earlier = [each for each in changes if self._order(each) < center]
        yield from turns[:1]
        for place in self._blamed:  # what that node had before
            node = place.node if isinstance(place, Moment) else trail.lanes.events[place].node
            yield from [e for e in earlier if e.node == node and e.is_change and e.kind != "start"][-1:]
        born = trail.first_record and trail.first_record.record
        yield from islice(
            (each for each in trail.moments if each.kind == "quorum" and each.record == born), 1
        )
        late = (e for e in trail.lanes.moments if e.at_ns > subject.end_ns and e.node == subject.lacking)
        yield from islice((each for each in late if trail.has(each.now.record)), 1)
        yield from sorted(turns, key=lambda each: abs(each.at_ns - center[0]))
        first_old, _ = trail.lanes.first_records.get(subject.old, (None, None))
        yield from [first_old] if first_old and first_old.at_ns <= subject.end_ns else ()
        yield from [each for each in changes if each.node == subject.lacking][-1:]
        yield from earlier[::-1][: NEAR_MAX if turns or self._blamed else ROWS_MAX]

    def _word(self, place: Place) -> Row:
        if isinstance(place, Moment):
            row = self._word_moment(place)
        else:
            event, order = self._trail.lanes.events[place], self._order(place)
            earlier = (each.after for each in self._trail.lanes.moments[::-1] if self._order(each) < order)
            copies = self._list_copies(next(earlier, dict[str, Held]()))
            text = self._texts.get(place, "")
            row = Row(at_ns=event.at_ns, node=event.node, text=text, before=copies, after=copies)
        if place not in self._blamed:
            return row
        return replace(row, mark=self._mistake.mark or row.mark, is_decisive=place == self._decisive)

    def _word_moment(self, moment: Moment) -> Row:
        trail, mark = self._trail, ""
        value, was = trail.subject.value, moment.was.record
        if trail.is_loss(moment) and trail.has(was) and not trail.has(moment.now.record):
            is_reaped = not moment.record.versions and value not in was.values
            mark = "" if value is None or is_reaped else f"loses {plain(value, 20)}"
        return Row(
            at_ns=moment.at_ns,
            node=moment.node,
            sender=moment.sender,
            text=describe_step(trail, moment),
            mark=mark,
            kind="change"
            if moment.is_change
            else "hint"
            if moment.kind in ("hint", "hint deleted")
            else "step",
            holds=tuple(trail.subject.sort(moment.now.record.values)) if moment.is_change else None,
            before=self._list_copies(moment.before),
            after=self._list_copies(moment.after),
        )

    def _word_clients(self) -> Iterator[Row]:
        """Yields the answers that show what is wrong. If no coordinator's steps are known, also the write's acknowledgement."""
        subject = self._trail.subject
        write = None if self._trail.lanes.source.is_change_log else subject.write
        if write and write.type == "ok" and write != subject.earlier:
            yield Row(at_ns=write.end_ns, node=write.node or "", text=f"acknowledges {subject.name}")
        for op in filter(None, (subject.earlier, subject.seen)):
            shown = [plain(each, 20) for each in subject.sort(list_shown(op, subject.graph.key) or ())]
            values = join_items(shown, 4) or "no value"
            text = (
                f"shows {values} to sunder's probe"
                if op.f in REPLICA_READS
                else f"returns {values} to a {op.f}"
            )
            yield Row(at_ns=op.end_ns, node=op.node or "", text=text, kind="witness")
        if subject.lacking and subject.seen is None:
            text = f"still lacks {subject.name or 'a write'}"
            yield Row(at_ns=subject.end_ns, node=subject.lacking, text=text, kind="witness")

    def _choose_faults(self, places: Sequence[Place], rows: Sequence[Row]) -> list[FaultSpan]:
        """Returns the faults between the first row and the last event of the mistake, on the nodes that have lanes."""
        trail, subject = self._trail, self._trail.subject
        marked = [each for each in rows if each.is_decisive] or [each for each in rows if each.mark]
        wrong_ns = marked[-1].at_ns if marked else subject.end_ns
        # A fault, and no step, may have destroyed these copies.
        losses = [e for e in places if isinstance(e, Moment) and e.kind != "change" and trail.is_loss(e)]
        node = subject.lacking or (marked[-1].node if marked else "")
        # What a node has recovered may do harm long after its restart.
        crashes = [
            e for e in self._faults if Harm.DOWN in e.harm and node in e.effects and e.start_ns <= wrong_ns
        ]
        periods_ns = [
            *((op.invoke.time, op.end_ns) for op in filter(None, [subject.write])),
            self._mistake.period_ns or (wrong_ns, wrong_ns),
            *((each.at_ns - each.unseen_ns, each.at_ns) for each in losses if each.kind != "disk write"),
            *((op.invoke.time, op.end_ns) for op in filter(None, [subject.graph.puts.get(subject.old)])),
        ]
        begin_ns = min([*(each.at_ns for each in rows), *(begin for begin, _ in periods_ns)])
        end_ns = max([*(self._order(each)[0] for each in self._texts), *(end for _, end in periods_ns)])
        nodes = {*trail.lanes.primaries, *(name for row in rows for name in (row.node, row.sender))}
        during = (e for e in self._faults if e.start_ns <= end_ns and e.find_last_ns() >= begin_ns)
        own = [each for each in during if nodes & {*each.effects}]
        own += (each for each in crashes[-1:] if each not in own)
        met = fate.faults if (fate := Fate.of(trail, self._faults)) else []
        ranked = (*met, *rank_faults(own, periods_ns, node))
        return [*{each.line: each for each in ranked}.values()][:FAULTS_MAX]

    def _word_faults(self, faults: Sequence[FaultSpan], last_ns: int) -> Iterator[Row]:
        for each in sorted(faults, key=FaultSpan.find_last_ns):
            row = Row(at_ns=each.start_ns, text=f"fault: {each.label}", kind="fault", fault_line=each.line)
            yield self._add_copies(row)
            if not each.instant and (healed_ns := each.find_last_ns()) <= last_ns:
                yield self._add_copies(replace(row, at_ns=healed_ns, text=f"end of {each.label}"))

    def _add_copies(self, row: Row) -> Row:
        copies = self._list_copies(self._trail.lanes.find_state(row.at_ns))
        return replace(row, before=copies, after=copies)

    def _list_copies(self, state: Mapping[str, Held]) -> dict[str, Copy]:
        nodes = self._trail.lanes.history.header.nodes
        return {**{node: "unknown" for node in nodes if node not in state}, **self._trail.list_copies(state)}


def _list_disturbed(faults: Sequence[FaultSpan], at_ns: int) -> tuple[str, ...]:
    """Returns the nodes on which a fault is active."""
    active = (each for each in faults if each.start_ns <= at_ns < each.find_last_ns())
    nodes = {node for each in active for node in each.effects if at_ns < (each.find_end_ns(node) or NEVER)}
    return tuple(sorted(nodes))
