"""Records exits and alarms while a run lasts, so that an interrupted or killed run keeps them.

The watch reads only the new lines of the logs. If they have an alarm, or if a process has exited by itself, it scans
the whole logs, and adds a partial record with the new findings. A run that ends normally gets one complete record.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from sunder.checkers.health.crashes import KILLED
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.logs.alarms import EXCEPTIONS_MAX, MATCHES_MAX, TRACE_LINES_MAX, scan
from sunder.harness.core.logs.assertions import read_assertions
from sunder.harness.core.logs.file_errors import find_unrelated_assertion
from sunder.harness.core.spec.declared_lines import Declared
from sunder.harness.core.spec.guarantees import list_expected_exits
from sunder.harness.core.spec.parts import Diagnostics
from sunder.harness.core.spec.running_world import Output
from sunder.history.alarms import Exit, Match, Processes
from sunder.history.cluster_state import STOPPED
from sunder.history.concerns import CONCERN
from sunder.history.generator import MS, SECOND
from sunder.history.recorder import Recorder

REPORT_NS = 200 * MS
"""The time that a node gets to print the rest of a report."""

REST_FACTOR = 10
"""The watch rests this many times as long as its last poll took, and at least a second."""


class AlarmWatch:
    """Finds exits and alarms. The checkers decide whether they count, because the database may expect some."""

    def __init__(self, cluster: RunningCluster, families: Sequence[str], recorder: Recorder) -> None:
        self._cluster, self._world, self._recorder = cluster, cluster.world, recorder
        self._declared = Declared.of(cluster.test)
        self._is_strict = Diagnostics.of(cluster.database).logs_only_bugs
        self._expected = [each.log for each in list_expected_exits(cluster.database, families)]
        self._turn = asyncio.Lock()
        self._exits: set[Exit] = set()
        self._matches: dict[str, dict[object, Match]] = {}
        """The matches of each node that the partial records already contain."""
        self._last_lines: dict[str, str] = {}
        self._is_due = False
        self.has_begun = False
        """Whether the nodes have started."""
        self.has_news = False
        """Whether the logs were scanned since the caller has reset this."""

    @property
    def first(self) -> str:
        """One of the alarms so far, in words, or "". The checkers may still excuse it."""
        found = (
            (node, each) for node, own in self._matches.items() for each in own.values() if each.is_alarm
        )
        return next((f"{node} logged: {each.text}" for node, each in found), "")

    async def follow(self) -> None:
        """Polls regularly, until this task is cancelled."""
        took_ns = 0
        while True:
            await self._world.sleep(max(SECOND, REST_FACTOR * took_ns))
            began_ns = self._world.now_ns()
            with suppress(NodeProblem, OSError):  # the next poll tries again
                await self.poll()
            took_ns = self._world.now_ns() - began_ns

    async def poll(self) -> None:
        """Records the new exits and alarms."""
        world = self._world
        async with self._turn:
            for node in self._list_nodes():
                self._is_due |= self._has_alarm(node, await world.take_output(node))
            exits = world.list_exits()
            if self._is_due or not all(each in self._exits or _is_orderly(each) for each in exits):
                await world.sleep(REPORT_NS)
                await world.copy_logs()
                matches, _ = await world.call_blocking(self._scan, self._read_outputs(), exits)
                self._record_new_matches(matches)
                self._is_due, self.has_news = False, True
            self._record_new_exits(exits)

    def finish(self, processes: Processes | None) -> None:
        """Records the exits and alarms after the nodes have stopped. `processes` is None if the run has ended early."""
        exits = self._world.list_exits() if processes is None else processes.exits
        matches, meta = self._scan(outputs := self._read_outputs(), exits)
        for node, output in outputs.items():
            if concern := find_unrelated_assertion(node, matches[node], output, self._expected):
                self._recorder.observe(CONCERN, concern)
        if processes is None:
            self._record_new_matches(matches)
            self._record_new_exits(exits)
            return
        for node in meta.get("unread", ()):  # a log may have lost lines that it once had
            matches[node] = [*(self._matches.get(node, {}) | _index(matches[node])).values()]
        self._recorder.observe("processes", processes)
        self._recorder.observe("logs", matches, **meta)

    def _list_nodes(self) -> list[str]:
        return sorted({*self._world.nodes, *self._cluster.test.watched})

    def _has_alarm(self, node: str, new: Output) -> bool:
        def count(text: str) -> int:
            found = scan(Output(text), strict=self._is_strict, declared=self._declared)
            return sum(each.is_alarm for each in found.matches)

        has_failed = any(each.is_alarm for each in read_assertions(new.assertions, self._declared).failed)
        if not new.text:
            return has_failed
        before = self._last_lines.get(node, "")  # a report may have begun there
        text = before + new.text
        self._last_lines[node] = "\n".join(text.split("\n")[-TRACE_LINES_MAX:])
        return has_failed or bool((alarms := count(text)) and alarms > count(before))

    def _read_outputs(self) -> dict[str, Output]:
        return {node: self._world.output(node) for node in self._list_nodes()}

    def _scan(
        self, outputs: Mapping[str, Output], exits: Sequence[Exit]
    ) -> tuple[dict[str, list[Match]], dict[str, Any]]:
        """Returns the value and the `meta` of a complete record."""
        matches: dict[str, list[Match]] = {}
        meta: dict[str, dict[str, Any]] = {"left_out": {}, "unread": {}, "sometimes": {}, "always": {}}
        began_ns = self._world.summary().began_ns
        for node, output in outputs.items():
            found = scan(
                output,
                began_ns=began_ns,
                strict=self._is_strict,
                expected=self._expected,
                exits=[each for each in exits if each.node == node and not each.child],
                declared=self._declared,
            )
            said = read_assertions(output.assertions, self._declared)
            failed = [each for each in said.failed if each.is_alarm]
            known = [each for each in said.failed if not each.is_alarm]
            matches[node] = [*found.matches, *failed[:MATCHES_MAX], *known[:EXCEPTIONS_MAX]]
            if left_out := found.left_out + len(failed[MATCHES_MAX:]):
                meta["left_out"][node] = left_out
            if problem := output.problem or next(iter(said.problems), ""):
                meta["unread"][node] = problem
            for kind, own in (("sometimes", said.sometimes), ("always", said.always)):
                meta[kind] |= {name: has or meta[kind].get(name, False) for name, has in own.items()}
        return matches, {name: each for name, each in meta.items() if each}

    def _record_new_matches(self, matches: Mapping[str, list[Match]]) -> None:
        new: dict[str, list[Match]] = {}
        for node, found in matches.items():
            recorded = self._matches.setdefault(node, {})
            if own := {key: each for key, each in _index(found).items() if key not in recorded}:
                new[node] = [*own.values()]
                recorded |= own
        if new:
            self._recorder.observe("logs", new, partial=True)

    def _record_new_exits(self, exits: Sequence[Exit]) -> None:
        """Call this after the logs are recorded, because their lines may show that an exit is expected."""
        if new := tuple(each for each in exits if each not in self._exits):
            self._exits.update(new)
            self._recorder.observe("processes", Processes(new), partial=True)


def _is_orderly(ended: Exit) -> bool:
    """Whether an exit can be judged without the log."""
    return bool(ended.cause) and ended.how in ("", "exit status 0", KILLED, STOPPED)


def _index(matches: Iterable[Match]) -> dict[object, Match]:
    """Gives each match a key that is the same in every scan. The time of a log line may differ between scans."""
    return {(each.file, each.line or each.at_ns, each.kind, each.text): each for each in matches}
