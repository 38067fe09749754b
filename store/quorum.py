"""Requests to other nodes: matches answers to requests, and waits for the answers of several nodes."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TYPE_CHECKING, Any

from . import messages
from .messages import Ping, Pong
from .steps import Cause

if TYPE_CHECKING:
    from .node import Node

Listener = Callable[[str, Any], None]
"""A function that is called with (responder, answer) for each answer to an open request."""


PURPOSES: tuple[Cause, ...] = ("write", "hint", "read")
PURPOSE_SHIFT = 62
"""The two highest bits of a request's id say why it was sent. So the receiver of a `Write` can tell what has repaired
it, while the message keeps its size, and older nodes still understand it."""


def read_purpose(id: int) -> Cause:
    return PURPOSES[(id >> PURPOSE_SHIFT) % len(PURPOSES)]


class Calls:
    """The open requests of this node, by id. One request may go to several nodes.

    An answer counts only if it has the expected type and comes from a node that was asked.
    """

    def __init__(self, first: int = 0) -> None:
        """Request ids count up from `first`. A real node passes a random number, so that it ignores answers to requests from
        before a restart.
        """
        self._next = first
        self._open: dict[int, tuple[Listener, type, Container[str]]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, id: int) -> bool:
        return id in self._open

    def open(self, listener: Listener, expects: type, asked: Container[str], purpose: Cause = "write") -> int:
        """Opens a request and returns its id. `expects` is the type of the answers. The caller may add nodes to
        `asked` later."""
        self._next += 1
        id = self._next | PURPOSES.index(purpose) << PURPOSE_SHIFT
        self._open[id] = (listener, expects, asked)
        return id

    def close(self, id: int) -> None:
        self._open.pop(id, None)

    def deliver_answer(self, src: str, id: int, message: Any) -> None:
        """Passes an answer to its listener. Answers to closed requests are ignored."""
        call = self._open.get(id)
        if call is not None and type(message) is call[1] and src in call[2]:
            call[0](src, message)


class Gather:
    """Waits for the answers to one request. `future` is set once `need` nodes have answered or the timeout has expired.
    Its result maps each node to its answer."""

    __slots__ = ("_calls", "_timer", "answers", "future", "id", "need")

    def __init__(
        self,
        node: Node,
        need: int,
        timeout_ns: int,
        expects: type,
        asked: Container[str],
        purpose: Cause = "write",
    ) -> None:
        self.answers: dict[str, Any] = {}
        self.need = need
        self.future = node.runtime.future()
        self._calls = node.calls
        self.id = node.calls.open(self._on_answer, expects, asked, purpose)
        self._timer = node.runtime.call_later(timeout_ns, self._finish)
        if need == 0:
            self._finish()

    def _on_answer(self, src: str, message: Any) -> None:
        self.answers[src] = message
        if len(self.answers) >= self.need:
            self._finish()

    def _finish(self) -> None:
        self._timer.cancel()
        self._calls.close(self.id)
        if not self.future.done():
            self.future.set_result(self.answers)


async def ping(node: Node, nodes: tuple[str, ...], timeout_ns: int) -> str | None:
    """Pings these nodes and returns the first one that answers, or None if no node answers in time."""
    gather = Gather(node, 1, timeout_ns, Pong, nodes)
    frame = messages.encode(Ping(gather.id))
    for other in nodes:
        node.runtime.net.send(other, frame)
    answers: dict[str, Any] = await gather.future
    return next(iter(answers), None)
