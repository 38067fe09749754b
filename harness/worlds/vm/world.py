"""`sunder.Emulator`: the containers of the nodes and the harness itself run in an emulated machine."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.core.progress import Progress
from sunder.harness.core.test import Test
from sunder.harness.core.world import FIXED_ADDRESSES, Diagnosis, Tell
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.nodes.client_processes import ProcessClient
from sunder.harness.worlds.simulator.world import Simulated
from sunder.harness.worlds.vm.recordings import find_recordings


@dataclass(frozen=True, kw_only=True)
class Emulator(ContainerWorld):
    """Runs any database in an emulated machine, which repeats a run byte for byte (`sunder docs vm`)."""

    name = "vm"
    where = "in the emulated machine"
    deterministic = True
    is_slow = True

    def problems(self, test: Test) -> Iterator[str]:
        if isinstance(test.database, Simulated):
            yield f"{test.database.name} repeats exactly in the simulator, which is much faster: use --world sim"
        if "new-address" in test.needed_families:
            yield f"{FIXED_ADDRESSES}: leave out new-address, or use --world docker"
        if "point" in test.families:
            from sunder.harness.worlds.vm.doctor import NO_POINTS

            yield NO_POINTS
        if issubclass(test.database.client, ProcessClient):
            yield "the emulated machine runs only clients that are written in Python: use --world docker"
        yield from super().problems(test)

    def record(
        self,
        test: Test,
        folder: Path | None,
        progress: Callable[[Progress], None] | None,
        here: Callable[[], Recorded],
    ) -> Recorded:
        from sunder.harness.worlds.vm.doctor import system_problem
        from sunder.harness.worlds.vm.requests import record_in_emulated_machine

        if problem := system_problem():
            raise UsageError(problem)
        return record_in_emulated_machine(test, folder, progress)

    def try_database(self, test: Test, tell: Tell, here: Callable[[], list[str]]) -> list[str]:
        raise UsageError("the emulated machine runs the same containers as Docker: leave out --world")

    @classmethod
    def why_unavailable(cls) -> str:
        from sunder.harness.worlds.vm.doctor import emulator_problem

        return emulator_problem()

    @classmethod
    def runs_max(cls) -> int:
        from sunder.harness.worlds.vm.machine import MEMORY_MB

        memory_mb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
        return max(1, memory_mb // (MEMORY_MB + 1024))

    def find_evidence(self, folder: Path) -> list[Path]:
        return find_recordings(folder)

    def open_shell(self, test: Test, seconds: float) -> None:
        from sunder.harness.worlds.vm import requests

        screen.note(f"repeating the run up to {seconds:g} s")
        requests.shell(test, seconds)

    def prepare_branches(self, test: Test, seconds: float) -> None:
        from sunder.harness.worlds.vm import requests

        requests.prepare(test, seconds)

    def diagnose(self) -> Diagnosis:
        from sunder.harness.worlds.vm.doctor import examine_emulator

        return examine_emulator()
