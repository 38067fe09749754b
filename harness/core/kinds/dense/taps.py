"""Waits for the moments that only a world with a `Tap` can see: a message between nodes, and a port that opens.

At some of these moments, a dense round polls a node: it reads the most recently written key again and again. This
catches nodes that serve clients before they have recovered (`serves-before-recovery`), and nodes that have just won an
election and do not have all writes yet.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import cast

from sunder.harness.core.session import Session
from sunder.harness.core.spec.running_world import Tap
from sunder.nemeses.base import Link
from sunder.nemeses.draw import choose
from sunder.nemeses.rotation import CATCH_UP

from .bursts import POLL_GAP_NS, Bursts


class Taps:
    """Polls nodes, and counts messages. Without a `Tap`, it never polls.

    `wake` makes the interpreter ask its generator again.
    """

    def __init__(self, session: Session, wake: Callable[[], None]) -> None:
        self._session, self._wake, self._tap = session, wake, cast(Tap, session.world)
        self._pollers: list[asyncio.Task[None]] = []
        self._span_ns = session.test.election_ns // 8
        """How long polls go on. An election that succeeds takes far less than its timeout."""

    def count_messages(self, nodes: Sequence[str], count: int, limit_ns: int) -> asyncio.Task[Link | None]:
        """Returns a task for `Tap.await_message`."""
        awaited = self._tap.await_message(nodes, count, limit_ns)
        task: asyncio.Task[Link | None] = self._session.world.spawn(awaited, name="messages")
        task.add_done_callback(lambda _: self._wake())
        return task

    def poll_at_return(self, bursts: Bursts, nodes: Collection[str], step: int) -> None:
        """Polls one of these nodes as soon as its port is open. `step` is the key for the random choice of the node."""

        async def await_port(node: str) -> None:
            while not self._tap.listens(node):
                await self._session.world.sleep(POLL_GAP_NS // 2)
            self._poll(bursts, node)

        if (serving := {*nodes} & {*self._session.world.nodes}) and self._session.test.world.sees_calls:
            node = choose(sorted(serving), self._session.draw, "polled-node", step)
            self._pollers.append(self._session.world.spawn(await_port(node), name="poll"))

    def poll_at_election(self, bursts: Bursts) -> None:
        """Polls the next node that sends a message.

        If the leader is away, that node has probably just begun an election.
        """

        async def await_sender() -> None:
            election_ns = self._session.test.election_ns
            await self._session.world.sleep(int(CATCH_UP * election_ns))
            if link := await self._tap.await_message(bursts.list_present(), 1, 2 * election_ns):
                self._poll(bursts, link[0])

        if self._session.test.world.sees_calls:
            self._pollers.append(self._session.world.spawn(await_sender(), name="poll"))

    def close(self) -> None:
        while self._pollers:
            self._pollers.pop().cancel()

    def _poll(self, bursts: Bursts, node: str) -> None:
        bursts.poll(node, self._span_ns)
        self._wake()
