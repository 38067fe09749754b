"""Finds out which node of a cluster leads."""

import asyncio
from contextlib import aclosing, suppress

from sunder.harness.common.errors import UsageError
from sunder.harness.core.client.driver import Connect
from sunder.harness.core.spec.client import Node, has_leader
from sunder.harness.core.spec.cluster import find_node
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.workloads.connection import Definite, Indefinite

POLL_S = 0.25
"""The time between two requests that ask a node for the current leader."""
REST_S = 1.0
"""Replaces `POLL_S` if a leader is known and the clients do not follow it."""
CALM_S = 30.0
"""Replaces `REST_S` in runs without faults, because the leader rarely changes there."""
LATE_S = 1.0
"""The time after which administrative requests go to other nodes, if a node does not answer. Clients may wait longer."""
LEADERS_MAX = 5_000


class Leaders:
    """What the nodes say about their leader.

    If the client has a method `leader`, sunder regularly asks every node which node leads. Nodes that do not answer are
    ignored. If the nodes name several leaders, the one that was named last counts, because a paused or isolated leader
    may not know that it was replaced.
    """

    def __init__(self, test: Test, world: RunningWorld, connect: Connect) -> None:
        self._test, self._client, self._world, self._connect = test, test.database.client, world, connect
        self._named: dict[str, str] = {}
        """Maps each node to the leader that it names. The nodes whose answers changed most recently come last."""
        self.changes: list[tuple[int, str]] = []
        """The times at which the nodes have named a new leader, for the report."""
        self._silent: set[str] = set()
        """The nodes that did not answer the last request."""
        self.late: set[str] = set()
        """The nodes that have not answered the current request within LATE_S, and those in `_silent`."""
        self._problems: dict[str, str] = {}
        """Maps nodes to the reason why their latest answer names no leader."""
        self._mistake: UsageError | None = None
        self._is_leader_wanted = asyncio.Event()
        self.watching: list[asyncio.Task[None]] = []

    def watch(self) -> None:
        """Begins to ask the nodes, if the client can."""
        watched = self._world.nodes if has_leader(self._client) else ()
        self.watching = [asyncio.create_task(self._watch(name)) for name in watched]

    @property
    def current(self) -> Node | None:
        if self._mistake:
            raise self._mistake
        named = (leader for node, leader in reversed(self._named.items()) if node not in self._silent)
        return next((find_node(self._world, each) for each in named), None)

    @property
    def problem(self) -> str:
        """The reason why no leader is known."""
        problems = "; ".join(f"{node}: {problem}" for node, problem in sorted(self._problems.items()))
        return f"no node says that it leads{f' ({problems})' if problems else ''}"

    @property
    def following(self) -> tuple[str, ...]:
        """The nodes that name another node as their leader, which shows that they are in contact with it."""
        return tuple(sorted(node for node, leader in self._named.items() if leader != node))

    def follows(self, name: str) -> bool:
        """Whether a node is a follower: it answers in time when asked for the leader, and another node leads."""
        leader = self.current
        return leader is not None and leader.name != name and name not in self.late

    def choose_node(self, current: Node | None) -> Node | None:
        """Returns the node that a client should use if it follows the leader. `current` is the node that the client uses now.

        Like the drivers of most databases, the client stays on its node as long as this node says that it is the
        leader.
        """
        if current is not None and self._named.get(current.name) == current.name:
            return current
        return self.current

    def ask_now(self) -> None:
        """Asks the nodes now, instead of at the next regular time. Does not wait for their answers."""
        self._is_leader_wanted.set()
        self._is_leader_wanted.clear()

    async def _watch(self, name: str) -> None:
        """Repeatedly asks a node which node leads."""
        try:
            async with aclosing(self._connect(lambda _: find_node(self._world, name))) as connection:
                while True:
                    waiting = asyncio.get_running_loop().call_later(LATE_S, self.late.add, name)
                    try:
                        self._note(name, await connection.leader())
                    except (Definite, Indefinite) as problem:
                        self._problems[name] = str(problem)
                        self._silent.add(name)
                        self.late.add(name)
                    finally:
                        waiting.cancel()
                    rests = self._client.follow_leader == "none" and self.current is not None
                    with suppress(TimeoutError):
                        async with asyncio.timeout(
                            (REST_S if self._test.families else CALM_S) if rests else POLL_S
                        ):
                            await self._is_leader_wanted.wait()
        except UsageError as mistake:
            self._mistake = mistake

    def _note(self, name: str, answer: bool | str | None) -> None:
        """Records which node is the leader according to the node `name`."""
        self._silent.discard(name)
        self.late.discard(name)
        host = str(answer).rpartition(":")[0]  # many databases also name a port
        known = (
            each for each in self._world.nodes if {answer, host} & {each, self._world.node(each).address}
        )
        leader = name if answer is True else next(known, "")
        self._problems.pop(name, None)
        if answer and not leader:
            self._problems[name] = f"`leader` returned {answer!r}, but no node has this name or address"
        if leader != self._named.get(name, ""):
            # Other threads may read the dict, so replace it instead of changing it.
            others = {node: named for node, named in self._named.items() if node != name}
            self._named = {**others, name: leader} if leader else others
            is_new = leader and leader not in (known for _, known in self.changes[-1:])
            if is_new and len(self.changes) < LEADERS_MAX:
                self.changes.append((self._world.now_ns(), leader))
