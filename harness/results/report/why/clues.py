"""Finds the node and the moment at which an anomaly first shows, and states a few facts about them.

These are clues: the facts are certain, but no experiment has shown that they matter.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, combinations, islice, permutations
from typing import Any

from sunder.checkers.health.operations import READS
from sunder.checkers.verdict import LOST, Anomaly
from sunder.harness.results.report.charts import fault_spans
from sunder.harness.results.report.charts.fault_spans import FaultSpan
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why.traffic import REACTION_NS, Copy, Span, Traffic, shorten
from sunder.harness.results.wording import (
    clock,
    count,
    cut,
    duration,
    integer,
    items,
    mapping,
    plain,
    seconds,
    until,
)
from sunder.history.capture import Event
from sunder.history.history import NEVER, Operation
from sunder.history.op import NEMESIS, PROBE, SETTLE

DISK, FAILED_SYNC = b"the disk ", b"fails an fsync"
REPEATS_MIN, QUOTE_MAX, VERSIONS_MAX, LOSSES_MAX, FAULTS_MAX = 10, 200, 6, 20, 3
STAGES = {
    "synced": "{} had synced it",
    "written": "{} had written it without a completed sync",
    "lost": "{} had lost it",
    "received": "{} had only received it",
    "": "no copy was seen on {}",
}
"""How far a write has come. A copy is seen only where its key and value are legible."""
RECENT_MAX = 30
CRASH_NS = 1_000_000_000
"""The log lines of a crash are at most this much older than its exit."""


@dataclass
class Scene:
    """Where to look first. Without a `node`, nothing stands out."""

    node: str = ""
    at_ns: int = 0
    output: bytes = b""
    """What the node writes or sends at that moment."""
    facts: list[str] = field(default_factory=list[str])
    events: list[int] = field(default_factory=list[int])
    """The events of the capture that the facts are about."""
    losses: list[int] = field(default_factory=list[int])
    """Those among them in which a disk loses something."""


class Clues:
    """The clues to one anomaly."""

    def __init__(self, run: RunData, anomaly: Anomaly, events: Sequence[Event]) -> None:
        self.run, self.anomaly, self._teller = run, anomaly, run.text(anomaly)
        header, self._events = run.history.header, events
        self.traffic = Traffic(
            events, header.nodes, self._list_spans("pause"), has_siblings=bool(header.has_quorums)
        )
        self.witness = run.witness(anomaly)
        self.keys = sorted({plain(o.key) for o in self.witness if o.key is not None})
        self.values = sorted(
            {plain(o.invoke.value) for o in self.witness if isinstance(o.invoke.value, int | str)}
        )
        answered = [o for o in run.proof(anomaly) if o.type == "ok" and o.process != NEMESIS]
        last = max(run.proof(anomaly), key=lambda o: o.end_ns, default=None)
        self.wrong = last if last in answered and last and last.node and last.process != PROBE else None
        """The operation whose answer completes the proof."""
        self.start_ns, self.end_ns = self._find_period()
        self.write = self._find_missed_write()
        losses = self._list_spans("power-loss")
        self.copies = (
            self.traffic.follow(self.write, self.end_ns, losses) if self.write else dict[str, Copy]()
        )
        self.answer = self._find_answer() or self._find_alarm() or self._find_stall()
        """The moment at which the anomaly comes out: a wrong answer, or the last words of a node."""
        self.end_ns = self.answer.at_ns or self.end_ns
        self.scene = self._find_weak_write() or self._find_wrong_record() or self._find_gap() or self.answer

    def list_faults(self) -> list[FaultSpan]:
        """Returns the faults that were active during the proof. A later one can't have reached the witness."""
        proof = self.run.proof(self.anomaly)
        if any(isinstance(o.process, int) for o in proof):
            found = fault_spans.during(self.run.faults, proof, self.run.healed)
        else:  # the harm is older than the probe that has seen it
            own = (each for each in self.run.faults if self.scene.node in ("", *each.effects))
            found = [
                each
                for each in own
                if each.injected and (each.find_end_ns(self.scene.node) or NEVER) >= self.start_ns
            ]
        return [each for each in found if each.start_ns <= self.end_ns]

    def describe_faults(self) -> list[str]:
        """Returns one sentence about the faults of `list_faults`, if there are any."""
        faults = self.list_faults()[::-1]
        texts = [f"{f.label}, {seconds(f.start_ns)} to {until(f.healed_ns)}" for f in faults[:FAULTS_MAX]]
        more = f"; and {count(len(faults) - FAULTS_MAX, 'earlier one')}" if faults[FAULTS_MAX:] else ""
        return [f"Faults at that time: {'; '.join(texts)}{more}."] if faults else []

    def list_losses(self, fault: FaultSpan) -> list[int]:
        """Returns the events in which the disks lose something to a fault."""
        if not (fault.fault.startswith("power-loss") or fault.family == "disk"):
            return []
        ends = {node: fault.find_end_ns(node) or self.end_ns for node in fault.effects}
        return [
            at
            for node, end_ns in ends.items()
            for at in self.traffic.list_notes(node, fault.start_ns, end_ns, DISK)
        ]

    def describe_losses(self, losses: Sequence[int]) -> Iterator[str]:
        texts: dict[tuple[str, int], list[bytes]] = {}
        for each in (self._events[at] for at in losses[:LOSSES_MAX]):
            texts.setdefault((each.node, each.at_ns), []).append(each.content.removeprefix(DISK))
        for (node, at_ns), own in islice(texts.items(), FAULTS_MAX):
            yield f"At {clock(at_ns)}, the disk of {node} {cut(b'; '.join(own).decode(errors='replace'), 2 * QUOTE_MAX)}."

    def _list_spans(self, kind: str) -> list[Span]:
        faults = (each for each in self.run.faults if each.fault.startswith(kind) and each.injected)
        return [
            (node, each.start_ns, each.find_end_ns(node) or NEVER) for each in faults for node in each.effects
        ]

    def _find_period(self) -> tuple[int, int]:
        """Returns the time from the end of the last round before the witness, until the witness ends.

        If no fault was injected in that time, the period begins with the last round that had one.
        """
        times = [t for o in self.witness for t in (o.invoke.time, o.end_ns)]
        first_ns, last_ns = min(times, default=0), max(times, default=self.run.last_ns)
        starts = (each.start_ns for each in self.run.faults if each.start_ns <= last_ns)
        first_ns = min(first_ns, max(starts, default=first_ns))
        ends = (o.end_ns for o in self.run.aside if o.f == SETTLE and o.complete is not None)
        return max((each for each in ends if each <= first_ns), default=0), last_ns

    def _quote(self, at: int) -> str:
        return f"`{shorten(self.traffic.describe(at), self.keys, self.values, QUOTE_MAX)}`"

    def _quote_exchange(self, at: int) -> str:
        reply = self.traffic.find_reply(at)
        return self._quote(at) + ("" if reply is None else f", and the reply was {self._quote(reply)}")

    # A write that was acknowledged too early, or lost

    def _find_missed_write(self) -> Operation | None:
        """Returns the last acknowledged write of the witness that the wrong answer does not show."""
        if self.wrong and self.wrong.f == "put":
            return None
        shown = self.wrong and (items(self.wrong.value) or [self.wrong.value])
        keys = [each for each in (self.anomaly.key, self.wrong and self.wrong.key) if each is not None]
        seen_ns = max((o.end_ns for o in self.witness if o.type == "ok"), default=0)
        writes = (
            o
            for o in self.witness
            if o.type == "ok" and o.f not in READS and o.key in keys and o.end_ns < seen_ns
        )
        missed = (
            o for o in writes if isinstance(o.invoke.value, int | str) and o.invoke.value not in (shown or ())
        )
        return max(missed, key=lambda o: o.end_ns, default=None)

    def _find_weak_write(self) -> Scene | None:
        write, copies = self.write, self.copies
        if write is None or not copies:
            return None
        scene = self._find_reply_to(write)
        is_stored = any(each.written is not None for each in copies.values())
        safe = [node for node in copies if self._find_stage(node, scene.at_ns) == "synced"]
        if not is_stored:
            safe = [node for node in copies if self._find_stage(node, scene.at_ns)]
        is_weak = len(safe) < self._count_required(write) and self._are_copies_legible(
            write, is_stored=is_stored
        )
        unsafe = [
            node for node in copies if node not in safe and self._find_stage(node, scene.at_ns) == "written"
        ]
        is_gone = self.anomaly.kind in LOST or self.anomaly.newer_value == "gone"
        holders = unsafe if is_weak else [*copies] if is_gone else []
        later = (
            own
            for own in map(self._find_losses, holders)
            if own
            and self._events[own[-1]].at_ns >= scene.at_ns
            and (is_weak or any(map(self._can_destroy, own)))
        )
        losses = min(later, default=list[int]())
        if not (is_weak or losses):
            return None
        acknowledged = f"{scene.node} acknowledged `{self._teller.request(write)}` at {clock(scene.at_ns)}."
        scene.facts = [f"{acknowledged} By then, {self._describe_stages(scene.at_ns)}."]
        if losses:
            first = self._events[losses[0]]
            scene.facts[:0] = self.describe_losses(losses)
            return Scene(first.node, first.at_ns, b"", scene.facts, [*scene.events, *losses], losses)
        return scene

    def _are_copies_legible(self, write: Operation, *, is_stored: bool) -> bool:
        """Whether this write or a recent one was seen on enough nodes. Otherwise, the format may hide the copies."""
        clients = self.run.clients
        end = bisect_left(clients.index, write.index)
        recent = (clients.operation(row) for row in range(end - 1, max(-1, end - 10 * RECENT_MAX), -1))
        similar = islice((o for o in recent if (o.f, o.type) == (write.f, "ok")), RECENT_MAX)
        others = (self.traffic.follow(o, o.end_ns + REACTION_NS, ()) for o in similar)
        counts = (
            sum(not is_stored or c.written is not None for c in each.values())
            for each in chain([self.copies], others)
        )
        return any(each >= self._count_required(write) for each in counts)

    def _describe_stages(self, at_ns: int) -> str:
        stages: dict[str, list[str]] = {}
        for node in self.traffic.nodes:
            stages.setdefault(self._find_stage(node, at_ns), []).append(node)
        return "; ".join(
            words.format(", ".join(stages[each])) for each, words in STAGES.items() if each in stages
        )

    def _find_stage(self, node: str, at_ns: int) -> str:
        """Says how far the missed write has come on a node by this time."""
        copy, events = self.copies.get(node, Copy()), self._events
        if copy.synced is not None and (events[copy.synced].done_ns or NEVER) <= at_ns:
            return "synced"
        if copy.written is not None and events[copy.written].at_ns <= at_ns:
            file = events[copy.written].target.rpartition("/")[2].encode(errors="replace")
            drops = (events[at] for at in self._find_losses(node) if FAILED_SYNC not in events[at].content)
            is_lost = any(each.at_ns <= at_ns and each.content.endswith(file) for each in drops)
            return "lost" if is_lost else "written"
        return (
            "received" if copy.received is not None and (events[copy.received].done_ns or 0) <= at_ns else ""
        )

    def _find_losses(self, node: str) -> list[int]:
        """Returns what a node has lost in its first power loss after the missed write, and the failed syncs before that."""
        if (written := self.copies[node].written) is None:
            return []
        events, notes = self._events, self.traffic.list_notes(node, 0, self.end_ns, DISK)
        drops = [events[at].at_ns for at in notes if FAILED_SYNC not in events[at].content]
        after = bisect_left(drops, events[written].at_ns)
        since_ns, until_ns = drops[after - 1] if after else -1, drops[after] if drops[after:] else -1
        return [at for at in notes if since_ns < events[at].at_ns <= until_ns]

    def _can_destroy(self, loss: int) -> bool:
        """Whether a loss can take the missed write, although it was synced. A lost write of other data cannot."""
        assert self.write is not None
        found = self.traffic.search(self.traffic.list_unsynced(loss), self.write.key, self.write.invoke.value)
        return b" writes to " not in self._events[loss].content or next(found, None) is not None

    def _count_required(self, write: Operation) -> int:
        quorums = next(
            (mapping(o.value) for o in self.run.history.select_observations("quorums")), dict[str, Any]()
        )
        return integer(write.invoke.meta.get("w", quorums.get("w"))) or len(self.traffic.nodes) // 2 + 1

    # A store that keeps concurrent versions, and writes them all into one record

    def _find_wrong_record(self) -> Scene | None:
        """Finds the first record that drops a lost value, or that keeps a replaced value beside its successor."""
        traffic, events, key = self.traffic, self._events, self.anomaly.key
        if not self.run.history.header.has_quorums:
            return None
        puts = [o for o in self.witness if o.f == "put"]
        replaces = any(each.name == "superseded" for each in self.anomaly.edges) and len(puts) > 1
        if not (puts and (replaces or self.anomaly.kind in LOST)):
            return None
        during = traffic.between(puts[0].invoke.time, self.end_ns)
        records = traffic.search((at for at in during if events[at].kind == "write"), key)
        if self.anomaly.kind in LOST and self.write:
            firsts = {node: copy.written for node, copy in self.copies.items() if copy.written is not None}
            values, words = [self.write.invoke.value], f"without {self.write.invoke.value}, which it had held"
            wrong = (
                at
                for at in records
                if at > firsts.get(events[at].node, NEVER) and not traffic.has(at, key, *values)
            )
        else:
            values = [o.invoke.value for o in puts]
            words = f"with {' and '.join(map(plain, values))} side by side"
            wrong = (at for at in records if all(traffic.has(at, key, each) for each in values))
        if (at := next(wrong, None)) is None:
            return None
        scene = Scene(events[at].node, events[at].at_ns, events[at].content, events=[at])
        first = f"{scene.node} was the first to store {plain(key)} {words}, at {clock(scene.at_ns)}."
        scene.facts = [first, *self._describe_inputs(scene, 0)]
        return scene

    def _find_gap(self) -> Scene | None:
        """Finds the replica that a probe has seen without the missed write."""
        missed = {each.destination for each in self.anomaly.edges if each.name == "missed"}
        probes = [o for o in self.witness if o.index in missed and o.process == PROBE and o.node]
        if not (probes and self.write and self.copies):
            return None
        traffic, events, write, end_ns = self.traffic, self._events, self.write, probes[0].end_ns
        lacking = [*dict.fromkeys(str(o.node) for o in probes)]
        lack = f"`{self._teller.request(write)}` is missing on {', '.join(lacking)} at {clock(end_ns)}."
        facts = [f"{lack} By then, {self._describe_stages(end_ns)}."]
        later = (at for at in reversed(traffic.between(write.end_ns, end_ns)) if events[at].target in lacking)
        if (at := next(traffic.search(later, write.key, write.invoke.value), None)) is None:
            return Scene(lacking[0], end_ns, facts=facts)
        last = events[at]
        fate = "never arrived, and nobody sent it again" if last.done_ns is None else "arrived"
        facts.append(
            f"{last.node} was the last to send it to {last.target}, at {clock(last.at_ns)}. That message {fate}: {self._quote(at)}."
        )
        return Scene(last.node if last.done_ns is None else last.target, last.at_ns, b"", facts, [at])

    def describe_versions(self) -> list[str]:
        """Says which of the witness's values has replaced which, in a store that keeps concurrent ones."""
        if not self.run.history.header.has_quorums or not isinstance(key := self.anomaly.key, str):
            return []
        import networkx  # takes long to load

        from sunder.checkers.graphs import put_graph

        values = [o.invoke.value for o in self.witness if o.f == "put"]
        values += [each for o in self.witness if o.f == "get" for each in items(o.value) or ()]
        with suppress(ValueError, TypeError, networkx.NetworkXError):  # a stranger's history may have cycles
            graph = put_graph(self.run.history, key)
            versions = [*dict.fromkeys(each for each in values if each in graph)][:VERSIONS_MAX]
            order = networkx.DiGraph(
                [(a, b) for a, b in permutations(versions, 2) if networkx.has_path(graph, a, b)]
            )
            parts = [f"{new} replaced {old}" for old, new in networkx.transitive_reduction(order).edges]
            parts += [
                f"{a} and {b} are concurrent"
                for a, b in combinations(versions, 2)
                if not (order.has_edge(a, b) or order.has_edge(b, a))
            ]
            parts += [f"no put replaced {each}" for each in versions if not graph.out_degree(each)]
            return [f"Versions of {key}: {'; '.join(parts[:VERSIONS_MAX])}."] if parts else []
        return []

    # A wrong answer

    def _find_reply_to(self, op: Operation) -> Scene:
        if (answer := self.traffic.find_answer(op)) is None:
            return Scene(op.node or "", op.end_ns)
        event = self._events[origin := self.traffic.find_origin(op, answer)]
        return Scene(event.node, event.at_ns, event.content, events=[origin])

    def _find_answer(self) -> Scene | None:
        if self.wrong is None:
            return None
        scene = self._find_reply_to(self.wrong)
        if not self._events:
            return scene
        answer = (
            f"{scene.node} gave the answer `{self._teller.describe(self.wrong)}` at {clock(scene.at_ns)}."
        )
        if self.write and self._are_copies_legible(self.write, is_stored=False):
            stage, write = self._find_stage(scene.node, scene.at_ns), self._teller.request(self.write)
            answer += f" It had {stage} `{write}`." if stage else f" No copy of `{write}` was seen there."
        scene.facts = [answer, *self._describe_inputs(scene, self.wrong.invoke.time)]
        return scene

    def _describe_inputs(self, scene: Scene, asked_ns: int) -> Iterator[str]:
        """Says what the node has heard from others while it served a request."""
        traffic, events = self.traffic, self._events
        heard = traffic.list_heard(scene.node, scene.at_ns)
        # The request itself may have come through another node. But a record changes because of a message with its key.
        is_record = bool(scene.events) and events[scene.events[0]].kind == "write"
        heard = [at for at in heard if traffic.has(at, self.anomaly.key) == is_record] or heard
        earlier = [
            at for ns, at in traffic.list_arrivals(scene.node) if ns <= scene.at_ns and events[at].is_message
        ]
        questions = {at: traffic.find_question(at) for at in heard[:REPEATS_MIN]}
        old = [
            (at, asked)
            for at, asked in questions.items()
            if asked is not None and events[asked].at_ns < asked_ns
        ]
        if old:
            at, asked = old[-1]
            age = duration(asked_ns - events[asked].at_ns)
            yield f"It had just read a reply of {events[at].node} to a message from {age} before the request: {self._quote(at)}."
            scene.events += (asked, at)
        elif heard:
            age_ns = asked_ns - events[at := heard[-1]].at_ns
            older = f", sent {duration(age_ns)} before the request" if age_ns > 0 else ""
            yield f"Its last input came from {events[at].node}{older}: {self._quote(at)}."
            scene.events.append(at)
        elif earlier:
            yield f"It had heard from no other node for {duration(scene.at_ns - (events[earlier[-1]].done_ns or 0))}."

    # A crash, an alarm, or a node that differs

    def _find_alarm(self) -> Scene | None:
        anomaly, traffic, events = self.anomaly, self.traffic, self._events
        first = (
            re.findall(r"[\w-]+", anomaly.message.partition(": ")[2])[:3]
            if anomaly.trace or " exited " in anomaly.message
            else ()
        )
        named = (anomaly.key, anomaly.obligation.partition(":")[2], *first)
        if self.wrong or not (node := next((each for each in named if each in traffic.nodes), "")):
            return None
        told = re.search(r" at (\d{1,9}\.\d+) s", anomaly.message)
        at_ns = round(float(told[1]) * 1e9) if told else self.end_ns
        scene, lines = (
            Scene(node, at_ns),
            [each.encode(errors="replace") for each in anomaly.trace if each.strip()],
        )
        near = traffic.between(at_ns - CRASH_NS, at_ns + 1_000_000) if lines else ()
        logs = [at for at in near if (events[at].kind, events[at].node) == ("log", node)]
        # A trace differs from its log if that has colours.
        if own := [at for at in logs if any(each in events[at].content for each in lines)] or logs[-1:]:
            first = events[next(at for at in own if events[at].at_ns >= events[own[-1]].at_ns - REACTION_NS)]
            scene = Scene(node, first.at_ns, first.content)
            line = next((each.decode(errors="replace") for each in lines if each in first.content), "")
            logged = f"logged `{cut(line, QUOTE_MAX)}`" if line else "wrote its last log lines"
            logged = f"{node} {logged} at {clock(first.at_ns)}"
            notes = traffic.list_notes(node, first.at_ns - CRASH_NS, first.at_ns, b"the process ")
            starts = [at for at in notes if events[at].content.endswith(b" starts")][-1:]
            if starts and not traffic.list_heard(node, first.at_ns):
                scene.facts = [
                    f"{logged}, {duration(first.at_ns - events[starts[0]].at_ns)} after its start."
                ]
            else:
                scene.facts = [f"{logged}.", *self._describe_inputs(scene, 0)]
            peers = {node, *(events[at].node for at in scene.events)}
            earlier = reversed(traffic.between(self.start_ns, first.at_ns))
            between = (at for at in earlier if {events[at].node, events[at].target} == peers)
            if (rare := next(traffic.list_rare(between), None)) is not None:
                sent = f"{events[rare].node} sent {events[rare].target} a rare message at {clock(events[rare].at_ns)}"
                scene.facts.append(f"{sent}: {self._quote_exchange(rare)}.")
                scene.events.append(rare)
        notes = traffic.list_notes(node, self.start_ns, scene.at_ns, DISK)
        scene.losses = [at for at in notes if events[at].at_ns == events[notes[-1]].at_ns]
        scene.facts += self.describe_losses(scene.losses)
        scene.events += scene.losses
        self._add_early_reply(scene)
        return scene

    def _add_early_reply(self, scene: Scene) -> None:
        """Adds the last loss of a write whose node had already replied to the message that brought it."""
        traffic, events = self.traffic, self._events
        losses = (at for node in traffic.nodes for at in traffic.list_notes(node, 0, scene.at_ns, DISK))
        for loss in sorted(losses, reverse=True)[:LOSSES_MAX]:
            if (found := traffic.find_early_reply(loss)) is not None:
                write, reply = found
                replied = f"{events[reply].node} had replied {self._quote(reply)} to {events[reply].target} at {clock(events[reply].at_ns)}"
                scene.facts += [
                    *self.describe_losses([loss]),
                    f"{replied}, before it synced {self._quote(write)}.",
                ]
                scene.events += (write, reply, loss)
                scene.losses.insert(0, loss)
                return

    # No progress

    def _find_stall(self) -> Scene:
        waiting = [o for o in self.witness if o.type != "ok"] or self.witness
        start_ns = min((o.invoke.time for o in waiting), default=0)
        if len(same := self.traffic.find_repetition(start_ns, self.end_ns)) < REPEATS_MIN:
            return Scene()
        first, last = self._events[same[0]], self._events[same[-1]]
        repeats = f"{count(len(same), 'time')} in {duration(last.at_ns - first.at_ns)}"
        facts = [
            f"{first.node} sent {first.target} the same message {repeats}: {self._quote_exchange(same[-1])}."
        ]
        return Scene(last.node, last.at_ns, last.content, facts, same[-1:])
