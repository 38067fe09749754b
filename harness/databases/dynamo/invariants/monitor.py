"""Attaches to a simulated run: checks the store's invariants, records the related steps in the capture, and measures coverage."""

from collections import Counter
from contextlib import suppress
from typing import cast

import msgspec

from sunder.checkers.dynamo.invariants import CHECKED
from sunder.harness.databases.dynamo.invariants.checks import Broken, Invariants
from sunder.harness.databases.dynamo.invariants.coverage import Coverage
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher
from sunder.history.recorder import Recorder
from sunder.store import steps
from sunder.store.invariants import Acknowledged, Answered, Invariant, Recovered
from sunder.store.node import Node


class StoreWatcher(Watcher):
    def __init__(self, world: SimWorld) -> None:
        self.invariants = Invariants(world)
        self._coverage = Coverage(world)
        self._checked = Counter[str]()
        self._recorder: Recorder | None = None
        self._machines = world.machines
        self._claimant = ""
        """The node whose invariant is being checked."""

    def report_to(self, recorder: Recorder) -> None:
        self._recorder = recorder

        def report(broken: Broken) -> None:
            self._note(self._claimant, steps.Violated(broken.kind))
            recorder.observe("invariant", msgspec.to_builtins(broken), broken.key, broken.node)

        self.invariants.report = report

    def check(self, node: str, invariant: Invariant) -> None:
        self._claimant = node
        match invariant:
            case Acknowledged() | Answered():
                self._note(
                    node, steps.Replied(invariant.key, invariant.record, type(invariant) is Acknowledged)
                )
            case Recovered():
                self._note_start(node)
            case _:
                pass
        with suppress(msgspec.DecodeError):  # a record is damaged, and other checkers judge that
            self._coverage.record(node, invariant)
            self.invariants.check(node, invariant)
            self._checked[node] += 1

    def _note(self, node: str, step: steps.Step) -> None:
        if process := self._machines[node].process:
            process.note(step)

    def _note_start(self, name: str) -> None:
        new = cast("Node", self._machines[name].node)
        old = self.invariants.nodes.get(name)
        before, after = dict(old.replica.items() if old else ()), dict(new.replica.items())
        records = {key: after.get(key, b"") for key in before | after if before.get(key) != after.get(key)}
        self._note(name, steps.Started(records, new.hints.pending(), new.config.token_ranges))

    def finish(self) -> None:
        if self._recorder is not None:
            self._recorder.observe(CHECKED, dict(self._checked))

    def get_coverage(self) -> dict[str, bool]:
        return self._coverage.list_reached()

    def close(self) -> None:
        """Releases the nodes, so that their memory can be freed."""
        self.invariants.nodes.clear()
