"""Chooses the events that may explain an anomaly, and puts them into one order of time.

The cause is often much older than the read that reveals it. So a sequence covers the whole period since the cluster last
passed its checks, but looks closely only at some moments: the operations of the witness, and the faults next to them.
In between, it follows the written values from node to node, and shows each log line that is new.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from sunder.checkers.health import digests
from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import client_name
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.results.report.charts.fault_spans import FaultSpan
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why import payloads
from sunder.harness.results.unusual import CLIENTS, make_template
from sunder.harness.results.wording import count, duration, integer, mapping, plain, seconds
from sunder.history.capture import WRITE_BYTES_MAX, Event
from sunder.history.history import Operation
from sunder.history.op import NEMESIS, SETTLE

NEAR, CLOSE = 30, 8
"""So many events, log lines and operations before and after each moment are included, and so many may be open."""
NEAR_NS, CLOSE_NS = 2_000_000_000, 100_000_000
LATE_NS = 20_000_000
"""A message that takes longer gets a second row when it arrives."""
FAULTS_MAX, SUSPECTS_MAX, SEARCHED_MAX, NEW_LINES_MAX, NOTES_MAX = 12, 3, 300, 40, 100
FILE_EVENTS_MAX, WITNESS_MAX, FOLDED_FAULTS_MAX = 6, 20, 100
SHORT_BYTES = 64
"""A longer message without a key of the witness is probably about something else. A shorter one may be a vote."""
SECTOR_BYTES, EARLIER_EVENTS_MAX = 512, 2_000


@dataclass(frozen=True)
class Row:
    """One line of the diagram. With a `target`, it is an arrow. Without a `node`, it concerns the whole cluster."""

    at_ns: int
    kind: str
    node: str
    text: str
    target: str = ""
    remark: str = ""
    is_open: bool = True
    """Whether the reader sees it at once."""
    is_lost: bool = False


def find_period(run: RunData, anomaly: Anomaly) -> tuple[int, int]:
    """Returns the time from the end of the last round before the witness, until the witness ends.

    If no fault was injected in that time, the period begins with the last round that had one.
    """
    times = [t for o in run.witness(anomaly) for t in (o.invoke.time, o.end_ns)]
    first_ns, last_ns = min(times, default=0), max(times, default=run.last_ns)
    first_ns = min(first_ns, max((f.start_ns for f in run.faults if f.start_ns <= last_ns), default=first_ns))
    ends = (o.end_ns for o in run.aside if o.f == SETTLE and o.complete is not None)
    return max((each for each in ends if each <= first_ns), default=0), last_ns


def match_words(words: Iterable[str]) -> re.Pattern[str]:
    """Returns a pattern for whole words. Numbers of fields, and parts of addresses, times and hex, are none."""
    choices = "|".join(map(re.escape, sorted(words))) or "(?!)"
    return re.compile(rf"(?<![\w<…])(?<!\d\.)(?<!^\()({choices})(?![\w>…]|[-.:][\w\"{{<])")


class Story:
    """The events around one anomaly."""

    def __init__(self, run: RunData, anomaly: Anomaly) -> None:
        self._run, self._teller, self._witness = run, run.text(anomaly), run.witness(anomaly)
        self.start_ns, self.end_ns = find_period(run, anomaly)
        own = [o for o in self._witness if o.process != NEMESIS]
        del own[WITNESS_MAX // 2 : -WITNESS_MAX // 2]
        self._own = own
        self._writes = [o for o in own if isinstance(o.invoke.value, int | str) and o.key is not None]
        self._keys = {plain(o.key) for o in own if o.key is not None}
        self._raw_keys = [each.encode(errors="replace") for each in self._keys]
        values = {plain(o.invoke.value) for o in self._writes}
        self.key = match_words(self._keys)
        self.words = match_words(self._keys | values)
        self._accused = str(anomaly.key) if anomaly.key in run.history.header.nodes else ""
        self._faults = self._choose_faults([o for o in own if o.index in anomaly.context])
        self._suspects = self._faults[: 1 if self._writes else SUSPECTS_MAX]
        acting = [o for o in own if o.f != digests.OBSERVATION]  # members differ before they are compared
        self._is_comparison = bool(own and self._accused and not acting)
        self._moments = {t for o in acting for t in (o.invoke.time, o.end_ns)} | {
            f.start_ns for f in self._suspects
        }
        self._spans = [(o.invoke.time, o.end_ns) for o in own]

    def list_rows(self, events: Sequence[Event], lines: Sequence[Line], unusual: Container[str]) -> list[Row]:
        """`events` and `lines` are in order of time. `unusual` has the templates that only this run has."""
        rows = [
            *self._list_operations(),
            *self._list_events([each for each in events if each.kind != "log"]),
            *self._list_faults(),
            *self._list_lines(lines, unusual),
        ]
        return [*self._fold_repeats(sorted(rows, key=lambda row: row.at_ns))]

    def _choose_faults(self, context: Sequence[Operation]) -> list[FaultSpan]:
        """Returns the faults of the period. Those on an accused node come first, then those that follow the last write.

        An operation of the `context`, such as the last read that still showed the value, counts like a write.
        """
        written_ns = max((o.invoke.time for o in (*self._writes, *context)), default=self.start_ns)
        faults = (f for f in self._run.faults if f.injected and f.start_ns <= self.end_ns)
        return sorted(
            (f for f in faults if self._find_end(f) >= self.start_ns),
            key=lambda f: (
                self._accused not in f.effects,
                self._find_end(f) < written_ns,
                abs(f.start_ns - (written_ns if self._writes else self.end_ns)),
            ),
        )[: FAULTS_MAX + FOLDED_FAULTS_MAX]

    def _find_end(self, fault: FaultSpan) -> int:
        return fault.start_ns if fault.instant else fault.healed_ns or self.end_ns

    def _list_faults(self) -> Iterator[Row]:
        for rank, each in enumerate(self._faults):
            at_ns, remark = each.start_ns, ""
            # The node lives until the hold ends.
            if each.fault in ("kill-at-failpoint", "power-loss-at-failpoint"):
                at_ns += min(max(0, integer(mapping(each.after).get("held_ns")) or 0), self._run.last_ns)
            if each.fault.startswith("power-loss") and each.verified and each.hits is not None:
                remark = (
                    f"syncs stop, and the kill that follows destroys {count(each.hits, 'unsynced change')}"
                )
            yield Row(at_ns, "fault", "", each.label, remark=remark, is_open=rank < FAULTS_MAX)
            if each.healed_ns is not None and not each.instant:
                yield Row(each.healed_ns, "heal", "", f"end of {each.label}", is_open=each in self._suspects)

    def _find_near(self, times: Sequence[int], reach: int = NEAR) -> dict[int, bool]:
        """Returns the places of the times that are near a moment, and whether each is close to one."""
        found: dict[int, bool] = {}
        for moment in self._moments:
            middle = bisect_left(times, moment)
            for at in range(max(0, middle - reach), min(len(times), middle + reach)):
                if (distance_ns := abs(times[at] - moment)) <= NEAR_NS:
                    is_close = -CLOSE <= at - middle < CLOSE // 2 and distance_ns <= CLOSE_NS
                    found[at] = found.get(at) or is_close
        return found

    def _list_operations(self) -> Iterator[Row]:
        for number, each in enumerate(self._witness, 1):
            if each.process != NEMESIS:
                yield from self._describe_operation(each, f"({number}) ")
        clients, shown = self._run.clients, {o.index for o in self._witness}
        for at in sorted(self._find_near(clients.asked_ns.data, CLOSE)):
            if (each := clients.operation(at)).index not in shown and each.parent in (None, *shown):
                yield from self._describe_operation(each, "")

    def _describe_operation(self, o: Operation, number: str) -> Iterator[Row]:
        kind, node, request = "witness" if number else "operation", o.node or "", self._teller.request(o)
        is_open = bool(number) or any(o.parent == each.index for each in self._witness)
        if o.key is not None and plain(o.key) not in request:
            request += f" on {plain(o.key)}"
        yield Row(o.invoke.time, kind, CLIENTS, f"{number}{request}", node, client_name(o), is_open)
        if o.complete is not None:
            text, why = f"{number}{request} → {self._teller.result(o)}", number and self._teller.why(o)
            yield Row(o.end_ns, kind, node, text, CLIENTS, why, is_open, is_lost=o.type == "info")

    def _list_lines(self, lines: Sequence[Line], unusual: Container[str]) -> Iterator[Row]:
        times = [each.at_ns for each in lines]
        chosen, first = self._find_near(times), dict[tuple[str, str], int]()
        for at in range(bisect_left(times, self.start_ns), bisect_right(times, self.end_ns)):
            first.setdefault((lines[at].node, make_template(lines[at].text)), at)
        chosen = dict.fromkeys(islice(first.values(), 4 * NEW_LINES_MAX), False) | chosen
        for each in self._suspects:  # a node that returns often says what it has recovered
            after = range(bisect_left(times, self._find_end(each)), bisect_right(times, self.end_ns))
            chosen = dict.fromkeys(after[: 2 * NEAR], False) | chosen
        new = [at for (_, template), at in first.items() if template in unusual]
        for at, is_open in sorted((chosen | dict.fromkeys(new[:NEW_LINES_MAX], True)).items()):
            line = lines[at]
            kind = "unusual" if make_template(line.text) in unusual else "log"
            is_other = self._is_comparison and kind == "log" and line.node != self._accused
            yield Row(
                line.at_ns, kind, line.node, log_lines.flatten(line.text), is_open=is_open and not is_other
            )

    def _list_events(self, events: Sequence[Event]) -> Iterator[Row]:
        nodes = self._run.history.header.nodes
        inner, outer = list[Event](), list[Event]()
        for each in events:
            if each.node not in nodes or (each.is_message and each.target not in nodes):
                outer.append(each)
            elif each.node != each.target or self._has_key(each):
                inner.append(each)
        for at, is_open in sorted(self._choose_events(inner).items()):
            for row in self._describe_event(inner[at], is_open):
                if is_open and (changes := _compare_page(inner, at)):
                    yield replace(row, remark=changes)
                else:
                    yield row
        for each in self._find_requests(outer):
            yield from self._describe_event(each, True)

    def _has_key(self, event: Event) -> bool:
        return any(key in event.content for key in self._raw_keys)

    def _find_unrelated(self, events: Sequence[Event], places: Sequence[int]) -> Iterator[int]:
        """Yields the long messages and writes that neither have a key of the witness, nor answer a message with one."""
        if not any(self._has_key(events[at]) for at in places):
            return  # the keys are not legible
        awaited = set[tuple[str, str]]()
        for at in places:
            if self._has_key(each := events[at]):
                awaited.add((each.target, each.node))
            elif (each.node, each.target) in awaited:
                awaited.remove((each.node, each.target))
            elif len(each.content) > SHORT_BYTES:
                yield at

    def _choose_events(self, events: Sequence[Event]) -> dict[int, bool]:
        """Returns the places of the events to show, and whether each is open."""
        times, chosen = [each.at_ns for each in events], dict[int, bool]()
        for at, is_close in self._find_near(times).items():
            each = events[at]
            is_lost = (each.is_message or each.kind == "sync") and each.done_ns is None
            is_during = any(start_ns <= each.at_ns <= end_ns for start_ns, end_ns in self._spans)
            is_suspect = not self._writes and self._accused in ("", each.node, each.target)
            chosen[at] = is_during or (is_close and (is_lost or is_suspect))
        chosen |= dict.fromkeys(self._find_unrelated(events, sorted(chosen)), False)
        late = sorted((each.done_ns or 0, at) for at, each in enumerate(events) if _is_late(each))
        for near, is_close in self._find_near([done_ns for done_ns, _ in late], CLOSE).items():
            chosen[late[near][1]] = is_close or chosen.get(late[near][1], False)
        period = range(bisect_left(times, self.start_ns), bisect_right(times, self.end_ns))
        notes = {
            at: any(f.requested_ns <= times[at] <= self._find_end(f) + CLOSE_NS for f in self._suspects)
            for at in period
            if events[at].kind in ("note", "hold")
        }
        for at in sorted(notes, key=lambda at: not notes[at])[:NOTES_MAX]:
            chosen[at] = notes[at]
            if chosen[at] and events[at].kind == "hold":
                chosen |= dict.fromkeys(_find_disk_events(events, at), True)
        for write in self._writes:
            later = range(bisect_left(times, write.invoke.time), period.stop)
            chosen |= dict.fromkeys(self._follow(write, events, later), True)
        return chosen

    def _follow(self, write: Operation, events: Sequence[Event], places: range) -> Iterator[int]:
        """Yields where a written value first crosses each link, first reaches each file, and where that file is synced."""
        key, value, left = (
            match_words([plain(write.key)]),
            match_words([plain(write.invoke.value)]),
            SEARCHED_MAX,
        )
        seen, unsynced = set[tuple[str, str]](), set[tuple[str, str]]()
        for at in places:
            each = events[at]
            way = each.node, each.target
            if each.kind == "sync" and way in unsynced:
                unsynced.remove(way)
                yield at
            elif left and way not in seen and self._has_key(each):
                left -= 1
                if (found := key.search(text := payloads.describe(each.content))) and value.search(
                    text, found.end()
                ):
                    seen.add(way)
                    unsynced.add(way)
                    yield at

    def _find_requests(self, events: Sequence[Event]) -> Iterator[Event]:
        """Yields the bytes of the witness's requests and answers. A request is the first message with its key."""
        for o in self._own:
            start = bisect_left(events, o.invoke.time, key=lambda each: each.at_ns)
            during = [each for each in events[start : start + SEARCHED_MAX] if each.at_ns <= o.end_ns]
            requests = (
                e for e in during if e.target == o.node and self.key.search(payloads.describe(e.content))
            )
            if (request := next(requests, None)) and request.route:
                routes = request.route, request.route[::-1]
                later = during[during.index(request) :]
                yield from islice((each for each in later if each.route in routes and each.content), CLOSE)

    def _describe_event(self, event: Event, is_open: bool) -> Iterator[Row]:
        nodes, done_ns = self._run.history.header.nodes, event.done_ns
        node, target = (each if each in nodes else CLIENTS for each in (event.node, event.target))
        text, file = payloads.describe(event.content), "/".join(event.target.split("/")[-2:])
        row = Row(event.at_ns, "disk", node, text, is_open=is_open)
        match event.kind:
            case "hold":
                yield replace(row, kind="note")
            case "note" | "stall" | "log":
                yield replace(row, kind=event.kind)
            case "write":
                yield replace(row, text=f"writes {file}: {text}")
            case "sync" if done_ns is None:
                yield replace(row, text=f"begins to sync {file}", remark="never completed", is_lost=True)
            case "sync":
                yield replace(row, text=f"begins to sync {file}")
                yield replace(
                    row, at_ns=done_ns, text=f"has synced {file}", remark=f"began at {event.at_ns / 1e9:.6f}"
                )
            case "tcp" | "udp" | "FIN" | "RST":
                row = replace(row, kind="message", target=target, text=text if event.content else event.kind)
                row = replace(row, is_open=is_open and node != target)
                if done_ns is None:
                    yield replace(row, remark="never arrived", is_lost=True)
                    return
                yield replace(row, remark=f"takes {duration(done_ns - event.at_ns)}")
                if _is_late(event):
                    yield replace(
                        row,
                        at_ns=done_ns,
                        kind="late",
                        remark=f"arrives only now; sent at {seconds(event.at_ns)}",
                    )

    def _fold_repeats(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Folds rows that differ only in numbers from an earlier one, such as heartbeats. Each moment begins anew.

        The first number counts, because it is often the type of a message.
        """
        seen, files = set[object](), Counter[object]()
        for row in rows:
            if row.kind in ("witness", "fault", "heal"):
                seen.clear()
            if row.kind in ("witness", "fault", "heal", "note"):
                files.clear()
            if row.is_open and row.kind == "disk" and not row.is_lost:
                action = row.node, make_template(row.text.partition(": ")[0]), bool(self.key.search(row.text))
                files[action] += 1
                yield replace(row, is_open=files[action] <= FILE_EVENTS_MAX)
            elif (
                row.is_open
                and row.kind in ("message", "late", "log", "unusual")
                and not self.key.search(row.text)
            ):
                first = re.match(r"[\[{](?:\d+:)?\d+", row.text)
                shape = (
                    row.kind,
                    row.node,
                    row.target,
                    row.is_lost,
                    first and first[0],
                    make_template(row.text),
                )
                yield replace(row, is_open=shape not in seen)
                seen.add(shape)
            else:
                yield row


def _find_disk_events(events: Sequence[Event], hold: int) -> list[int]:
    """Returns the first writes and syncs of each file that other threads make while one is held."""
    held, files = events[hold], dict[str, list[int]]()
    end = bisect_right(events, held.done_ns or held.at_ns + NEAR_NS, key=lambda each: each.at_ns)
    for at in range(hold, end):
        if events[at].node == held.node and events[at].kind in ("write", "sync"):
            files.setdefault(events[at].target, []).append(at)
    return [at for own in islice(files.values(), CLOSE) for at in own[:FILE_EVENTS_MAX]]


def _compare_page(events: Sequence[Event], at: int) -> str:
    """Says how a page differs from the most similar recent one of its file. Many databases move a page to change it."""
    new = events[at]
    if new.kind != "write" or (size := len(new.content)) % SECTOR_BYTES or not 0 < size <= WRITE_BYTES_MAX:
        return ""
    earlier = (
        each
        for each in reversed(events[max(0, at - EARLIER_EVENTS_MAX) : at])
        if (each.node, each.target, len(each.content)) == (new.node, new.target, size)
    )
    old = min(
        islice(earlier, NEAR), key=lambda each: payloads.count_changes(each.content, new.content), default=new
    )
    changes = payloads.describe_changes(old.content, new.content)
    return changes and f"changed since {old.at_ns / 1e9:.6f}: {changes}"


def _is_late(event: Event) -> bool:
    return event.is_message and event.done_ns is not None and event.done_ns - event.at_ns > LATE_NS
