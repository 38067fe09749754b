"""Copies a log to all nodes, with the Raft algorithm (Ongaro and Ousterhout, USENIX ATC 2014).

The nodes elect a leader for each term. Only the leader adds entries to the log, and sends them to the other nodes. An
entry is committed when a majority has stored it durably. Every node then applies the committed entries in order.

A committed entry is never lost, because nodes vote only for candidates whose log is at least as complete as their own.

There are no snapshots and no membership changes, so the log grows until the run ends.

With timestamps, this is the design of Spanner (Corbett et al., OSDI 2012). It relies on clocks that are never wrong
by more than `uncertainty_ns`:

* The leader gives each entry a timestamp that is certainly in the future.
* A commit is acknowledged once its timestamp is certainly in the past. This is the commit wait.
* Any node can read the data of a certain time if it has all entries up to this time. The leader tells each node up to
  which time its log is complete.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Any

import msgspec

from ..frames import Reader, encode_frames, seed_of
from ..runtime import BadMessage, Future, Runtime

HEARTBEAT_NS = 50_000_000
PATIENCE_NS = 300_000_000
"""The minimum time that a node waits for a leader before it starts an election. The maximum is twice as long."""

ANSWER_NS = 1_500_000_000
"""How long a node waits for the result of its proposal before it answers with an error. Clients wait longer, so that
they receive this error."""

POLL_NS = 5_000_000
FILE = "log"


class Entry(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """An entry of the log. Each node recognises its own proposals by their `id`."""

    term: int
    id: str
    command: Any
    time_ns: int = 0
    """The leader's timestamp. Later entries have later timestamps. 0 if the log has no timestamps."""


class Stored(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record in a node's file: either an entry and its index in the log, or the candidate for which the node voted
    in a term."""

    term: int = 0
    vote: str = ""
    index: int = 0
    entry: Entry | None = None


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=0):
    term: int
    last_term: int
    last_index: int


class Vote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    term: int


class Append(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag=2):
    """Entries for another node's log. `index` and `index_term` describe the entry before them. Without entries, this is
    a heartbeat."""

    term: int
    index: int
    index_term: int
    entries: list[Entry]
    committed: int
    sent_ns: int = 0
    safe_ns: int = 0
    """Entries that follow the ones in this message will have timestamps later than `safe_ns`."""


class Appended(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag=3):
    """Says that the sender's log is durable and equal to the leader's up to `index`."""

    term: int
    index: int
    sent_ns: int = 0
    """The `sent_ns` of the `Append` that is being answered."""


class Propose(msgspec.Struct, frozen=True, array_like=True, tag=4):
    id: str
    command: Any


Message = RequestVote | Vote | Append | Appended | Propose

_encode = msgspec.msgpack.encode
_message = msgspec.msgpack.Decoder(Message).decode
_stored = msgspec.msgpack.Decoder(Stored).decode


class NoLeader(Exception):
    """This node knows no leader, so nothing was proposed."""


class Unanswered(Exception):
    """The command was not committed in time. It may still be committed later."""


class Replication:
    """One node's copy of the log. `apply(index, command)` is called once for each committed entry, in order."""

    def __init__(
        self,
        nodes: tuple[str, ...],
        runtime: Runtime,
        apply: Callable[[int, Any], Any],
        uncertainty_ns: int = 0,
        commit_wait: bool = True,
    ) -> None:
        """Entries have timestamps unless `uncertainty_ns` is 0."""
        self.uncertainty_ns = uncertainty_ns
        self._commit_wait = commit_wait and uncertainty_ns > 0
        self.leader = ""
        self.term = 0
        self._caught_up = False
        self._node = runtime.node
        self._others = tuple(node for node in nodes if node != runtime.node)
        self._majority = len(nodes) // 2 + 1
        self._runtime = runtime
        self._apply = apply
        self._vote = ""
        self._log = [Entry(0, "", None)]  # the empty first entry gives the first real entry the index 1
        self._committed = 0
        self._votes: set[str] = set()
        self._heard_ns = 0
        """The time at which this node last heard from a leader or voted for a candidate."""
        # The leader's view of the nodes.
        self._equal: dict[str, int] = {}
        """Maps each node to an index. The leader assumes that the node's log equals its own log up to this index."""
        self._answered_ns: dict[str, int] = {}
        self._followed_ns: dict[str, int] = {}
        """For each other node, the last time at which it certainly had no newer leader. At this time, the leader sent
        the latest message that the node has answered."""
        self._safe_ns = 0
        """A time that is earlier than the timestamps of all entries that will still be added to this node's log."""
        # This node's proposals.
        self._proposed = 0
        self._proposals: dict[str, Future] = {}
        # The file that stores the log.
        self._size = 0
        self._unsaved: list[bytes] = []
        self._after_saving: list[Callable[[], None]] = []
        self._saving = False

    async def start(self) -> None:
        await self._recover()
        self._heard_ns = self._runtime.clock.mono_ns()
        self._runtime.net.on_message(self._receive)
        self._runtime.spawn(self._watch(), name="watch")

    async def until_caught_up(self) -> None:
        """Waits until this node has applied all entries that were committed before its start.

        Raises NoLeader if this takes too long.
        """
        for _ in range(ANSWER_NS // HEARTBEAT_NS):
            if self._caught_up:
                return
            await self._runtime.sleep(HEARTBEAT_NS)
        raise NoLeader

    async def read_index(self) -> int:
        """Waits until this node has applied every entry from before the call. Returns the index of the last such entry.

        Raises NoLeader if this takes too long.
        """
        read_ns = self._runtime.clock.wall_ns() + self.uncertainty_ns
        for _ in range(ANSWER_NS // POLL_NS):
            index = bisect_right(self._log, read_ns, key=lambda entry: entry.time_ns) - 1
            if self._safe_time_ns() >= read_ns and self._committed >= index:
                return index
            await self._runtime.sleep(POLL_NS)
        raise NoLeader

    def propose(self, command: Any) -> Future:
        """Asks the leader to add a command to the log. Raises NoLeader if no leader is known.

        Returns a future that gets the result of `apply` on this node, or the exception Unanswered.
        """
        if not self.leader:
            raise NoLeader
        self._proposed += 1
        id = f"{self._node}-{self._runtime.draw('proposal', self._proposed):x}"
        future = self._proposals[id] = self._runtime.future()
        self._runtime.call_later(ANSWER_NS, self._give_up, id)
        self._send(self.leader, Propose(id, command))
        return future

    def _give_up(self, id: str) -> None:
        if (future := self._proposals.pop(id, None)) is not None:
            future.set_exception(Unanswered())

    # The file

    async def _recover(self) -> None:
        disk = self._runtime.disk
        if FILE not in disk.names():
            disk.append(FILE, b"")
            await disk.fsync_dir()
        size = disk.size(FILE)
        for frame in Reader(disk, FILE, size).slice(size) or ():
            if frame.payload is None:
                # A crash interrupted the last write. Nothing depends on it, because it was never confirmed.
                disk.truncate(FILE, frame.offset)
                break
            self._restore(_stored(frame.payload))
            self._size = frame.end
        # After a kill, the last records may exist only in the page cache.
        await disk.fsync(FILE)

    def _restore(self, record: Stored) -> None:
        if record.entry is None:
            self.term, self._vote = record.term, record.vote
        else:
            del self._log[record.index :]
            self._log.append(record.entry)

    def _save(self, record: Stored) -> None:
        self._unsaved.append(_encode(record))

    def _when_saved(self, action: Callable[[], None]) -> None:
        """Calls `action` as soon as everything that was passed to `_save` before this call is durable."""
        self._after_saving.append(action)
        if not self._saving:
            self._saving = True
            self._runtime.spawn(self._flush(), name="flush")

    async def _flush(self) -> None:
        while self._after_saving:
            actions, self._after_saving = self._after_saving, []
            if self._unsaved:
                content = encode_frames(self._unsaved, seed_of(FILE), self._size)
                self._unsaved = []
                self._size += len(content)
                self._runtime.disk.append(FILE, content)
                await self._runtime.disk.fsync(FILE)
            for action in actions:
                action()
        self._saving = False

    # Elections

    async def _watch(self) -> None:
        """If this node is the leader, sends heartbeats. Otherwise, starts an election if there is no leader."""
        while True:
            # With timestamps, send heartbeats more often, because reads wait for the next one.
            await self._runtime.sleep(HEARTBEAT_NS // 5 if self.uncertainty_ns else HEARTBEAT_NS)
            now_ns = self._runtime.clock.mono_ns()
            if self.leader == self._node:
                self._answered_ns[self._node] = now_ns
                recent = [at for at in self._answered_ns.values() if now_ns - at < 2 * PATIENCE_NS]
                if len(recent) < self._majority:
                    self.leader = ""  # step down, because the silent nodes may have elected another leader
                else:
                    self._feed()
            elif (
                now_ns - self._heard_ns
                > PATIENCE_NS + self._runtime.draw("patience", self.term) % PATIENCE_NS
            ):
                self._stand()

    def _stand(self) -> None:
        """Starts an election with this node as a candidate."""
        self._enter(self.term + 1, vote=self._node)
        request = RequestVote(self.term, self._log[-1].term, len(self._log) - 1)
        self._votes.clear()

        def ask() -> None:
            for node in self._others:
                self._send(node, request)
            self._count(self._node, request.term)

        self._when_saved(ask)

    def _enter(self, term: int, vote: str = "") -> None:
        self.term, self._vote, self.leader = term, vote, ""
        if vote:
            self._heard_ns = self._runtime.clock.mono_ns()
        self._save(Stored(term, vote))

    def _consider(self, candidate: str, request: RequestVote) -> None:
        """Votes for the candidate, unless this node has already voted for another one in this term, or the candidate's
        log is less complete than this node's."""
        complete = (request.last_term, request.last_index) >= (self._log[-1].term, len(self._log) - 1)
        if request.term == self.term and self._vote in ("", candidate) and complete:
            self._enter(request.term, candidate)
            self._when_saved(lambda: self._send(candidate, Vote(request.term)))

    def _count(self, voter: str, term: int) -> None:
        if term != self.term or self._vote != self._node or self.leader:
            return
        self._votes.add(voter)
        if len(self._votes) < self._majority:
            return
        self.leader = self._node
        self._equal = dict.fromkeys((*self._others, self._node), self._committed)
        self._answered_ns = dict.fromkeys(self._others, self._runtime.clock.mono_ns())
        self._followed_ns = dict.fromkeys(self._others, 0)
        # A leader must add an entry of its own term before it can commit earlier ones (section 5.4.2 of the paper).
        self._add("", None)

    # The log

    def _add(self, id: str, command: Any) -> None:
        """Adds an entry to the leader's log, and sends it to the other nodes."""
        now_ns = self._runtime.clock.wall_ns()
        time_ns = max(self._log[-1].time_ns + 1, now_ns + self.uncertainty_ns) if self.uncertainty_ns else 0
        self._log.append(Entry(self.term, id, command, time_ns))
        term, index = self.term, len(self._log) - 1
        self._save(Stored(index=index, entry=self._log[index]))
        self._when_saved(lambda: self._on_stored(self._node, term, index))
        self._feed()

    def _feed(self) -> None:
        """Sends each other node the log entries that it may lack."""
        times = (self._runtime.clock.wall_ns(), self._safe_time_ns()) if self.uncertainty_ns else ()
        for node in self._others:
            at = self._equal[node]
            entries = self._log[at + 1 :]
            self._send(node, Append(self.term, at, self._log[at].term, entries, self._committed, *times))

    def _safe_time_ns(self) -> int:
        """Returns the safe time: all entries that will still be added to this node's log have later timestamps.

        On the leader, this is the last time at which a majority certainly had no newer leader. If a newer leader is
        elected after that time, its entries get later timestamps.
        """
        if self.leader == self._node and self._log[self._committed].term == self.term:
            times = sorted((self._runtime.clock.wall_ns(), *self._followed_ns.values()), reverse=True)
            self._safe_ns = max(self._safe_ns, times[self._majority - 1] - self.uncertainty_ns)
        return self._safe_ns

    def _accept(self, leader: str, message: Append) -> None:
        """Makes this node's log equal to the leader's."""
        if message.term < self.term:
            self._send(leader, Appended(self.term, 0))
            return
        self.leader, self._heard_ns = leader, self._runtime.clock.mono_ns()
        if message.index >= len(self._log) or self._log[message.index].term != message.index_term:
            equal = self._committed  # committed entries are the same in all logs
        else:
            for index, entry in enumerate(message.entries, message.index + 1):
                if index < len(self._log) and self._log[index].term == entry.term:
                    continue
                assert index > self._committed, f"the leader {leader} replaces the committed entry {index}"
                del self._log[index:]
                self._log.append(entry)
                self._save(Stored(index=index, entry=entry))
            equal = message.index + len(message.entries)
            self._commit(min(equal, message.committed))
            self._caught_up = self._caught_up or self._committed >= message.committed
            self._safe_ns = max(self._safe_ns, message.safe_ns)
        self._when_saved(lambda: self._send(leader, Appended(message.term, equal, message.sent_ns)))

    def _on_stored(self, node: str, term: int, index: int) -> None:
        """Called when a node has stored the log up to `index`. Commits what a majority has stored."""
        if term != self.term or self.leader != self._node:
            return
        self._equal[node] = index
        self._answered_ns[node] = self._runtime.clock.mono_ns()
        majority = sorted(self._equal.values(), reverse=True)[self._majority - 1]
        if majority > self._committed and self._log[majority].term == self.term:
            self._commit(majority)
            self._caught_up = True
            self._feed()

    def _commit(self, index: int) -> None:
        while self._committed < index:
            self._committed += 1
            entry = self._log[self._committed]
            result = self._apply(self._committed, entry.command)
            if (future := self._proposals.pop(entry.id, None)) is not None:
                passed_ns = entry.time_ns + self.uncertainty_ns - self._runtime.clock.wall_ns()
                if self._commit_wait and result and passed_ns > 0:
                    self._runtime.call_later(passed_ns, future.set_result, result)
                else:
                    future.set_result(result)

    # Messages

    def _send(self, node: str, message: Message) -> None:
        self._runtime.net.send(node, _encode(message))

    def _receive(self, source: str, frame: bytes) -> None:
        try:
            message = _message(frame)
        except msgspec.MsgspecError as problem:
            raise BadMessage(str(problem)) from None
        if not isinstance(message, Propose) and message.term > self.term:
            self._enter(message.term)
        match message:
            case RequestVote():
                self._consider(source, message)
            case Vote():
                self._count(source, message.term)
            case Append():
                self._accept(source, message)
            case Appended():
                if message.term == self.term:
                    self._followed_ns[source] = message.sent_ns
                self._on_stored(source, message.term, message.index)
            case Propose():
                if self.leader == self._node:
                    self._add(message.id, message.command)
