"""A world whose faults take time, as on real nodes."""

from collections.abc import Mapping
from typing import Any

from building import open_cluster, open_run
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.assembly import Assembly
from sunder.harness.core.spec.running_world import ON_INJECTED
from sunder.history.generator import MS, NEVER, SECOND
from sunder.nemeses.fault import Action, Evidence, Pause, Resume, tag_of


class Timed(VirtualWorld):
    """Some steps need some seconds before they take effect, or for their proofs. `injections` has the time of each."""

    def __init__(self, before: Mapping[str, float] = {}, after: Mapping[str, float] = {}) -> None:
        super().__init__()
        self._before, self._after = before, after
        self.injections: list[tuple[str, float]] = []
        self.paused_ns = NEVER

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        name = tag_of(fault)
        if isinstance(fault, Pause) and until_ns != NEVER:
            name += f" for {(until_ns - self.now_ns()) // MS} ms"
        await self.sleep(int(self._before.get(name, 0) * SECOND))
        injected_ns = self.now_ns()
        self.injections.append((name, round(injected_ns / SECOND, 3)))
        if isinstance(fault, Pause | Resume):
            self.paused_ns = injected_ns if isinstance(fault, Pause) else NEVER
        ON_INJECTED.get()()
        await self.sleep(int(self._after.get(name, 0) * SECOND))
        return Evidence(True, "", injected_ns, self.now_ns())


def prepare(world: Timed, failover_seconds: float = 0, **settings: Any) -> Assembly:
    class Client(sunder.Client):
        timeout_seconds = 0

        async def open(self, node: sunder.Node) -> None: ...

        async def close(self) -> None: ...

        async def write(self, key: str, value: Any = None) -> None:
            await world.sleep(MS)
            if 0 <= world.now_ns() - world.paused_ns < failover_seconds * SECOND:
                raise sunder.Definite("no leader")

        read = write

    database = type(
        "Toy", (sunder.Database,), {"client": Client, "timing": sunder.Timing(nemesis_interval_seconds=1)}
    )()
    return open_run(open_cluster(database, world, **{"time_seconds": 8, "rate": 50, **settings}))
