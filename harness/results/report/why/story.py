"""Chooses the few events that lead to an anomaly, and puts them into one order of time."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import chain, groupby, islice
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from sunder.checkers.witness.explanation import client_name
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.results.report.charts.fault_spans import FaultSpan
from sunder.harness.results.report.why import payloads
from sunder.harness.results.report.why.clues import Clues
from sunder.harness.results.report.why.traffic import REACTION_NS, shorten
from sunder.harness.results.unusual import CLIENTS, make_template
from sunder.harness.results.wording import clock, count, duration, integer, mapping, plain
from sunder.history.capture import WRITE_BYTES_MAX, Event
from sunder.history.op import NEMESIS, PROBE

LATE_NS = 20_000_000
"""A message that takes longer stands where it arrives."""
RECENT_NS = 1_000_000_000
WITNESS_MAX, FAULTS_MAX, LEADERS_MAX, LINES_MAX, RARE_MAX, HELD_MAX = 6, 4, 3, 4, 2, 4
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


class Story:
    """`faults` are those that matter. `leaders` has each time at which a new one was seen."""

    def __init__(self, clues: Clues, faults: Sequence[FaultSpan], leaders: Sequence[tuple[int, str]]) -> None:
        self._clues, self._traffic, self._events = clues, clues.traffic, clues.traffic.events
        self._faults, self._leaders = faults[-FAULTS_MAX:], leaders

    def list_rows(self, lines: Sequence[Line], unusual: Container[str], rows_max: int) -> list[Row]:
        """Returns the most telling events in order of time. `unusual` has the templates that only this run has."""
        clues = self._clues
        ranked = chain(
            self._list_operations(),
            self._list_events([*clues.scene.events, *clues.answer.events]),
            self._list_faults(),
            self._list_leaders(),
            self._list_events(self._list_path()),
            self._list_copies(),
            self._list_lines(lines, unusual),
            self._list_events(self._list_background()),
        )
        chosen: dict[tuple[int, str, str, str], Row] = {}
        for row in ranked:
            chosen.setdefault((row.at_ns, row.node, row.target, row.text), row)
            if len(chosen) >= rows_max:
                break
        rows = sorted(
            chosen.values(), key=lambda row: (row.at_ns, row.node == CLIENTS, KINDS.index(row.kind))
        )
        return [replace(row, text=shorten(row.text, clues.keys, clues.values, TEXT_MAX)) for row in rows]

    def _list_operations(self) -> Iterator[Row]:
        own = [o for o in self._clues.witness if o.process != NEMESIS and (o.node or o.process != PROBE)]
        del own[WITNESS_MAX // 2 : -WITNESS_MAX // 2]
        teller = self._clues.run.text(self._clues.anomaly)
        for o in own:
            request = teller.request(o)
            if o.key is not None and plain(o.key) not in request:
                request += f" on {plain(o.key)}"
            if o in (self._clues.wrong, self._clues.write) or o.complete is None:
                yield Row(o.invoke.time, "witness", CLIENTS, request, o.node or "", client_name(o))
            if o.complete is not None:
                text = f"{request} → {teller.result(o)}"
                yield Row(o.end_ns, "witness", o.node or "", text, CLIENTS, is_lost=o.type == "info")

    def _list_faults(self) -> Iterator[Row]:
        for each in reversed(self._faults):
            # The node lives until the hold ends.
            held_ns = integer(mapping(each.after).get("held_ns")) if "-at-" in each.fault else 0
            is_held = each.fault.startswith("hold")
            yield Row(each.start_ns + (0 if is_held else max(0, held_ns or 0)), "fault", "", each.label)
            yield from self._list_events(self._clues.list_losses(each)[:2])
            if each.healed_ns is not None and each.healed_ns <= self._clues.end_ns and not each.instant:
                yield Row(each.healed_ns, "heal", "", f"end of {each.label}")
            for node, at_ns in each.earlier_ns.items():
                if at_ns <= self._clues.end_ns:
                    yield Row(at_ns, "heal", "", f"end of {each.label}, only on {node}")

    def _list_leaders(self) -> Iterator[Row]:
        for at_ns, node in [each for each in self._leaders if each[0] <= self._clues.end_ns][-LEADERS_MAX:]:
            yield Row(at_ns, "leader", node, "is seen to lead")

    def _list_path(self) -> list[int]:
        """Returns what leads to the wrong answer, and to the acknowledgement of a write that it misses."""
        clues, found = self._clues, list[int]()
        for scene, op in ((clues.answer, clues.wrong), (clues.scene, clues.write)):
            if scene.output:
                since_ns = (
                    op.invoke.time if op and op.invoke.time <= scene.at_ns else scene.at_ns - REACTION_NS
                )
                path = self._traffic.trace_back(scene.node, scene.at_ns, since_ns)
                found += [at for at in path if self._events[at].is_message][:WITNESS_MAX]
        return found

    def _list_copies(self) -> Iterator[Row]:
        for copy in self._clues.copies.values():
            if copy.received is not None and self._traffic.is_between_nodes(copy.received):
                yield from self._list_events([copy.received])
            for row in self._list_events([] if copy.written is None else [copy.written]):
                synced_ns = None if copy.synced is None else self._events[copy.synced].done_ns
                remark = "never synced" if synced_ns is None else f"synced at {clock(synced_ns)}"
                yield replace(row, remark=remark, is_lost=synced_ns is None)

    def _list_lines(self, lines: Sequence[Line], unusual: Container[str]) -> Iterator[Row]:
        """Yields the first unusual log lines, and the last ones of the node at the scene. Says a repetition once."""
        clues, scene = self._clues, self._clues.scene
        start_ns = min((each.start_ns for each in self._faults), default=clues.start_ns)
        earlier = [each for each in lines if min(start_ns, scene.at_ns) <= each.at_ns <= clues.end_ns]
        new: dict[tuple[str, str], list[Line]] = {}
        for each in earlier:
            if (template := make_template(each.text)) in unusual:
                new.setdefault((each.node, template), []).append(each)
        for first, *more in islice(new.values(), LINES_MAX):
            remark = f"and {count(len(more), 'more time')}" if more else ""
            yield Row(first.at_ns, "unusual", first.node, log_lines.flatten(first.text), remark=remark)
        own = [
            each for each in earlier if each.node == scene.node and 0 <= scene.at_ns - each.at_ns <= RECENT_NS
        ]
        lasts = (next(same) for _, same in groupby(reversed(own), lambda each: make_template(each.text)))
        for each in [*islice(lasts, LINES_MAX)][::-1]:
            yield Row(each.at_ns, "log", each.node, log_lines.flatten(each.text))

    def _list_background(self) -> Iterator[int]:
        """Yields what other threads write while one is held at a failpoint, and the last rare messages of the node."""
        traffic, events, scene = self._traffic, self._events, self._clues.scene
        for fault in reversed(self._faults):
            for node in fault.effects if fault.fault.endswith("failpoint") else ():
                notes = traffic.list_notes(node, fault.requested_ns, fault.healed_ns or self._clues.end_ns)
                for hold in (at for at in notes if events[at].kind == "hold"):
                    during = traffic.between(events[hold].at_ns, events[hold].done_ns or events[hold].at_ns)
                    writes = (at for at in during if (events[at].node, events[at].kind) == (node, "write"))
                    yield from (hold, *islice(writes, HELD_MAX))
        since_ns = max([scene.at_ns - RECENT_NS, *sorted(each.start_ns for each in self._faults)[:1]])
        earlier = reversed(traffic.between(since_ns, scene.at_ns))
        own = (at for at in earlier if scene.node in (events[at].node, events[at].target))
        rare = {
            traffic.find_shape(at): at for at in [*islice(traffic.list_rare(own), LINES_MAX * RARE_MAX)][::-1]
        }
        for at in [*rare.values()][-RARE_MAX:] if scene.output else ():
            yield from (each for each in (at, traffic.find_reply(at)) if each is not None)

    def _list_events(self, places: Iterable[int]) -> Iterator[Row]:
        for at in places:
            event, text = self._events[at], self._traffic.describe(at)
            node, target = (
                each if each in self._traffic.nodes else CLIENTS for each in (event.node, event.target)
            )
            file, done_ns = "/".join(event.target.split("/")[-2:]), event.done_ns
            match event.kind:
                case "hold" | "note" | "stall" | "log":
                    yield Row(event.at_ns, "note", node, text)
                case "write":
                    yield Row(
                        event.at_ns,
                        "disk",
                        node,
                        f"writes {file}: {text}",
                        remark=_compare_page(self._events, at),
                    )
                case "sync":
                    yield Row(done_ns or event.at_ns, "disk", node, f"has synced {file}")
                case _ if done_ns is None:
                    yield Row(event.at_ns, "message", node, text, target, "never arrived", is_lost=True)
                case _ if done_ns - event.at_ns > LATE_NS:
                    yield Row(
                        done_ns, "late", node, text, target, f"arrives {duration(done_ns - event.at_ns)} late"
                    )
                case _:
                    yield Row(event.at_ns, "message", node, text, target)


def _compare_page(events: Sequence[Event], at: int) -> str:
    """Says how a page differs from the most similar recent one of its file. Many databases move a page to change it."""
    new = events[at]
    if (size := len(new.content)) % SECTOR_BYTES or not 0 < size <= WRITE_BYTES_MAX:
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
