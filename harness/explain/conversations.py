"""Answers questions about a capture: which message was a request, which one its reply, and what led to it.

An event is given as its index in the capture. This module knows no protocol, so it finds a key or a value only where
that appears as readable text.
"""

import re
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, cached_property
from itertools import islice
from operator import attrgetter
from traceback import format_exception_only

from sunder.harness.common.wording import cut
from sunder.harness.explain import payloads
from sunder.harness.explain.values import Pattern
from sunder.history.capture import Event, WordedKind
from sunder.history.errors import generalize
from sunder.history.history import NEVER, Operation
from sunder.history.plural import count

SEARCHED_MAX, SAMPLE_MAX = 2_000, 5_000
"""A search decodes at most SEARCHED_MAX events. Statistics of message types use a sample of SAMPLE_MAX."""
REACTION_NS = 60_000_000
"""A node that runs reacts to its input within this time, even after a stall."""
STEPS_MAX, FAILURE_MAX = 12, 120
RARE_SHARE = 0.2
"""A type of message is rare if the commonest one is five times as frequent."""

Span = tuple[str, int, int]
"""A node, and the start and end of a period on it."""


class Traffic:
    """Queries over the events of a capture, which must be in order of time.

    `pauses` has the periods in which a node was paused, and its input had to wait. `decode` is the database's own
    decoder.
    """

    def __init__(
        self,
        events: Sequence[Event],
        nodes: Sequence[str],
        pauses: Sequence[Span],
        decode: Callable[[bytes], str | None],
    ) -> None:
        self._decode, self._decodings, self._failures, self._first_failure = decode, 0, 0, ""
        self.events, self.nodes, self._pauses = events, nodes, pauses
        self.describe = cache(self._describe)
        self._list_completions = cache(self._find_completions)

    def _describe(self, at: int) -> str:
        event = self.events[at]
        if (event.is_message or event.kind == "write") and event.content:
            self._decodings += 1
            try:
                if text := self._decode(event.content):
                    return text
            except Exception as problem:  # the decoder also gets partial messages and unknown files
                self._failures += 1
                self._first_failure = self._first_failure or format_exception_only(problem)[-1].strip()
        return payloads.describe(event.content)

    def describe_decoder_failures(self) -> str:
        """Says how often the database's `decode` has raised an exception so far. Returns "" if it never has."""
        if not self._failures:
            return ""
        return (
            f"The database's `decode` raised an exception in {self._failures:,} of {count(self._decodings, 'call')}, "
            f"first `{cut(' '.join(self._first_failure.split()), FAILURE_MAX)}`. sunder has guessed what those bytes "
            "mean. Mend `decode`, or let it return None for bytes that it does not know."
        )

    def between(self, start_ns: int, end_ns: int) -> range:
        time = attrgetter("at_ns")
        return range(
            bisect_left(self.events, start_ns, key=time), bisect_right(self.events, end_ns, key=time)
        )

    def is_between_nodes(self, at: int) -> bool:
        each = self.events[at]
        is_message = each.is_message and bool(each.content) and each.node != each.target
        return is_message and each.node in self.nodes and each.target in self.nodes

    def is_payload(self, at: int) -> bool:
        """Whether an event is a message with content. A ping of HTTP/2 has none."""
        return self.events[at].is_message and bool(self.events[at].content) and bool(self.describe(at))

    def read_arrival_ns(self, at: int) -> int:
        """Returns NEVER for a message that was lost."""
        return NEVER if (done_ns := self.events[at].done_ns) is None else done_ns

    def list_notes(self, node: str, start_ns: int, end_ns: int, kind: WordedKind) -> list[int]:
        own = (at for at in self._notes if (self.events[at].node, self.events[at].kind) == (node, kind))
        return [at for at in own if start_ns <= self.events[at].at_ns <= end_ns]

    @cached_property
    def _notes(self) -> list[int]:
        return [at for at, each in enumerate(self.events) if each.kind in ("disk", "hold")]

    def has_key(self, at: int, pattern: Pattern) -> bool:
        return any(map(pattern.has_key, self._list_readings(at, pattern)))

    def has_value(self, at: int, pattern: Pattern) -> bool:
        return any(map(pattern.locate, self._list_readings(at, pattern)))

    def _list_readings(self, at: int, pattern: Pattern) -> Iterator[bytes]:
        """Yields the bytes of a message or a write, and then their decoded text."""
        event = self.events[at]
        if (event.is_message or event.kind == "write") and payloads.may_have(event.content, pattern.key):
            yield event.content
            yield self.describe(at).encode(errors="replace")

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
        key = Pattern(op.key, [op.invoke.value])
        asked = [at for at in outer if events[at].target == op.node and self.has_key(at, key)]
        routes = {events[at].route for at in [at for at in asked if self.has_value(at, key)] or asked}
        own = {at for at in outer if (route := events[at].route) and route[::-1] in routes}
        answers = [
            (at in own, bool(self.describe(at)), done_ns, at)
            for at in outer
            if events[at].node == op.node and (done_ns := events[at].done_ns or NEVER) <= op.end_ns
            if self.describe(at) or (at in own and events[at].content)  # an empty line may be an answer
        ]
        if answers:
            return max(answers)[-1]
        # A stream may have delivered it before the client looked.
        earlier = reversed(self.between(-NEVER, op.invoke.time)[-SAMPLE_MAX:])
        sent = (
            at
            for at in earlier
            if events[at].node == op.node and events[at].is_message and events[at].done_ns
        )
        return next(
            (at for at in sent if events[at].target not in self.nodes and self.has_key(at, key)), None
        )

    def find_reply(self, request: int) -> int | None:
        """Returns the next message that goes back on the same connection, if it follows soon after the arrival."""
        if (arrived_ns := self.events[request].done_ns) is None:
            return None
        later = range(self.between(arrived_ns, arrived_ns).start, len(self.events))[:SEARCHED_MAX]
        return next((at for at in later if self._is_reverse(request, at)), None)

    def find_question(self, reply: int) -> int | None:
        """Returns the request that a reply answers: the inverse of `find_reply`. Returns None for the later parts of a stream."""
        if not self.is_reply(reply):
            return None
        route, earlier = self.events[reply].route, range(reply)[::-1][:SEARCHED_MAX]
        last = next(
            (at for at in earlier if self.events[at].route == route or self._is_reverse(reply, at)), None
        )
        return None if last is None or self.events[last].route == route else last

    def add_questions(self, messages: Iterable[int]) -> list[int]:
        """Returns the messages, with each reply followed by the request that it answers."""
        return [each for at in messages for each in (at, self.find_question(at)) if each is not None]

    def is_reply(self, at: int) -> bool:
        """Whether a message goes from a server to its client. The side with the lower port is taken to be the server."""
        return (route := self.events[at].route) is not None and route[0][1] < route[1][1]

    def _is_reverse(self, one: int, other: int) -> bool:
        a, b = self.events[one], self.events[other]
        is_back = b.is_message and (b.node, b.target, b.route) == (
            a.target,
            a.node,
            a.route and a.route[::-1],
        )
        return is_back and bool(self.describe(other))

    # What happened before what

    def list_arrivals(self, node: str, start_ns: int, end_ns: int) -> list[int]:
        """Returns the last messages from other nodes that reached a node in a period.

        If the node resumed from a pause in this period or just before it, includes the messages that arrived during the
        pause.
        """
        for paused, begin_ns, resume_ns in self._pauses:
            if paused == node and start_ns - REACTION_NS <= resume_ns <= end_ns:
                start_ns = min(start_ns, begin_ns)
        known = self._list_completions(node)
        own = known[bisect_left(known, (start_ns, 0)) : bisect_right(known, (end_ns, NEVER))]
        return [at for _, at in own[-SEARCHED_MAX:] if self.is_payload(at)]

    def find_last_arrival(self, node: str, at_ns: int) -> int | None:
        known = self._list_completions(node)
        earlier = known[: bisect_right(known, (at_ns, NEVER))][::-1]
        return next((at for _, at in earlier if self.is_payload(at)), None)

    def _find_completions(self, node: str) -> list[tuple[int, int]]:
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
        """Returns the last inputs of a node before `at_ns`: messages from other nodes, or completed syncs.

        If the node has just resumed from a pause, includes all inputs that arrived during the pause.
        """
        arrivals, since_ns = self._list_completions(node), at_ns - REACTION_NS
        end = bisect_right(arrivals, (at_ns, NEVER))
        latest = (each for each in arrivals[max(0, end - SEARCHED_MAX) : end][::-1] if each[0] >= since_ns)
        known = (each for each in latest if self.events[each[1]].kind == "sync" or self.describe(each[1]))
        last_ns = next(known, (NEVER, 0))[0]
        for paused, start_ns, end_ns in self._pauses:
            if paused == node and since_ns <= end_ns <= at_ns:
                last_ns = min(last_ns, start_ns)
        found = [at for _, at in arrivals[bisect_left(arrivals, (last_ns, 0)) : end]]
        return [at for at in found[-SEARCHED_MAX:] if self.events[at].kind == "sync" or self.describe(at)]

    def list_requests(self, node: str, at_ns: int) -> list[int]:
        """Returns the messages of clients that have reached a node just before it acts at this time."""
        sent = (at for at in self.between(at_ns - REACTION_NS, at_ns) if self.events[at].target == node)
        outer = (at for at in sent if self.events[at].node not in self.nodes and self.is_payload(at))
        return [at for at in outer if self.read_arrival_ns(at) <= at_ns]

    def list_heard(self, node: str, at_ns: int) -> list[int]:
        """Returns the messages that a node last received before `at_ns`. If its last input was a sync, looks before that sync."""
        for _ in range(STEPS_MAX):
            inputs = self.list_inputs(node, at_ns)
            if (heard := [*filter(self.is_between_nodes, inputs)]) or not inputs:
                return heard
            at_ns = self.events[inputs[0]].at_ns
        return []

    # Patterns

    def find_shape(self, at: int) -> str:
        """Returns a text that is the same for all messages of one type. It keeps a leading number, which is often the type."""
        text = self.describe(at)
        first = re.match(r"[\[{](?:\d+:)?\d+", text)
        return first[0] if first else generalize(text[:100])[:20]

    def list_rare(self, places: Iterable[int]) -> list[int]:
        """Returns the requests between nodes among `places` whose type is rare in the run, such as votes. The rarest come first."""
        requests = [*filter(self._is_delivered_request, range(len(self.events)))]
        shapes = Counter(map(self.find_shape, requests[:: 1 + len(requests) // SAMPLE_MAX]))
        rare_max = RARE_SHARE * max(shapes.values(), default=0)
        own = filter(self.describe, islice(filter(self._is_delivered_request, places), SEARCHED_MAX))
        counts = {at: shapes[self.find_shape(at)] for at in own}
        return sorted((at for at in counts if counts[at] <= rare_max), key=counts.__getitem__)

    def _is_delivered_request(self, at: int) -> bool:
        return self.is_between_nodes(at) and not self.is_reply(at) and self.events[at].done_ns is not None


def name_file(path: str) -> str:
    """Returns the last two parts of a path, which usually tell a database's files apart."""
    return "/".join(path.split("/")[-2:])


def match_words(words: Iterable[str]) -> re.Pattern[str]:
    """Returns a pattern that matches any of the words as a whole. It skips field numbers, and parts of addresses, times and hex."""
    choices = "|".join(map(re.escape, sorted(words))) or "(?!)"
    return re.compile(rf"(?<![\w<…])(?<!\d\.)(?<!^\()({choices})(?![\w>…]|[-.:][\w\"{{<])")


def shorten(text: str, keys: Iterable[str], values: Iterable[str], limit: int) -> str:
    """Cuts a text to `limit` characters. Keeps its beginning, and the first of `values` that follows one of `keys`."""
    if key := match_words(keys).search(text):
        found = match_words(values).search(text, key.end()) or key
        if len(text) > limit and found.end() > limit * 3 // 4:
            text = f"{text[: limit // 4]} … {text[max(limit // 4, found.start() - limit // 3) :]}"
    return cut(text, limit)
