"""Simulated runs that depend on more than their seed. After one second, node n2 usually sends a value such as the time."""

import time
import uuid
from collections.abc import Callable
from unittest.mock import patch

from sim_toy import SECOND, Toy, ask, play, world

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Recorded, Result
from sunder.harness.reproduce import determinism
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header
from sunder.nemeses.schedule import Schedule

WORDS = tuple(f"word {n}" for n in range(9))


class Item:
    def __init__(self, number: int) -> None:
        self.number = number


def strings() -> str:
    return " ".join({*WORDS})


def objects() -> str:
    return " ".join(str(item.number) for item in {Item(n) for n in range(9)})


LEAKS: dict[str, Callable[[], str]] = {
    "a set of strings": strings,
    "a set of objects": objects,
    "uuid4": lambda: str(uuid.uuid4()),
    "nothing": lambda: "what the seed decides",
}
"""Functions that create the value that n2 sends. Except for `nothing`, the values depend on more than the seed."""

LOUD = "a checker says it in another order"
NOTED = "the history holds the time"


def execute(settings: Settings) -> Result:
    """Simulates a run whose result depends on more than its seed. The setting `workload` names the cause."""
    leak = settings.workload
    seed = settings.seed or 0

    class Leaky(Toy):
        async def start(self) -> None:
            await super().start()
            if self.name == "n2":
                self.runtime.spawn(self.leaks(), name="leaks")

        async def leaks(self) -> None:
            await self.runtime.sleep(SECOND)
            self.runtime.net.send("n3", b"Leak " + LEAKS.get(leak, LEAKS["nothing"])().encode())

    w = world(Leaky, seed=seed)

    async def scene() -> None:
        for _ in range(40):
            await ask(w, "n1")
            await w.sleep(50_000_000)

    play(w, scene)
    sink = MemoryJournal(Header(name=str(time.time()) if leak == NOTED else leak, seed=seed))
    said = strings() if leak == LOUD else ""
    verdict = Verdict(checker="lost_writes", valid=Valid.VALID, evidence={"said": said})
    return Result(
        verdict=Valid.VALID,
        message="valid: said the toy",
        checks=(verdict,),
        history=read_journal(sink.bytes()),
        recorded=Recorded(journal=sink.bytes(), logs=w.logs(), trace=w.trace.hash),
        repeated=Schedule(),
        seed=seed,
    )


class LeakyRun(determinism.SecondRun, frozen=True, kw_only=True):
    def run(self) -> dict[str, str]:
        with patch.object(determinism, "run_settings", execute):
            return super().run()
