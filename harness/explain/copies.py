"""Follows each copy of a write that an answer has missed: received, written, synced, and destroyed.

A copy is a place in a file where the key appears next to the written value, or next to a later value. The format of the
files is unknown, so the search can miss copies. Two safeguards prevent wrong conclusions from that. First, this write
or similar ones (the controls) must be found on enough nodes; otherwise, the analysis gives up. Second, if a node has
written a file that sunder cannot read, the analysis assumes that the value may be in that file.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice

from sunder.harness.common.wording import clock, integer
from sunder.harness.explain import answers, crashes, payloads
from sunder.harness.explain.case import VALUES_MAX, Case, Finding, list_values
from sunder.harness.explain.traffic import SAMPLE_MAX, SEARCHED_MAX, name_file
from sunder.harness.explain.values import Pattern
from sunder.history.capture import Event
from sunder.history.history import NEVER, Operation
from sunder.history.plural import count
from sunder.history.values import as_mapping

CONTROLS_MAX, CONTROL_NS, COPIES_MAX, HIDING_BYTES_MIN = 8, 2_000_000_000, 1_000, 64
CONTROLS_MIN = 3
"""The number of control writes that must be on equally many nodes to show that a database keeps fewer copies than a majority."""
STAGES = {
    "synced": "{} had synced it",
    "written": "{} had written it without a completed sync",
    "replaced": "{} had a value that may have replaced it",
    "destroyed": "no legible copy was left on {}",
    "nameless": "{} had written it only to a deleted file",
    "received": "{} had only received it",
    "": "no copy was seen on {}",
}
"""The stages that a write can have reached on a node, each with its wording."""
UNLINKED = " (deleted)"
"""Linux appends this to the path of a file that was deleted while it is still open."""
ILLEGIBLE = (
    "sunder cannot follow the copies of this write, because it finds keys with their values in the files of too few "
    "nodes. The files may be compressed, encrypted, or written through memory. Turn that off, if the database can."
)
UNKNOWN_FORMAT = (
    "sunder cannot follow the copies of this write. The nodes' files seem to have keys and values, but sunder cannot "
    "tell where each of them ends. Give the database a `Diagnostics.decode` that returns them as words."
)

_PLAIN = re.compile(rb"[ -~\t\r\n]*\0*")


@dataclass
class Copy:
    """Some bytes of a file, and the events that wrote and destroyed them."""

    path: str
    start: int
    end: int
    written: int
    is_exact: bool
    """False if the bytes hold the value of a later or concurrent write, which may have replaced the followed one."""
    synced_ns: int = NEVER
    can_sync: bool = True
    """False after a failed sync. A later sync does not make the bytes durable."""
    destroyed: int = NEVER


@dataclass
class BinaryFile:
    """A file with writes that are binary or only partly captured. It may hold an undetected copy until the event `removed`."""

    path: str
    writes: list[int] = field(default_factory=list[int])
    removed: int = NEVER


@dataclass
class Holder:
    """What one node has done with a write: when it received it, and which copies it has made."""

    received: int | None = None
    copies: list[Copy] = field(default_factory=list[Copy])
    nameless: int | None = None
    """The node's first write of the value to an open file that was already deleted. No later process can open that file."""
    binary: dict[str, BinaryFile] = field(default_factory=dict[str, BinaryFile])
    removed: list[BinaryFile] = field(default_factory=list[BinaryFile])
    links: list[set[str]] = field(default_factory=list[set[str]])
    """For each file with hard links, the set of its names. `copies` has separate entries for each name."""

    def list_names(self, path: str) -> set[str]:
        return next((each for each in self.links if path in each), {path})

    def remove(self, path: str, at: int) -> None:
        self.list_names(path).discard(path)
        if file := self.binary.pop(path, None):
            self.removed.append(replace(file, removed=at))

    def holds(self, at: int) -> bool:
        """Whether the node has a copy just after the event `at`."""
        return any(each.written <= at < each.destroyed for each in self.copies)


class Ledger:
    """The copies of one write on each node, until `end_ns`. With `decodes`, it also looks into encoded values."""

    def __init__(self, case: Case, write: Operation, end_ns: int, *, decodes: bool) -> None:
        self._traffic, self._events, self._decodings = case.traffic, case.events, SEARCHED_MAX * decodes
        self._is_partial, self._case = case.is_partial, case
        every = case.list_writes(write.key) if write.f == "put" else []
        rivals = [o for o in every if o.index != write.index and (o.type != "ok" or o.end > write.index)]
        later = list_values(o for o in rivals if o.index > write.end)
        self._exact = Pattern(write.key, [write.invoke.value])
        self._later = Pattern(write.key, [write.invoke.value, *later])
        self._rivals = Pattern(write.key, [write.invoke.value, *list_values(rivals)])
        """A concurrent write may have replaced this one, but only on a node that had it."""
        self.sees_replacement = len(rivals) <= VALUES_MAX and all(o.f != "delete" for o in rivals)
        """True if the search can recognize every write that may have replaced this one: none is a delete, and they are few enough."""
        self.holders = {node: Holder() for node in case.traffic.nodes}
        self.period = case.traffic.between(write.invoke.time, end_ns)
        for at in self.period:
            event = case.events[at]
            if holder := self.holders.get(event.target if event.is_message else event.node):
                self._apply(holder, at, event)

    def list_holders(self, at: int) -> list[str]:
        return [node for node, each in self.holders.items() if each.holds(at)]

    def count_reached(self, *, in_files: bool) -> int:
        if in_files:
            return sum(bool(each.copies) or each.nameless is not None for each in self.holders.values())
        return sum(each.received is not None for each in self.holders.values())

    def find_stage(self, node: str, at: int) -> str:
        """Returns the key in STAGES that says how far the write had come on a node at the event `at`."""
        holder, at_ns = self.holders[node], self._events[at].at_ns
        if live := [each for each in holder.copies if each.written <= at < each.destroyed]:
            if not (exact := [each for each in live if each.is_exact]):
                return "replaced"
            return "synced" if any(each.synced_ns <= at_ns for each in exact) else "written"
        if any(each.written <= at for each in holder.copies):
            return "destroyed"
        if holder.nameless is not None and holder.nameless <= at:
            return "nameless"
        has_arrived = holder.received is not None and self._traffic.read_arrival_ns(holder.received) <= at_ns
        return "received" if has_arrived else ""

    def describe_stages(self, at: int) -> str:
        stages: dict[str, list[str]] = {}
        for node in self.holders:
            stages.setdefault(self.find_stage(node, at), []).append(node)
        return "; ".join(
            words.format(", ".join(stages[each])) for each, words in STAGES.items() if each in stages
        )

    def _apply(self, holder: Holder, at: int, event: Event) -> None:
        if event.is_message:
            if holder.received is None and event.done_ns is not None and self._locate(at, self._exact):
                holder.received = at
            return
        live = [each for each in holder.copies if each.destroyed == NEVER]
        own = [each for each in live if each.path == event.target]
        names = holder.list_names(event.target)
        linked = [each for each in live if each.path in names]
        match event.kind:
            case "write" | "loss":  # a fault's `loss` has its own event for each hard link
                for name in sorted(names) if event.kind == "write" else [event.target]:
                    self._overwrite(holder, [each for each in live if each.path == name], at, name)
            case "truncate":
                _destroy([each for each in linked if each.end > event.offset], at)
            case "unlink" if event.done_ns is not None:
                _destroy(own, at)
                holder.remove(event.target, at)
            case "rename" | "exchange" if event.done_ns is not None:
                self._rename(holder, live, at)
            case "link" if event.done_ns is not None:
                self._link(holder, live, at)
            case "sync" if event.done_ns is not None:
                covered = (
                    each for each in (linked if event.target else live) if self._has_survived(each, event)
                )
                _sync([*covered], event, event.done_ns)
            case "disk":  # in a partial capture, no `loss` says which copies the fault has spared
                for each in live if self._is_partial and not event.target else linked:
                    each.can_sync = False
            case _:
                pass

    def _has_survived(self, copy: Copy, event: Event) -> bool:
        """Whether a copy is certainly still there at an event. A partial capture may not even show that the power failed."""
        written = self._events[copy.written]
        return not self._is_partial or event.at_ns <= _find_fault_ns(self._case, written, "power")

    def _overwrite(self, holder: Holder, own: list[Copy], at: int, path: str) -> None:
        event = self._events[at]
        spans = self._locate_in_file(at, self._rivals if holder.copies else self._later)
        exact = self._locate_in_file(at, self._exact) if spans else spans
        hit = [each for each in own if each.start < event.offset + event.size and event.offset < each.end]
        _destroy([each for each in hit if (each.start, each.end) not in spans], at)
        spans -= {(each.start, each.end) for each in hit}
        if event.kind == "loss":  # the beginning of a torn value is no copy
            spans = {
                (start, end)
                for start, end in spans
                if not any(each.start == start and end < each.end for each in hit)
            }
        if event.target.endswith(UNLINKED):
            holder.nameless = at if exact and holder.nameless is None else holder.nameless
            return
        synced_ns = event.at_ns if event.kind == "loss" else NEVER
        is_full = len(holder.copies) >= COPIES_MAX
        if not is_full:
            holder.copies += (Copy(path, *each, at, each in exact, synced_ns) for each in sorted(spans))
        is_cut = event.size > len(event.content)
        if event.kind == "write" and ((is_full and spans) or is_cut or not _PLAIN.fullmatch(event.content)):
            holder.binary.setdefault(event.target, BinaryFile(event.target)).writes.append(at)

    def _rename(self, holder: Holder, live: list[Copy], at: int) -> None:
        old, new = self._events[at].content.decode(errors="replace"), self._events[at].target
        moves = {old: new}
        if self._events[at].kind == "exchange":
            moves[new] = old
        elif new != old:
            _destroy([each for each in live if each.path == new], at)
            holder.remove(new, at)

        def move(path: str) -> str:
            moved = (b + path.removeprefix(a) for a, b in moves.items() if f"{path}/".startswith(f"{a}/"))
            return next(moved, path)

        for each in live:
            each.path = move(each.path)
        holder.binary = {move(path): replace(file, path=move(path)) for path, file in holder.binary.items()}
        holder.links = [{*map(move, each)} for each in holder.links if len(each) > 1]

    def _link(self, holder: Holder, live: list[Copy], at: int) -> None:
        old, new = self._events[at].content.decode(errors="replace"), self._events[at].target
        names = holder.list_names(old)
        holder.links = [*(each for each in holder.links[-COPIES_MAX:] if each is not names), names | {new}]
        if len(holder.copies) < COPIES_MAX:
            holder.copies += [replace(each, path=new) for each in live if each.path == old]
        if file := holder.binary.get(old):
            holder.binary[new] = replace(file, path=new)

    def _locate_in_file(self, at: int, pattern: Pattern) -> set[tuple[int, int]]:
        offset = self._events[at].offset
        return {(offset + start, offset + end) for start, end in self._locate(at, pattern)}

    def _locate(self, at: int, pattern: Pattern) -> list[tuple[int, int]]:
        content = self._events[at].content
        may_decode = self._decodings and payloads.may_have(content, pattern.key)
        if (found := pattern.locate(content)) or not may_decode:
            return found
        self._decodings -= 1
        start = max(0, content.find(pattern.key))
        return [(start, start + 1)] if self._traffic.has_value(at, pattern) else []


def find(case: Case, answer: Finding) -> Finding:
    """Finds the event that left a write with too few copies. If it had enough, the finding for the wrong `answer` stands."""
    write = case.write
    assert write is not None, case.anomaly
    if not case.traffic.between(-NEVER, write.invoke.time):
        return replace(
            answer, lacks=["The capture has lost its beginning, which has the write: shrink the run first."]
        )
    required = _count_required(case, write)
    if usual := _count_usual(case, write):
        required = min(required, usual)
    for in_files, decodes in ((True, False), (True, True), (False, True)):
        ledger = Ledger(case, write, answer.at_ns, decodes=decodes)
        controls = (
            Ledger(case, o, o.end_ns + CONTROL_NS, decodes=decodes) for o in _list_controls(case, write)
        )
        if any(each.count_reached(in_files=in_files) >= required for each in chain([ledger], controls)):
            judged = _Copies(case, write, ledger, required)
            if not in_files:
                return judged.find_in_messages(answer, write)
            if case.is_partial:
                return judged.find_in_partial_capture(answer, write)
            return judged.find_in_files(answer)
    has_files = any(each.kind == "write" for each in case.events)
    return replace(answer, lacks=[_describe_obstacle(case, write, required)] if has_files else [])


def _describe_obstacle(case: Case, write: Operation, required: int) -> str:
    """Says why the files show too few copies, both of this write and of its controls."""
    for each in (write, *_list_controls(case, write)):
        pattern = Pattern(each.key, [each.invoke.value])
        events = (case.events[at] for at in case.traffic.between(each.invoke.time, each.end_ns + CONTROL_NS))
        if len({e.node for e in events if e.kind == "write" and pattern.may_match(e.content)}) >= required:
            return UNKNOWN_FORMAT
    return ILLEGIBLE


class _Copies:
    def __init__(self, case: Case, write: Operation, ledger: Ledger, required: int) -> None:
        self._case, self._events, self._ledger, self._required = case, case.events, ledger, required
        self._write = f"`{case.wording.request(write)}`"
        keys = dict.fromkeys(o.key for o in (write, *_list_controls(case, write)))
        self._known = [Pattern(key, list_values([write, *case.list_writes(key)[::-1]])) for key in keys]
        self._acknowledgement = answers.find_origin(case, write)
        self._last = ledger.period.stop - 1 if ledger.period else 0

    def find_in_messages(self, answer: Finding, write: Operation) -> Finding:
        """Analyzes the write from messages alone, for a database whose files sunder cannot read.

        A node then certainly lacks a copy in only two cases: it never received the value, or it exited before it wrote
        any file.
        """
        events = self._events
        exits = [at for node in self._ledger.holders if (at := self._find_forgetting(node)) is not None]
        reached = self._ledger.count_reached(in_files=False)
        # At least one node received the value from the client. If the search has not even found that message, it cannot
        # read the messages either, and they prove nothing.
        if reached and reached - len(exits) < self._required and (early := self._accuse_acknowledgement()):
            ended = [
                f"The process of {events[at].node} ended at {clock(events[at].at_ns)}. sunder saw it write no file "
                "since it had received the value."
                for at in exits
            ]
            return self._add_copies(
                replace(early, clues=[*early.clues, *ended], events=[*early.events, *exits])
            )
        has_files = any(events[at].kind == "write" for at in self._ledger.period)
        lacks = [_describe_obstacle(self._case, write, self._required)] if has_files else []
        return self._add_copies(replace(answer, lacks=lacks))

    def _find_forgetting(self, node: str) -> int | None:
        """Returns the node's exit event, if it exited after it received the value and before it wrote any file."""
        if (received := self._ledger.holders[node].received) is None:
            return None
        events, later = self._events, range(received, self._ledger.period.stop)
        at = next(
            (at for at in later if events[at].node == node and events[at].kind in ("write", "exit")), None
        )
        return at if at is not None and events[at].kind == "exit" else None

    def find_in_partial_capture(self, answer: Finding, write: Operation) -> Finding:
        """Says where the copies were at the acknowledgement. The capture does not show what was left of them later.

        Blames the acknowledgement only if a fault of a disk has met a copy that was not synced yet.
        """
        case, events, ledger = self._case, self._events, self._ledger
        hits: dict[str, int] = {}
        for at in ledger.period:
            node = events[at].node
            if (
                events[at].kind == "disk"
                and node in ledger.holders
                and ledger.find_stage(node, at) == "written"
            ):
                hits.setdefault(node, at)
        if not (found := self._accuse_acknowledgement() if hits else None):
            at = case.traffic.between(-NEVER, write.end_ns)[-1]
            stages = f"{self._write} was acknowledged at {clock(write.end_ns)}. By then, {ledger.describe_stages(at)}."
            found = replace(answer, clues=[*answer.clues[:1], stages, *answer.clues[1:]])
        losses = [
            each
            for node, at in hits.items()
            for each in crashes.describe_disk(case, node, events[at].at_ns, events[at].at_ns)
        ]
        found = self._add_copies(
            replace(found, clues=[*found.clues, *losses], events=[*hits.values(), *found.events])
        )
        remarks = {at: self._describe_sync(at) for at in found.remarks}
        return replace(found, remarks=remarks)

    def _describe_sync(self, written: int) -> str:
        """Says whether a node synced its first copy before it stopped. A later sync may cover other bytes."""
        events, node = self._events, self._events[written].node
        later = (events[at] for at in range(written, self._ledger.period.stop))
        end_ns = next((e.at_ns for e in later if e.node == node and e.kind in ("exit", "disk")), NEVER)
        end_ns = min(end_ns, _find_fault_ns(self._case, events[written], "kill", "power", "disk"))
        if (synced_ns := self._ledger.holders[node].copies[0].synced_ns) < end_ns:
            return f"synced at {clock(synced_ns)}"
        return "" if end_ns == NEVER else f"still unsynced at {clock(end_ns)}"

    def find_in_files(self, answer: Finding) -> Finding:
        holders = self._ledger.list_holders(self._last)
        if answer.node in holders:
            found = self._describe_answer(answer)
        elif len(holders) >= self._required:
            found = self._accuse_reader(answer) or self._describe_answer(answer)
        elif (last := self._find_last_destruction()) is None:
            found = (
                self._accuse_unlinking() or self._accuse_acknowledgement() or self._describe_answer(answer)
            )
        elif doubt := self._doubt_destruction(last):
            found = replace(answer, lacks=[f"{doubt} So it is unknown whether a copy was destroyed."])
        else:
            found = self._accuse_destruction(last)
        return self._add_copies(found)

    def _doubt_destruction(self, at: int) -> str:
        """Says why a node may have been right to remove its copy. Returns "" if nothing suggests that."""
        event = self._events[at]
        holder = self._ledger.holders[event.node]
        for file in (*holder.binary.values(), *holder.removed):
            if at < file.removed and self._may_hide([each for each in file.writes if each < at]):
                return f"{event.node} may have moved the value to `{name_file(file.path)}`, which sunder cannot read."
        if event.kind != "loss" and not self._ledger.sees_replacement:
            return "A delete or another write may have replaced the value."
        return ""

    def _may_hide(self, writes: Sequence[int]) -> bool:
        """Whether these file writes may hold a copy in a format that sunder cannot read.

        They may if they are too many to search, or only partly captured. They also may if they are large enough for a
        copy, and none of them shows a known key next to one of its values.
        """
        events, traffic = [self._events[at] for at in writes], self._case.traffic
        if len(events) >= COPIES_MAX or any(each.size > len(each.content) for each in events):
            return True
        if sum(len(each.content.strip(b"\0")) for each in events) < HIDING_BYTES_MIN:
            return False
        return not any(traffic.has_value(at, each) for at in reversed(writes) for each in self._known)

    def _accuse_reader(self, answer: Finding) -> Finding | None:
        """Blames the node that gave the wrong answer, if it had destroyed its own last copy. Otherwise returns None."""
        holder = self._ledger.holders.get(answer.node)
        if not (holder and holder.copies):
            return None
        at = max(each.destroyed for each in holder.copies)
        if self._events[at].kind == "loss" or self._doubt_destruction(at):
            return None
        found = self._accuse_destruction(at)
        shown = [each for each in (*found.events, answer.event) if each is not None]
        return replace(found, clues=[*found.clues, *answer.clues[:1]], events=shown)

    def _accuse_unlinking(self) -> Finding | None:
        """Blames the deletion or replacement of a file, if a node later wrote the value to that file while it was still open."""
        events, holders = self._events, self._ledger.holders.values()
        writes = [each.nameless for each in holders if each.nameless is not None and not each.copies]
        if (first := min(writes, default=None)) is None:
            return None
        write = events[first]
        place = write.node, write.target.removesuffix(UNLINKED)
        start = crashes.find_start(self._case, write.node, first) or 0
        own = (at for at in range(start, first) if (events[at].node, events[at].target) == place)
        # The open file was removed by the first rename or unlink after the last write under its name. Later ones
        # concern newer files with the same name.
        at = None
        for each in own:
            if events[each].kind == "write":
                at = None
            elif events[each].kind in ("rename", "unlink") and at is None:
                at = each
        if at is None:
            return None
        clues = [
            f"At {clock(events[at].at_ns)}, {_describe_destruction(events[at])}, but it kept writing to the old file.",
            f"At {clock(write.at_ns)}, it wrote {self._write} there. No later process can open that file.",
        ]
        return self._case.blame(at, clues, writes)

    def _find_last_destruction(self) -> int | None:
        """Returns the last event that has taken the number of nodes with a copy below the required one."""
        ledger = self._ledger
        ends = {copy.destroyed for each in ledger.holders.values() for copy in each.copies} - {NEVER}
        return next(
            (
                at
                for at in sorted(ends, reverse=True)[:COPIES_MAX]
                if len(ledger.list_holders(at)) < self._required <= len(ledger.list_holders(at - 1))
            ),
            None,
        )

    def _accuse_destruction(self, at: int) -> Finding:
        case, event, ledger = self._case, self._events[at], self._ledger
        left = ledger.list_holders(at)
        rest = f"Then only {', '.join(left)} had it" if left else "No legible copy was left"
        stage = ledger.find_stage(event.node, at - 1)
        what = {"synced": "synced copy of", "written": "unsynced copy of"}.get(stage, "later value for")
        destroyed = f"That destroyed its {what} {self._write}"
        done = f"At {clock(event.at_ns)}, {_describe_destruction(event)}. {destroyed}. {rest}."
        if event.kind == "loss":
            clues = [done, *crashes.describe_disk(case, event.node, event.at_ns, event.at_ns)]
            if stage == "written" and (early := self._accuse_acknowledgement()):
                return replace(early, clues=[*early.clues, *clues], events=[*early.events, at])
            return case.blame(at, clues)
        restart = crashes.describe_recent_start(case, event.node, at)
        heard = case.traffic.list_heard(event.node, event.at_ns)[-1:] if not restart.clues else []
        return case.blame(at, [done, *restart.clues], [*heard, *restart.events])

    def _accuse_acknowledgement(self) -> Finding | None:
        """Blames the acknowledgement of the write, if too few nodes had synced the write by then. Otherwise returns None.

        If the acknowledging node had synced its own copy, but another node had replied to it before syncing, blames
        that reply instead.
        """
        if self._acknowledgement is None:
            return None
        ledger, events, traffic = self._ledger, self._events, self._case.traffic
        at = self._acknowledgement.answer
        stages = {node: ledger.find_stage(node, at) for node in ledger.holders}
        if [*stages.values()].count("synced") >= self._required:
            return None
        own = events[at]
        clues = [
            f"{own.node} acknowledged {self._write} at {clock(own.at_ns)}. By then, {ledger.describe_stages(at)}."
        ]
        replies = {
            node: reply
            for node, each in ledger.holders.items()
            if each.received is not None and events[each.received].node == own.node
            if (reply := traffic.find_reply(each.received)) is not None
            and traffic.read_arrival_ns(reply) <= own.at_ns
        }
        for node, reply in replies.items() if stages.get(own.node) == "synced" else ():
            if ledger.find_stage(node, reply) == "written":
                replied = (
                    f"{node} replied {self._case.quote(reply)} to {own.node} at {clock(events[reply].at_ns)}"
                )
                early = f"{replied}, before it had synced {self._write}."
                return self._case.blame(reply, [early, *clues], [at])
        heard = traffic.add_questions(traffic.list_heard(own.node, own.at_ns)[-2:])
        return self._case.blame(at, clues, [*replies.values(), *heard])

    def _describe_answer(self, answer: Finding) -> Finding:
        """Adds to the finding where the copies were at the time of the answer, and which nodes had restarted since writing theirs."""
        if not self._ledger.period:
            return answer
        at = self._last if answer.event is None else answer.event
        stages = f"At the time of the answer, {self._ledger.describe_stages(at)}."
        clues = [*answer.clues[:1], f"{self._write} had been acknowledged. {stages}", *answer.clues[1:]]
        starts = {
            node: start
            for node, holder in self._ledger.holders.items()
            if holder.copies and (start := crashes.find_start(self._case, node, at)) is not None
            if holder.copies[0].is_exact and holder.copies[0].written < start
        }
        shown = [*answer.events]
        if answer.node in starts:
            restart = crashes.describe_start(self._case, starts[answer.node], at)
            clues, shown = [*clues, *restart.clues], [*shown, *restart.events]
        if others := [node for node in starts if node != answer.node]:
            clues.append(f"{', '.join(others)} had restarted since writing it.")
        for node, start in starts.items():
            shown += (start, *self._find_next_change(node, start))
        return replace(answer, clues=clues, events=shown)

    def _find_next_change(self, node: str, start: int) -> list[int]:
        """Returns the first change of a file with a copy after a restart. It shows what the node has recovered."""
        paths, events = {each.path for each in self._ledger.holders[node].copies}, self._events
        own = (at for at in range(start, len(events))[:SAMPLE_MAX] if events[at].node == node)
        changes = (
            at for at in own if events[at].kind in ("write", "truncate") and events[at].target in paths
        )
        return [*islice(changes, 1)]

    def _add_copies(self, found: Finding) -> Finding:
        """Adds to the story when each node received, wrote and synced its copy, and when its last copy was destroyed."""
        events, remarks = list[int](), dict[int, str]()
        for holder in self._ledger.holders.values():
            for first in holder.copies[:1]:
                events.append(first.written)
                is_synced = first.synced_ns != NEVER
                remarks[first.written] = (
                    f"synced at {clock(first.synced_ns)}" if is_synced else "never synced"
                )
                if (end := max(each.destroyed for each in holder.copies)) != NEVER:
                    events.append(end)
                    remarks[end] = "its last legible copy is gone"
        received = (each.received for each in self._ledger.holders.values() if each.received is not None)
        sent = filter(self._case.traffic.is_between_nodes, received)
        return replace(found, events=[*found.events, *events, *sent], remarks=remarks)


def _find_fault_ns(case: Case, event: Event, *families: str) -> int:
    """Returns when a fault of these families next began or ended on the node of an event, or NEVER.

    A node may still write after its power is cut, but no sync completes until its restart.
    """
    own = (each for each in case.faults if each.family in families and event.node in each.effects)
    times = (time for each in own for time in (each.start_ns, each.find_last_ns(event.node)))
    return min((each for each in times if each >= event.at_ns), default=NEVER)


def _sync(copies: Sequence[Copy], event: Event, done_ns: int) -> None:
    for each in copies:
        if each.can_sync and (not event.size or event.offset <= each.start < event.offset + event.size):
            each.synced_ns = min(each.synced_ns, done_ns)


def _destroy(copies: Sequence[Copy], at: int) -> None:
    for each in copies:
        each.destroyed = at


def _describe_destruction(event: Event) -> str:
    node, file = event.node, f"`{name_file(event.target)}`"
    match event.kind:
        case "truncate":
            return f"{node} truncated {file} to {count(event.offset, 'byte')}"
        case "unlink":
            return f"{node} deleted {file}"
        case "rename":
            return f"{node} renamed `{name_file(event.content.decode(errors='replace'))}` over {file}"
        case "write":
            return f"{node} overwrote a part of {file}"
        case _:
            return f"a fault changed {file} on {node}"


def _list_controls(case: Case, write: Operation) -> Iterator[Operation]:
    """Yields the controls: nearby acknowledged writes of the same kind as this one, the earlier ones first."""
    clients = case.run.clients
    own = bisect_left(clients.index, write.index)
    rows = chain(range(own)[::-1][:SEARCHED_MAX], range(own + 1, len(clients))[:SEARCHED_MAX])
    similar = (o for o in map(clients.operation, rows) if (o.f, o.type) == (write.f, "ok"))
    return islice(similar, CONTROLS_MAX)


def _count_usual(case: Case, write: Operation) -> int:
    """Returns the number of nodes on which each control write is stored.

    Returns 0 if the controls are too few or disagree, or if the run has an explicit write quorum W.
    """
    if "w" in write.invoke.meta or any(case.run.history.select_observations("quorums")):
        return 0
    ledgers = (Ledger(case, o, o.end_ns + CONTROL_NS, decodes=False) for o in _list_controls(case, write))
    counts = [each.count_reached(in_files=True) for each in ledgers]
    return counts[0] if len(counts) >= CONTROLS_MIN and len({*counts}) == 1 else 0


def _count_required(case: Case, write: Operation) -> int:
    """Returns how many nodes must have a write: its W, or else a majority."""
    quorums = next(iter(case.run.history.select_observations("quorums")), None)
    usual = as_mapping(quorums.value).get("w") if quorums else None
    return integer(write.invoke.meta.get("w", usual)) or len(case.traffic.nodes) // 2 + 1
