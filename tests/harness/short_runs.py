"""Short simulated runs of a database that is written like a user's."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from log_store import Client

import sunder
from sunder.workloads import REGISTER


def run(
    database: sunder.Database, faults: str | Sequence[Any] = (), runs: Path | None = None, **more: Any
) -> sunder.Result:
    chosen = {"script": sunder.FaultScript(faults)} if isinstance(faults, str) else {"faults": faults}
    usual = {
        "world": sunder.Simulator(nodes=3),
        "workload": REGISTER,
        "seed": 1,
        "time_seconds": 12,
        "rate": 50,
    }
    return sunder.run(sunder.Test(database=database, **usual | chosen | more), runs=runs)


class DigestClient(Client):
    async def digest(self) -> Any:
        return await self.ask("digest", "", None)
