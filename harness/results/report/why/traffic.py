"""Answers questions about a capture: which message was a request, what led to it, and where a value went.

An event is named by its place in the capture. No protocol is known here, so a key or value counts only where it is legible.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import islice, takewhile

from sunder.harness.results.report.why import payloads
from sunder.harness.results.wording import cut, plain
from sunder.history.capture import Event
from sunder.history.errors import generalize
from sunder.history.history import NEVER, Operation

SEARCHED_MAX, SAMPLE_MAX = 2_000, 5_000
"""A search decodes at most so many events, and a count of shapes takes a sample of this size."""
REACTION_NS = 60_000_000
"""A node that runs reacts to its input within this time, even after a stall."""
STEPS_MAX, INPUTS_MAX, VALUE_DISTANCE = 12, 3, 120
RARE_SHARE = 0.03

Span = tuple[str, int, int]
"""A node, and the times at which something has begun and ended there."""


@dataclass
class Copy:
    """The first events in which a node has received a value, written it to a file, and synced that file."""

    received: int | None = None
    written: int | None = None
    synced: int | None = None


class Traffic:
    """`events` are in order of time. During the `pauses`, input waits for its node."""

    def __init__(
        self, events: Sequence[Event], nodes: Sequence[str], pauses: Sequence[Span], *, has_siblings: bool
    ) -> None:
        self.events, self.nodes, self._pauses = events, nodes, pauses
        self._value_distance = payloads.BYTES_MAX if has_siblings else VALUE_DISTANCE
        self.describe = cache(self._describe)
        self.list_arrivals = cache(self._list_arrivals)

    def _describe(self, at: int) -> str:
        return payloads.describe(self.events[at].content)

    def between(self, start_ns: int, end_ns: int) -> range:
        def time(event: Event) -> int:
            return event.at_ns

        return range(
            bisect_left(self.events, start_ns, key=time), bisect_right(self.events, end_ns, key=time)
        )

    def is_between_nodes(self, at: int) -> bool:
        each = self.events[at]
        is_message = each.is_message and bool(each.content) and each.node != each.target
        return is_message and each.node in self.nodes and each.target in self.nodes

    def list_notes(self, node: str, start_ns: int, end_ns: int, prefix: bytes = b"") -> list[int]:
        notes = (at for at in self._notes if start_ns <= self.events[at].at_ns <= end_ns)
        return [
            at for at in notes if self.events[at].node == node and self.events[at].content.startswith(prefix)
        ]

    @cached_property
    def _notes(self) -> list[int]:
        return [at for at, each in enumerate(self.events) if each.kind in ("note", "hold")]

    def has(self, at: int, key: object, value: object = None) -> bool:
        """Whether an event has a key, and soon after it a value. In a record with siblings, it may follow anywhere."""
        text, content = plain(key), self.events[at].content
        if key is None or not (text.encode(errors="replace") in content or b'="' in content):  # or base64
            return False
        if value is None:
            return bool(match_words([text]).search(self.describe(at)))
        # In a binary format, the byte after the key may look like a letter.
        ends = (each.end() for each in re.finditer(re.escape(text), self.describe(at)))
        wanted = match_words([plain(value)])
        return any(wanted.search(self.describe(at), end, end + self._value_distance) for end in ends)

    def search(self, places: Iterable[int], key: object, value: object = None) -> Iterator[int]:
        """Yields the events that have a key, and a value. It gives up after SEARCHED_MAX with that key."""
        raw = plain(key).encode(errors="replace")
        candidates = islice((at for at in places if raw in self.events[at].content), SEARCHED_MAX)
        return (at for at in candidates if self.has(at, key, value))

    # Requests and replies

    def find_answer(self, op: Operation) -> int | None:
        """Returns the last message that the node of an operation has sent to a client before the operation ended.

        Prefers a connection that has carried its key, because another client may have got an answer in between.
        """
        events, during = self.events, self.between(op.invoke.time, op.end_ns)[-SEARCHED_MAX:]
        outer = [
            at
            for at in during
            if events[at].is_message and {events[at].node, events[at].target} - {*self.nodes}
        ]
        routes = {events[at].route for at in outer if events[at].target == op.node and self.has(at, op.key)}
        answers = [
            (bool((route := events[at].route) and route[::-1] in routes), done_ns, at)
            for at in outer
            if events[at].node == op.node and (done_ns := events[at].done_ns or NEVER) <= op.end_ns
            if self.describe(at)
        ]
        if answers:
            return max(answers)[2]
        # A stream may have delivered it before the client looked.
        earlier = reversed(self.between(-NEVER, op.invoke.time)[-SAMPLE_MAX:])
        sent = (
            at
            for at in earlier
            if events[at].node == op.node and events[at].is_message and events[at].done_ns
        )
        return next((at for at in sent if events[at].target not in self.nodes and self.has(at, op.key)), None)

    def find_reply(self, request: int) -> int | None:
        """Returns the next message that goes back on the same connection, if it follows soon after the arrival."""
        if (arrived_ns := self.events[request].done_ns) is None:
            return None
        later = range(self.between(arrived_ns, arrived_ns).start, len(self.events))[:SEARCHED_MAX]
        return next((at for at in later if self._is_reverse(request, at)), None)

    def find_question(self, reply: int) -> int | None:
        """Does the opposite of `find_reply`. The later parts of a stream answer nothing."""
        route, earlier = (
            self.events[reply].route,
            range(reply)[::-1][:SEARCHED_MAX] if self._is_reply(reply) else (),
        )
        last = next(
            (at for at in earlier if self.events[at].route == route or self._is_reverse(reply, at)), None
        )
        return None if last is None or self.events[last].route == route else last

    def _is_reply(self, at: int) -> bool:
        """Only a server replies, and its port is the lower one."""
        return (route := self.events[at].route) is not None and route[0][1] < route[1][1]

    def _is_reverse(self, one: int, other: int) -> bool:
        a, b = self.events[one], self.events[other]
        is_back = b.is_message and (b.node, b.target, b.route) == (
            a.target,
            a.node,
            a.route and a.route[::-1],
        )
        return is_back and bool(self.describe(other))

    def find_origin(self, op: Operation, answer: int) -> int:
        """Returns the answer of the node that has served an operation. Its own node may only have passed it on."""
        node = self.events[answer].node
        during = self.between(op.invoke.time, self.events[answer].at_ns)[:SEARCHED_MAX]
        value = None if op.f in ("get", "read") else op.invoke.value
        own = [at for at in during if self.events[at].node == node and self.has(at, op.key, value)]
        passed = [at for at in own if self.is_between_nodes(at) or self.events[at].kind == "write"]
        if len(passed) == 1 and self.is_between_nodes(passed[0]):
            reply = self.find_reply(passed[0])
            if reply is not None and reply in self.list_inputs(node, self.events[answer].at_ns):
                return reply
        return answer

    # What happened before what

    def _list_arrivals(self, node: str) -> list[tuple[int, int]]:
        """Returns when each message of another node has arrived, and when each sync has completed."""
        return sorted(
            (each.done_ns, at)
            for at, each in enumerate(self.events)
            if each.done_ns is not None
            and (
                each.node == node
                if each.kind == "sync"
                else each.target == node and self.is_between_nodes(at)
            )
        )

    def list_inputs(self, node: str, at_ns: int) -> list[int]:
        """Returns what a node has received last before it acts at this time. After a pause, that is all that has waited."""
        arrivals, since_ns = self.list_arrivals(node), at_ns - REACTION_NS
        end = bisect_right(arrivals, (at_ns, NEVER))
        latest = (each for each in arrivals[max(0, end - SEARCHED_MAX) : end][::-1] if each[0] >= since_ns)
        known = (each for each in latest if self.events[each[1]].kind == "sync" or self.describe(each[1]))
        last_ns = next(known, (NEVER, 0))[0]
        for paused, start_ns, end_ns in self._pauses:
            if paused == node and since_ns <= end_ns <= at_ns:
                last_ns = min(last_ns, start_ns)
        found = [at for _, at in arrivals[bisect_left(arrivals, (last_ns, 0)) : end]]
        return [at for at in found[-SEARCHED_MAX:] if self.events[at].kind == "sync" or self.describe(at)]

    def list_heard(self, node: str, at_ns: int) -> list[int]:
        """Returns the messages among the last inputs. If the node has waited for a sync, returns those that came before."""
        for _ in range(STEPS_MAX):
            inputs = self.list_inputs(node, at_ns)
            if (heard := [*filter(self.is_between_nodes, inputs)]) or not inputs:
                return heard
            at_ns = self.events[inputs[0]].at_ns
        return []

    def trace_back(self, node: str, at_ns: int, since_ns: int) -> list[int]:
        """Returns the messages and syncs that lead to what a node does at this time, the nearest first.

        They are its ancestors in the graph of what happened before what (Lamport 1978). The graph keeps only the edges
        from each event to what its receiver did next, and ends with the events before `since_ns`.
        """
        import networkx  # takes long to load

        graph: networkx.DiGraph[int] = networkx.DiGraph()
        graph.add_node(root := len(self.events))
        waiting = [(root, node, at_ns)]
        while waiting and len(graph) <= STEPS_MAX:
            effect, place, time_ns = waiting.pop(0)
            for cause in self.list_inputs(place, time_ns)[-INPUTS_MAX:]:
                event = self.events[cause]
                if cause not in graph and event.at_ns >= since_ns:
                    waiting.append((cause, event.node, event.at_ns))
                graph.add_edge(cause, effect)
        return [*networkx.bfs_tree(graph, root, reverse=True)][1:]

    # Values and patterns

    def follow(self, write: Operation, end_ns: int, power_losses: Sequence[Span]) -> dict[str, Copy]:
        """Returns how far the value of a write has come on each node by this time. After a power loss, no sync counts."""
        copies, left = {node: Copy() for node in self.nodes}, SEARCHED_MAX
        key, is_whole = plain(write.key).encode(errors="replace"), self.between(-NEVER, write.end_ns)
        for at in (
            self.between(write.invoke.time, end_ns) if is_whole else ()
        ):  # a full capture loses its beginning
            each = self.events[at]
            if (copy := copies.get(each.target if each.is_message else each.node)) is None:
                continue
            if each.kind == "sync" and copy.synced is None and copy.written is not None:
                written = self.events[copy.written]
                is_cut = any(
                    n == each.node and written.at_ns <= ns <= each.at_ns for n, _, ns in power_losses
                )
                copy.synced = at if written.target == each.target and not is_cut else None
            is_new = copy.written is None if each.kind == "write" else copy.received is None and each.done_ns
            if is_new and left and key in each.content and each.kind != "log":
                left -= 1
                if self.has(at, write.key, write.invoke.value):
                    setattr(copy, "written" if each.kind == "write" else "received", at)
        return {node: each for node, each in copies.items() if each != Copy()}

    def list_unsynced(self, loss: int) -> list[int]:
        """Returns the last writes to the file of a disk's loss, back to its last completed sync."""
        events, lost = self.events, self.events[loss]
        file = lost.content.rpartition(b" ")[2].decode(errors="replace")
        earlier = (at for at in range(loss)[::-1][:SEARCHED_MAX] if events[at].node == lost.node)
        own = (at for at in earlier if events[at].target == file or events[at].target.endswith(f"/{file}"))
        return [
            at for at in takewhile(lambda at: events[at].done_ns is None, own) if events[at].kind == "write"
        ]

    def find_early_reply(self, loss: int) -> tuple[int, int] | None:
        """Returns such a write, and the reply to the message that had led to it."""
        events, lost = self.events, self.events[loss]
        for write in self.list_unsynced(loss)[:STEPS_MAX]:
            # With several inputs at once, only the one with the written words tells.
            words, heard = {*self._list_words(write)}, self.list_heard(lost.node, events[write].at_ns)
            shared = {at: len(words.intersection(self._list_words(at))) for at in heard}
            reply = self.find_reply(max(shared, key=shared.__getitem__)) if shared else None
            if reply is not None and self._is_reply(reply) and write < reply < loss:
                return write, reply
        return None

    def _list_words(self, at: int) -> list[str]:
        return re.findall(r"\w+", self.describe(at))

    def find_shape(self, at: int) -> str:
        """Returns what all messages of one type have in common. A first number counts, because it is often the type."""
        text = self.describe(at)
        first = re.match(r"[\[{](?:\d+:)?\d+", text)
        return first[0] if first else generalize(text[:100])[:20]

    def list_rare(self, places: Iterable[int]) -> Iterator[int]:
        """Yields those of some messages between nodes whose type is rare in the run, such as votes. No reply counts."""
        messages = [at for at in range(len(self.events)) if self.is_between_nodes(at)]
        shapes = Counter(map(self.find_shape, messages[:: 1 + len(messages) // SAMPLE_MAX]))
        for at in islice(filter(self.is_between_nodes, places), SEARCHED_MAX):
            is_rare = shapes[self.find_shape(at)] <= RARE_SHARE * shapes.total()
            if is_rare and self.describe(at) and not self._is_reply(at):
                yield at

    def find_repetition(self, start_ns: int, end_ns: int) -> list[int]:
        """Returns the equal messages that have moved the most bytes between two nodes, in this period."""
        equal: dict[tuple[str, str, bytes], list[int]] = {}
        for at in filter(self.is_between_nodes, self.between(start_ns, end_ns)):
            each = self.events[at]
            if each.done_ns is not None:
                equal.setdefault((each.node, each.target, each.content), []).append(at)
        ranked = sorted(equal.items(), key=lambda pair: (1 - len(pair[1])) * len(pair[0][2]))
        return next((places for _, places in ranked[:SEARCHED_MAX] if self.describe(places[0])), list[int]())


def match_words(words: Iterable[str]) -> re.Pattern[str]:
    """Returns a pattern for whole words. Numbers of fields, and parts of addresses, times and hex, are none."""
    choices = "|".join(map(re.escape, sorted(words))) or "(?!)"
    return re.compile(rf"(?<![\w<…])(?<!\d\.)(?<!^\()({choices})(?![\w>…]|[-.:][\w\"{{<])")


def shorten(text: str, keys: Iterable[str], values: Iterable[str], limit: int) -> str:
    """Cuts a text, but keeps its beginning, and the first of the values that follows one of the keys."""
    if key := match_words(keys).search(text):
        found = match_words(values).search(text, key.end()) or key
        if len(text) > limit and found.end() > limit * 3 // 4:
            text = f"{text[: limit // 4]} … {text[max(limit // 4, found.start() - limit // 3) :]}"
    return cut(text, limit)
