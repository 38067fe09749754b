"""Connects the checks of invariants, and the search for rare situations, to a simulated run."""

from contextlib import suppress

import msgspec

from sunder.harness.databases.dynamo.invariants.checks import Invariants
from sunder.harness.databases.dynamo.invariants.situations import Situations
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher
from sunder.history.recorder import Recorder
from sunder.store.invariants import Invariant


class StoreWatcher(Watcher):
    def __init__(self, world: SimWorld) -> None:
        self.invariants = Invariants(world.machines, world.reachability, lambda: world.loop.now_ns)
        self._situations = Situations(world.machines, world.network)

    def report_to(self, recorder: Recorder) -> None:
        self.invariants.report = lambda broken: recorder.observe(
            "invariant", msgspec.to_builtins(broken), broken.key, broken.node
        )

    def check(self, node: str, invariant: Invariant) -> None:
        with suppress(msgspec.DecodeError):  # a record is damaged, and other checkers judge that
            self._situations.look(node, invariant)
            self.invariants.check(node, invariant)

    def list_situations(self) -> dict[str, bool]:
        return self._situations.list_reached()

    def close(self) -> None:
        self.invariants.close()
