"""One read: asks the replicas of a key, merges their answers and repairs replicas that are out of date.

Theory of operation:

1. Ask the N primary replicas. With a sloppy quorum, ask fallback nodes in place of primary replicas that seem down. If a
   node doesn't answer within the replica timeout, ask all remaining nodes as well.
2. Once R nodes have answered, merge their records. This is the result. An answer that the key doesn't exist counts only
   if it comes from a primary replica.
3. Send the merged record to each node whose answer lacked something (read repair). A primary replica stores it as
   its own record, a fallback node as a hint.
4. Answer the client. If `read_repair` is `blocking`, first wait until R nodes have stored the result. Otherwise, the
   next read could return an older value (CASSANDRA-14635).

A request ends at its deadline, whatever step it is in. Answers that arrive after the result still cause
repairs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

from .messages import ReadDone, WriteDone
from .steps import Merged
from .timing import when

if TYPE_CHECKING:
    from .coordinator import Coordinator, Quorum


class Read:
    def __init__(self, coordinator: Coordinator, key: bytes, quorum: Quorum) -> None:
        self._c = c = coordinator
        self._key = key
        self._quorum = quorum
        self._place = place = c.place(key)
        self._ring = c.ring.version
        self._answers: dict[str, bytes] = {}
        self._result: bytes | None = None
        """The merged record of the first R answers."""
        self._known = b""
        """The merged record of all answers."""
        self._holders: set[str] = set()
        """Nodes whose record includes everything in the result."""
        self._hinted: dict[str, str] = {}
        """Maps a primary replica to the fallback node that received a hint for it."""
        self._repair_id = 0
        self._repairs = 0
        """The number of repairs that are not acknowledged yet. The request stays open until all are acknowledged."""
        self._overdue = False
        """Whether a repair was not acknowledged in time."""
        self._deadline_ns = c.runtime.clock.mono_ns() + quorum.timeout_ns
        self.future = c.runtime.future()
        """A future that completes with the encoded record. It fails with QuorumFailed if there is no quorum in time."""
        # With `pr`, primary replicas themselves must answer. So ask even primary replicas that seem down.
        asked = [
            primary for primary in place.primaries if not c.sloppy or c.gossip.up(primary) or quorum.primaries
        ]
        rest = [node for node in place.order if node not in asked] if c.sloppy else []
        missing = len(place.primaries) - sum(1 for primary in asked if c.gossip.up(primary)) if rest else 0
        self._rest = rest[missing:]
        self._asked = asked + rest[:missing]
        self._id = c.calls.open(self._on_answer, ReadDone, self._asked)
        self._closed = False
        c.eras.begin(key)
        self._timer = c.runtime.call_later(min(c.replica_timeout_ns, quorum.timeout_ns), self._timed_out)
        self._ask(self._asked)

    def _ask(self, nodes: list[str]) -> None:
        c = self._c
        frame = b""
        for node in nodes:
            if node == c.config.node:
                self._read_self()
            else:
                frame = frame or c.eras.read(self._id, self._key, self._ring)
                c.runtime.net.send(node, frame)

    def _read_self(self) -> None:
        c = self._c
        record = c.read_held_record(self._key, self._place)
        when(c.get_pending_sync(self._key, self._place), self._take, c.config.node, record)

    def _on_answer(self, src: str, message: ReadDone) -> None:
        self._take(src, message.record)

    def _take(self, src: str, record: bytes) -> None:
        if self._closed:
            return
        self._answers[src] = record
        if self._result is not None:
            self._take_late(src, record)
            return
        quorum = self._quorum
        if len(self._find_informed_nodes()) >= quorum.responders and (
            not quorum.primaries or self._count_primaries(self._answers) >= quorum.primaries
        ):
            self._merge()

    def _find_informed_nodes(self) -> Collection[str]:
        """Returns the nodes whose answers count towards R.

        A fallback node without a hint cannot know whether the key exists. So as long as no node has found the key, only primary
        replicas count.
        """
        answers = self._answers
        return answers.keys() if any(answers.values()) else [n for n in answers if not self._is_fallback(n)]

    def _count_primaries(self, nodes: Iterable[str]) -> int:
        primaries = self._place.primaries
        return sum(1 for node in nodes if node in primaries)

    def _merge(self) -> None:
        """Called when R nodes have answered. Merges their records, and repairs the nodes that are behind."""
        answers = self._answers
        result = self._result = self._known = self._c.merge_answers(self._key, answers.values())
        self._c.runtime.note(Merged(self._key, result, answers, self._quorum.responders))
        behind = [node for node, record in answers.items() if record != result]
        repair = self._place.policy.read_repair
        if not behind or repair == "off":
            self._finish(result)
            return
        if repair == "async":
            self.future.set_result(result)
        self._holders.update(node for node in answers if node not in behind)
        for node in behind:
            self._repair(node, result)
        self._finish_if_held()
        self._close_if_idle()

    def _is_fallback(self, node: str) -> bool:
        return node not in self._place.primaries

    def _repair(self, node: str, record: bytes) -> None:
        """Sends the record to a node that is behind. Fallback nodes get it only if there would otherwise be fewer
        than R copies."""
        c = self._c
        target = ""
        if self._is_fallback(node):
            target = "" if self.future.done() else self._primary_for_hint()
            if not target:
                return
            self._hinted[target] = node
        c.metrics.read_repairs += 1
        if node != c.config.node:
            self._repair_id = self._repair_id or c.calls.open(
                self._on_repaired, WriteDone, self._answers, "read"
            )
            self._repairs += 1
            c.runtime.net.send(node, c.eras.write(self._repair_id, self._key, record, target, self._ring))
            return
        durable = (
            c.hints.store(target, self._key, record) if target else c.replica.join(self._key, record, "read")
        )
        when(durable, self._add_holder, node)

    def _primary_for_hint(self) -> str:
        """Chooses a primary replica for which a fallback node should store the result as a hint. Returns "" if no
        hint is needed."""
        primaries = self._place.primaries
        expected = {*self._holders, *self._hinted.values()}
        if not self._overdue:
            expected.update(primary for primary in primaries if primary in self._answers)
        if len(expected) >= self._quorum.responders:
            return ""
        return next(
            (primary for primary in primaries if primary not in expected and primary not in self._hinted), ""
        )

    def _on_repaired(self, src: str, _: WriteDone) -> None:
        self._repairs -= 1
        self._add_holder(src)
        self._close_if_idle()

    def _add_holder(self, node: str) -> None:
        self._holders.add(node)
        self._finish_if_held()

    def _finish_if_held(self) -> None:
        """Answers the client if enough nodes have stored the result."""
        quorum = self._quorum
        if (
            not self.future.done()
            and self._result is not None
            and len(self._holders) >= quorum.responders
            and self._count_primaries(self._holders) >= quorum.primaries
        ):
            self._finish(self._result)

    def _finish(self, result: bytes) -> None:
        self.future.set_result(result)
        self._close_if_idle()

    def _close_if_idle(self) -> None:
        """Closes the request once all answers and acknowledgements have arrived."""
        complete = len(self._answers) == len(self._asked) and self._repairs <= 0
        if self.future.done() and (complete or self._place.policy.read_repair == "off"):
            self._close()

    def _close(self) -> None:
        if not self._closed:
            self._closed = True
            self._timer.cancel()
            self._c.calls.close(self._id)
            self._c.calls.close(self._repair_id)
            self._c.eras.end(self._key)

    def _take_late(self, src: str, record: bytes) -> None:
        """Handles an answer that arrived too late to be part of the result."""
        known = self._known = self._c.merge_answers(self._key, (self._known, record))
        if record == known:
            self._add_holder(src)
        else:
            self._repair(src, known)
        self._close_if_idle()

    def _timed_out(self) -> None:
        """Asks more nodes after the replica timeout, and gives up at the deadline."""
        c = self._c
        now = c.runtime.clock.mono_ns()
        for node in self._asked:
            if node not in self._answers and node != c.config.node:
                c.gossip.suspect(node)
        if self.future.done():
            self._close()
            return
        if now >= self._deadline_ns:
            if self._result is None:
                nodes, reason = self._find_informed_nodes(), ""
            else:
                nodes, reason = self._holders, "repair"
            failure = c.count_failure("get", self._quorum, len(nodes), self._count_primaries(nodes), reason)
            self.future.set_exception(failure)
            self._close()
            return
        if self._result is not None:
            self._overdue = True
            for node in [n for n in self._answers if self._is_fallback(n) and n not in self._holders]:
                self._repair(node, self._known)
        more, self._rest = self._rest, []
        self._asked += more
        self._ask(more)
        wait = min(c.replica_timeout_ns, max(self._deadline_ns - now, 1))
        self._timer = c.runtime.call_later(wait, self._timed_out)
