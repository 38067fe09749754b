"""Connects the checks of invariants, and the measurement of coverage, to a simulated run."""

from collections import Counter
from contextlib import suppress

import msgspec

from sunder.checkers.dynamo.invariants import CHECKED
from sunder.harness.databases.dynamo.invariants.checks import Invariants
from sunder.harness.databases.dynamo.invariants.coverage import Coverage
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher
from sunder.history.recorder import Recorder
from sunder.store.invariants import Invariant


class StoreWatcher(Watcher):
    def __init__(self, world: SimWorld) -> None:
        self.invariants = Invariants(world.machines, world.reachability, lambda: world.loop.now_ns)
        self._coverage = Coverage(world.machines, world.network)
        self._checked = Counter[str]()
        self._recorder: Recorder | None = None

    def report_to(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self.invariants.report = lambda broken: recorder.observe(
            "invariant", msgspec.to_builtins(broken), broken.key, broken.node
        )

    def check(self, node: str, invariant: Invariant) -> None:
        with suppress(msgspec.DecodeError):  # a record is damaged, and other checkers judge that
            self._coverage.record(node, invariant)
            self.invariants.check(node, invariant)
            self._checked[node] += 1

    def finish(self) -> None:
        if self._recorder is not None:
            self._recorder.observe(CHECKED, dict(self._checked))

    def get_coverage(self) -> dict[str, bool]:
        return self._coverage.list_reached()

    def close(self) -> None:
        self.invariants.close()
