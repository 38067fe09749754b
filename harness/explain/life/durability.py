"""Finds the event that left a write with too few copies on the disks, in a database without a change log.

If a node has written a file that sunder cannot read, the analysis assumes that the value may be in that file.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

from sunder.harness.common.wording import clock
from sunder.harness.explain import crashes, responses
from sunder.harness.explain.case import Case, Finding, list_values
from sunder.harness.explain.conversations import SAMPLE_MAX, name_file
from sunder.harness.explain.life.files import COPIES_MAX, UNLINKED
from sunder.harness.explain.life.sources.copies import Ledger, Search, find_fault_ns, list_controls
from sunder.harness.explain.values import Pattern
from sunder.history.capture import Event
from sunder.history.history import NEVER, Operation
from sunder.history.plural import count
from sunder.nemeses.harm import TO_FILES, Harm

HIDING_BYTES_MIN = 64


def find(case: Case, search: Search, answer: Finding) -> Finding:
    """Finds the event that left a write with too few copies. If it had enough, the finding for the wrong `answer` stands."""
    unexplained = replace(answer, lacks=[search.lacks] if search.lacks else [])
    if search.ledger is None:
        return unexplained
    judged = _Copies(case, search.ledger, search.required)
    if not search.in_files:
        return judged.find_in_messages(unexplained)
    if case.is_partial:
        return judged.find_in_partial_capture(answer, search.ledger.write)
    return judged.find_in_files(answer)


def find_destruction(case: Case, search: Search, node: str, period_ns: tuple[int, int]) -> Finding | None:
    """Finds the event in which a node itself destroyed its last copy, within a period."""
    if not (search.ledger and search.in_files) or case.is_partial:
        return None
    found = _Copies(case, search.ledger, search.required).accuse_holder(node)
    return found if found and period_ns[0] <= found.at_ns <= period_ns[1] else None


class _Copies:
    def __init__(self, case: Case, ledger: Ledger, required: int) -> None:
        write = ledger.write
        self._case, self._events, self._ledger, self._required = case, case.events, ledger, required
        self._write = f"`{case.wording.request(write)}`"
        keys = dict.fromkeys(o.key for o in (write, *list_controls(case, write)))
        self._known = [Pattern(key, list_values([write, *case.list_writes(key)[::-1]])) for key in keys]
        self._acknowledgement = responses.find_origin(case, write)
        self._last = ledger.period.stop - 1 if ledger.period else 0

    def find_in_messages(self, answer: Finding) -> Finding:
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
        return self._add_copies(answer)

    def _find_forgetting(self, node: str) -> int | None:
        """Returns the node's exit event, if it exited after it received the value and before it wrote any file."""
        if (received := self._ledger.received.get(node)) is None:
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
        end_ns = min(end_ns, find_fault_ns(self._case, Harm.DOWN | TO_FILES, events[written]))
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

    def accuse_holder(self, node: str) -> Finding | None:
        """Blames a node if it has destroyed its own last copy."""
        at = self._ledger.holders[node].destroyed if node in self._ledger.holders else NEVER
        if at == NEVER or self._events[at].kind == "loss" or self._doubt_destruction(at):
            return None
        return self._accuse_destruction(at)

    def _accuse_reader(self, answer: Finding) -> Finding | None:
        """Blames the node that gave the wrong answer, if it had destroyed its own last copy. Otherwise returns None."""
        if (found := self.accuse_holder(answer.node)) is None:
            return None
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
            for node, received in sorted(ledger.received.items())
            if events[received].node == own.node
            if (reply := traffic.find_reply(received)) is not None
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
                if (end := holder.destroyed) != NEVER:
                    events.append(end)
                    remarks[end] = "its last legible copy is gone"
        sent = filter(self._case.traffic.is_between_nodes, self._ledger.received.values())
        return replace(found, events=[*found.events, *events, *sent], remarks=remarks)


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
