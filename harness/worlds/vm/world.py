"""`sunder.Emulator`: the containers of the nodes and the harness itself run in an emulated machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from sunder.harness.core.outcome import Progress, Recorded
from sunder.harness.core.test import Test
from sunder.harness.core.world import Diagnosis
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.simulator.world import Simulated
from sunder.harness.worlds.vm.recordings import delete_recordings


@dataclass(frozen=True, kw_only=True)
class Emulator(ContainerWorld):
    """Runs any database in an emulated machine, which repeats a run byte for byte (`sunder docs vm`)."""

    name = "vm"
    deterministic = True

    def problems(self, test: Test) -> Iterator[str]:
        if isinstance(test.database, Simulated):
            yield f"{test.database.name} repeats exactly in the simulator, which is much faster: use --world sim"
        yield from super().problems(test)

    def record(
        self,
        test: Test,
        folder: Path | None,
        progress: Callable[[Progress], None] | None,
        here: Callable[[], Recorded],
    ) -> Recorded:
        from sunder.harness.worlds.vm.requests import record_in_emulated_machine

        return record_in_emulated_machine(test, folder, progress)

    def discard_evidence(self, folder: Path) -> None:
        delete_recordings(folder)

    def diagnose(self) -> Diagnosis:
        from sunder.harness.worlds.vm.doctor import examine_emulator

        return examine_emulator()
