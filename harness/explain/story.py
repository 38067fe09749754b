"""Builds the story: a timeline of the few events that matter around the decisive one."""

from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import chain, groupby, islice
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from sunder.checkers.witness.explanation import client_name
from sunder.harness.common.wording import clock, duration, integer, plain
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.explain import payloads
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.conversations import name_file, shorten
from sunder.harness.explain.crashes import find_start
from sunder.harness.explain.run.fault_spans import FaultSpan, rank_faults
from sunder.harness.explain.unusual import CLIENTS, make_template
from sunder.history.capture import Event
from sunder.history.history import NEVER
from sunder.history.op import NEMESIS, PROBE
from sunder.history.plural import count
from sunder.history.values import as_mapping
from sunder.nemeses.harm import Harm

LATE_NS = 20_000_000
"""A message that takes longer than this is shown at the time of its arrival, instead of the time at which it was sent."""
RECENT_NS = 1_000_000_000
WITNESS_MAX, FAULTS_MAX, LEADERS_MAX, LINES_MAX, RARE_MAX, HELD_MAX = 6, 4, 3, 4, 3, 4
TEXT_MAX, SECTOR_BYTES, EARLIER_EVENTS_MAX, EARLIER_PAGES_MAX = 400, 512, 2_000, 30

Kind = Literal["leader", "fault", "heal", "late", "note", "disk", "log", "unusual", "message", "witness"]
KINDS: tuple[Kind, ...] = get_args(Kind)
"""Within one instant, rows have this order."""


class Row(msgspec.Struct, frozen=True):
    """One event. With a `target`, it is a message. Without a `node`, it concerns the whole cluster."""

    at_ns: int
    kind: Kind
    node: str
    text: str
    target: str = ""
    remark: str = ""
    is_lost: bool = False
    is_decisive: bool = False


class Story:
    """Chooses the rows of the timeline. `faults` has the relevant faults, and `leaders` the time and node of each new leader."""

    def __init__(
        self, case: Case, finding: Finding, faults: Sequence[FaultSpan], leaders: Sequence[tuple[int, str]]
    ) -> None:
        self._case, self._finding, self._traffic, self._events = case, finding, case.traffic, case.events
        writes_ns = [(o.invoke.time, o.end_ns) for o in (case.write,) if o]
        self._faults, self._leaders = rank_faults(faults, writes_ns)[:FAULTS_MAX][::-1], leaders
        self._places: dict[tuple[int, str, str], int] = {}
        """The place of each row in the capture, or in the history."""

    def list_rows(self, unusual: Container[str], rows_max: int) -> list[Row]:
        """Returns the most relevant events in order of time. `unusual` has the templates of the log lines that count as unusual."""
        case, finding = self._case, self._finding
        rare = [*self._list_rare()]
        decisive = self.list_events([] if finding.event is None else [finding.event])
        ranked = chain(
            (replace(row, is_decisive=True) for row in decisive),
            self._list_operations(),
            self._list_faults(),
            self.list_events(finding.events),
            self._list_leaders(),
            self.list_events(self._list_held()),
            self.list_events(rare),
            self.list_events(self._list_restarts([*finding.events, *rare])),
            self._list_lines(unusual),
        )
        chosen: dict[tuple[int, str, str, str], Row] = {}
        for row in ranked:
            chosen.setdefault((row.at_ns, row.node, row.target, row.text), row)
            if len(chosen) >= rows_max:
                break
        rows = sorted(chosen.values(), key=self._order)
        return [replace(row, text=shorten(row.text, case.keys, case.values, TEXT_MAX)) for row in rows]

    def _place(self, row: Row, place: int) -> Row:
        self._places[row.at_ns, row.node, row.text] = place
        return row

    def _order(self, row: Row) -> tuple[int, ...]:
        place = self._places.get((row.at_ns, row.node, row.text), 0)
        if self._case.run.first_ns == self._case.run.last_ns and not self._events:  # the history has no times
            return row.at_ns, place
        return row.at_ns, row.node == CLIENTS, row.is_decisive, KINDS.index(row.kind), place

    def _list_operations(self) -> Iterator[Row]:
        own = [o for o in self._case.witness if o.process != NEMESIS and (o.node or o.process != PROBE)]
        del own[WITNESS_MAX // 2 : -WITNESS_MAX // 2]
        wording = self._case.wording
        for o in own:
            request = wording.request(o)
            if o.key is not None and plain(o.key) not in request:
                request += f" on {plain(o.key)}"
            if o in (self._case.wrong, self._case.write) or o.complete is None:
                row = Row(o.invoke.time, "witness", CLIENTS, request, o.node or "", client_name(o))
                yield self._place(row, o.index)
            if o.complete is not None:
                text = f"{request} → {wording.result(o)}"
                row = Row(o.end_ns, "witness", o.node or "", text, CLIENTS, is_lost=o.type == "info")
                yield self._place(row, o.complete.index)

    def _list_faults(self) -> Iterator[Row]:
        for each in reversed(self._faults):
            # A fault at a failpoint may first hold the node. The node then stays alive until the hold ends.
            held_ns = integer(as_mapping(each.after).get("held_ns")) if "-at-" in each.fault else 0
            is_held = each.fault.startswith("hold")
            at_ns = each.start_ns + (0 if is_held else max(0, held_ns or 0))
            yield self._place(Row(at_ns, "fault", "", each.label), each.start)
            if each.healed_ns is not None and each.healed_ns <= self._case.end_ns and not each.instant:
                yield self._place(Row(each.healed_ns, "heal", "", f"end of {each.label}"), each.end)
            for node, at_ns in each.earlier_ns.items():
                if at_ns <= self._case.end_ns:
                    yield Row(at_ns, "heal", "", f"end of {each.label}, only on {node}")

    def _list_leaders(self) -> Iterator[Row]:
        for at_ns, node in [each for each in self._leaders if each[0] <= self._case.end_ns][-LEADERS_MAX:]:
            yield Row(at_ns, "leader", node, "is seen to lead")

    def _list_lines(self, unusual: Container[str]) -> Iterator[Row]:
        """Yields the first unusual log lines, and the last lines of the decisive node. A repeated line gets only one row."""
        case, finding = self._case, self._finding
        start_ns = min((each.start_ns for each in self._faults), default=case.start_ns)
        earlier = [each for each in case.lines if min(start_ns, finding.at_ns) <= each.at_ns <= case.end_ns]
        trace = {each.strip() for each in case.anomaly.trace if case.anomaly.origin}  # the witness shows it
        earlier = [each for each in earlier if each.text.strip() not in trace]
        new: dict[tuple[str, str], list[Line]] = {}
        for each in earlier:
            if (template := make_template(each.text)) in unusual:
                new.setdefault((each.node, template), []).append(each)
        for first, *more in islice(new.values(), LINES_MAX):
            remark = f"and {count(len(more), 'more time')}" if more else ""
            yield Row(first.at_ns, "unusual", first.node, log_lines.flatten(first.text), remark=remark)
        start = None if finding.event is None else find_start(case, finding.node, finding.event)
        since_ns = max(finding.at_ns - RECENT_NS, -NEVER if start is None else self._events[start].at_ns)
        own = [
            each for each in earlier if each.node == finding.node and since_ns <= each.at_ns <= finding.at_ns
        ]
        lasts = (next(same) for _, same in groupby(reversed(own), lambda each: make_template(each.text)))
        for each in [*islice(lasts, LINES_MAX)][::-1]:
            yield Row(each.at_ns, "log", each.node, log_lines.flatten(each.text))

    def _list_held(self) -> Iterator[int]:
        """Yields what other threads write while one is held at a failpoint."""
        traffic, events = self._traffic, self._events
        for fault in reversed(self._faults):
            end_ns = fault.healed_ns or self._case.end_ns
            for node in fault.effects:
                for hold in traffic.list_notes(node, fault.requested_ns, end_ns, "hold"):
                    during = traffic.between(events[hold].at_ns, events[hold].done_ns or events[hold].at_ns)
                    writes = (at for at in during if (events[at].node, events[at].kind) == (node, "write"))
                    yield from (hold, *islice(writes, HELD_MAX))

    def _list_rare(self) -> Iterator[int]:
        """Yields rare requests, such as votes, from shortly before the decisive event, each with its reply.

        It considers the decisive node, and the nodes that sent it a message of the finding.

        A request with one key is left out, because a node has only passed it on for a client.
        """
        case, traffic, events, finding = self._case, self._traffic, self._events, self._finding
        if finding.event is None:
            return
        shown = [events[at] for at in finding.events]
        nodes = {finding.node, *(each.node for each in shown if each.target == finding.node)}
        since_ns = max(0, min(case.start_ns, finding.at_ns - RECENT_NS))  # sunder's own probes come earlier
        earlier = reversed(traffic.between(since_ns, finding.at_ns))
        own = (at for at in earlier if {events[at].node, events[at].target} & nodes)
        rare: dict[tuple[str, str, str], int] = {}
        for at in traffic.list_rare(own):
            if not case.has_one_key(at):
                rare.setdefault((events[at].node, events[at].target, traffic.find_shape(at)), at)
        for at in [*rare.values()][:RARE_MAX]:
            yield from (each for each in (at, traffic.find_reply(at)) if each is not None)

    def _list_restarts(self, shown: Sequence[int]) -> Iterator[int]:
        """Yields each node's last restart, if it lies between the node's first shown event and the decisive event.

        Skips a node whose restart is already explained by a kill or a power loss in the story.
        """
        if (end := self._finding.event) is None:
            return
        events = self._events
        for node in self._traffic.nodes:
            first = min((at for at in shown if node in (events[at].node, events[at].target)), default=end)
            start = find_start(self._case, node, end)
            is_shown = any(node in each.effects and Harm.DOWN in each.harm for each in self._faults)
            if start is not None and first < start and not is_shown:
                yield start

    def list_events(self, places: Iterable[int]) -> Iterator[Row]:
        for at in places:
            row = self._describe_message(at) if self._events[at].is_message else self._describe_act(at)
            remarks = filter(None, (self._finding.remarks.get(at), row.remark))
            yield self._place(replace(row, remark="; ".join(remarks)), at)

    def _describe_message(self, at: int) -> Row:
        event, text = self._events[at], self._traffic.describe(at)
        node, target = (
            each if each in self._traffic.nodes else CLIENTS for each in (event.node, event.target)
        )
        if event.done_ns is None:
            return Row(event.at_ns, "message", node, text, target, "never arrived", is_lost=True)
        if (delay_ns := event.done_ns - event.at_ns) > LATE_NS:
            return Row(event.done_ns, "late", node, text, target, f"arrives {duration(delay_ns)} late")
        return Row(event.at_ns, "message", node, text, target)

    def _describe_act(self, at: int) -> Row:
        event = self._events[at]
        row, file = Row(event.at_ns, "disk", event.node, ""), name_file(event.target) or "all files"
        match event.kind:
            case "write":
                content = self._traffic.describe(at) or count(event.size, "byte")
                return replace(row, text=f"writes {file}: {content}", remark=_compare_page(self._events, at))
            case "sync" if event.done_ns is None:
                return replace(row, text=f"begins a sync of {file}", remark="never completed", is_lost=True)
            case "sync":
                return replace(row, at_ns=event.done_ns, text=f"has synced {file}")
            case "open":
                return replace(row, text=f"opens {file}")
            case "truncate":
                sizes = f"from {event.offset + event.size:,} to {count(event.offset, 'byte')}"
                return replace(row, text=f"truncates {file} {sizes}")
            case "unlink":
                return replace(row, text=f"deletes {file}")
            case "rename" | "exchange" | "link":
                other = name_file(event.content.decode(errors="replace"))
                word = "with" if event.kind == "exchange" else "to"
                return replace(row, text=f"{event.kind}s {other} {word} {file}")
            case "loss":
                text = f"loses {count(event.size, 'byte')} of {file}, from byte {event.offset:,} on"
                return replace(row, text=text, is_lost=True)
            case "log":
                return replace(row, kind="log", text=self._case.read_line(at))
            case _:
                return replace(row, kind="note", text=self._traffic.describe(at))


def describe_event(case: Case, at: int) -> str:
    """Says in one line what the node of a captured event does."""
    [row] = Story(case, Finding(), (), ()).list_events([at])
    text = shorten(row.text, case.keys, case.values, TEXT_MAX // 2)
    return f"sends {text} to {row.target}" if row.target else text


def _compare_page(events: Sequence[Event], at: int) -> str:
    """Says how a written page differs from the most similar recent page of the same file, at any offset.

    Many databases write a changed page to a new place.
    """
    new = events[at]
    if (size := len(new.content)) % SECTOR_BYTES or not 0 < size <= payloads.BYTES_MAX:
        return ""
    earlier = (
        each
        for each in reversed(events[max(0, at - EARLIER_EVENTS_MAX) : at])
        if (each.node, each.target, len(each.content)) == (new.node, new.target, size)
    )
    similar = islice(earlier, EARLIER_PAGES_MAX)
    old = min(similar, key=lambda each: payloads.count_changes(each.content, new.content), default=new)
    changes = payloads.describe_changes(old.content, new.content)
    return changes and f"changed since {clock(old.at_ns)}: {changes}"
