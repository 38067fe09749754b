"""Records the state of the cluster in the background, from the first operation until the system has recovered."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Any, cast

import msgspec

from sunder.checkers.health.properties import Calls, explain_stop
from sunder.harness.core.cluster.leaders import POLL_S
from sunder.harness.core.monitoring.polling import Polling
from sunder.harness.core.monitoring.usage import record_usage
from sunder.harness.core.nemesis.probes import Probes
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS, Inspector
from sunder.harness.core.spec.properties import Violated, properties_of
from sunder.workloads.connection import Definite, Indefinite

STATE_EVERY_OBSERVATIONS = 4
"""Every fourth observation also records the state of all nodes and links."""

PROPERTIES_NS_MAX = 10_000_000_000
"""How long to wait after the recovery until every healthy node answers about every property."""

UNREADABLE_APART_NS = 1_000_000_000
"""The minimum time between two recorded exceptions of one property on one node."""


class Observation:
    """Records the user's properties and the nodes' resources, and on request the state of the cluster."""

    def __init__(self, session: Session, polling: Polling) -> None:
        self._session, self._polling = session, polling
        self._goes_on = True
        self._properties = properties_of(session.cluster.client)
        self._tasks: list[Any] = []
        self._watching: list[Any] = []
        """The tasks that ask the nodes about the user's own properties."""
        self._sampling: list[Any] = []
        """The tasks that measure what the nodes use."""
        self._answers: dict[tuple[str, str], dict[str, Any]] = {}
        """Maps each node and property to the latest value of each fact. An answer that is not a dict counts as one fact
        with an empty name."""
        self._calls: dict[str, dict[str, Calls]] = {node: {} for node in session.world.nodes}
        """Says for each node and property how its evaluations went."""

    def start(self) -> None:
        session = self._session
        if self._properties:
            self._watching = [
                session.world.spawn(
                    self._watch_properties(node),
                    name=f"properties-{node}",
                )
                for node in session.world.nodes
            ]
        if session.test.world.measures and self._polling.samples_usage:
            self._sampling = [
                session.world.spawn(record_usage(session, node), name=f"usage-{node}")
                for node in (*session.world.nodes, *session.test.supporting_nodes)
            ]

    def watch_cluster(self, inspector: Inspector, probes: Probes, on_turn: Callable[[], None]) -> None:
        """Records the state of all nodes and links, and what the inspector sees. Calls `on_turn` after each look."""
        world = self._session.world
        self._tasks = [
            world.spawn(inspector.watch(node, lambda: self._goes_on), name=f"observe-{node}")
            for node in world.nodes
        ]
        world.spawn(self._observe_cluster(probes, on_turn), name="watch")

    async def stop(self, *, wait: bool = True) -> None:
        """Stops the observations. By default, waits until those in progress have ended."""
        absent = await self._await_properties() if wait and self._watching else {}
        self._goes_on = False
        for task in (*self._watching, *self._sampling):
            if task.done():
                task.result()  # raises UsageError if the user's code is wrong
            task.cancel()
        for node, calls in self._calls.items() if self._watching else ():
            said = msgspec.to_builtins(calls)
            self._session.recorder.observe(
                "evaluations", said, node=node, healthy=wait and node not in absent
            )
        for task in self._tasks if wait else ():
            await task

    async def _await_properties(self) -> dict[str, str]:
        """Gives properties that still fail some time, because a node may have just returned. Returns the absent nodes."""
        world = self._session.world
        end_ns, absent = world.now_ns() + PROPERTIES_NS_MAX, await world.absent()
        names = [name for name, about in self._properties.items() if about.kind != "sometimes"]
        healthy = {node: calls for node, calls in self._calls.items() if node not in absent}
        while healthy and world.now_ns() < end_ns and any(explain_stop(name, healthy) for name in names):
            await world.sleep(OBSERVE_EVERY_NS)
        return absent

    def _record_call(self, node: str, name: str, answer: Any) -> None:
        """Counts a call of a property's method. `answer` is what it returned or raised."""
        calls = self._calls[node].setdefault(name, Calls())
        if isinstance(answer, Definite | Indefinite):
            calls.errors += 1
            calls.last, calls.error = "refused" if isinstance(answer, Definite) else "raised", str(answer)
            now_ns = self._session.world.now_ns()
            # Before its first answer, a method may fail only because the clients have not written anything yet.
            is_due = not calls.unreadable or now_ns - calls.unreadable[-1][0] > UNREADABLE_APART_NS
            if answer.error_class == "unreadable" and calls.answers and is_due:
                calls.unreadable.append((now_ns, str(answer)))
        elif answer is None:
            calls.last, calls.error = "refused", "it returned None"
        else:
            calls.answers += 1
            calls.last, calls.error = "answered", ""
            is_violated = isinstance(answer, Violated)
            self._record_answer(
                node, name, None if is_violated else answer, str(answer) if is_violated else None
            )

    def _record_answer(self, node: str, name: str, answer: Any, violation: str | None) -> None:
        """Records a node's answer about a property, if the answer has changed. If it is a dict of facts, records only
        the facts that have changed.
        """
        is_first = (node, name) not in self._answers
        known = self._answers.setdefault((node, name), {})
        facts = cast("dict[str, Any]", answer) if isinstance(answer, dict) else {"": (answer, violation)}
        new = {fact: value for fact, value in facts.items() if fact not in known or known[fact] != value}
        known |= new
        if new or is_first:
            said = new if isinstance(answer, dict) else answer
            meta = {} if violation is None else {"violated": violation}
            self._session.recorder.observe("property", said, name, node, **meta)

    async def _watch_properties(self, node: str) -> None:
        """Repeatedly asks a node about the user's own properties, until this task is cancelled."""
        cluster = self._session.cluster
        async with aclosing(cluster.connection_to(lambda _: cluster.node(node))) as connection:
            while True:
                for name, about in self._properties.items():
                    try:
                        self._record_call(node, name, await connection.hold(name, about))
                    except (Violated, Definite, Indefinite) as problem:
                        self._record_call(node, name, problem)
                await asyncio.sleep(POLL_S)

    async def _observe_cluster(self, probes: Probes, on_turn: Callable[[], None]) -> None:
        """Records the state of all nodes and links, and reports the progress."""
        session = self._session
        turn = 0
        while self._goes_on:
            await session.world.sleep(OBSERVE_EVERY_NS)
            turn += 1
            if self._goes_on and turn % STATE_EVERY_OBSERVATIONS == 0:
                await probes.probe()
            session.report_progress()
            on_turn()
