"""Runs a node's log on a simulated disk, to test crashes, merges and damage."""

from collections.abc import Coroutine, Iterator
from heapq import heappush
from typing import Any

from sunder.harness.worlds.simulator.disk import Platter, SimDisk
from sunder.harness.worlds.simulator.future import Future, Tasks
from sunder.harness.worlds.simulator.loop import Gate, Handle, SimLoop
from sunder.harness.worlds.simulator.trace import Trace
from sunder.machine.draws import Draws
from sunder.store.compaction import Compaction
from sunder.store.config import Config
from sunder.store.log import DROP, HINT, HINT_DONE, PUT, Log, Recovered
from sunder.store.metrics import Metrics
from sunder.store.replica import pack_payload, unpack_payload

CHECK_MS = 1_000_000_000
"""The interval of disk checks. It is so long that no check happens."""


class Life:
    """The part of a Runtime that a log needs."""

    def __init__(self, loop: SimLoop, platter: Platter) -> None:
        self.loop = loop
        self.gate = Gate(self.failed)
        self.disk = SimDisk(loop, self.gate, platter, Trace())
        self.tasks = Tasks(loop.ready, self.task_failed)
        self.problems: list[str] = []
        self.halted = ""
        self.clock = self

    def mono_ns(self) -> int:
        return self.loop.now_ns

    def draw(self, what: str, *identity: object) -> int:
        return 0

    def failed(self, problem: BaseException) -> None:
        self.problems.append(repr(problem))

    def task_failed(self, name: str, problem: BaseException) -> None:
        self.problems.append(f"{name}: {problem!r}")

    def future(self) -> Future:
        return Future(self.loop.ready, self.gate.failed)

    def sleep(self, delay_ns: int) -> Future:
        done = self.future()
        self.loop.post_ns(self.loop.now_ns + delay_ns, done.set_result, gate=self.gate)
        return done

    def call_later(self, delay_ns: int, callback: Any, *args: Any) -> Handle:
        if delay_ns > CHECK_MS * 500_000:
            return Handle(0, callback, args)  # never fires, so that `settle` can end
        handle = Handle(self.loop.now_ns + delay_ns, callback, args)
        heappush(self.loop.heap, (handle.when_ns, self.loop.sequence(), handle, None, self.gate))
        return handle

    def spawn(self, coroutine: Coroutine[Any, Any, None], *, name: str) -> None:
        self.tasks.spawn(coroutine, name)

    def log(self, text: str) -> None:
        pass

    def check_invariant(self, invariant: Any) -> None:
        pass

    def note(self, step: Any) -> None:
        pass

    def halt(self, reason: str) -> None:
        self.halted = reason
        self.die()

    def die(self) -> None:
        self.gate.open, self.gate.shut = False, True
        self.gate.backlog.clear()


class Bench:
    """A simulated disk, and a log that can be restarted on it. `memory` and `hints` are the current contents."""

    def __init__(self, seed: int = 1, *, segment_bytes: int = 400, platter: Platter | None = None) -> None:
        self.loop = SimLoop()
        self.platter = platter or Platter("n1", Draws(seed))
        self.config = Config(
            node="n1",
            peers={"n1": ""},
            log_segment_bytes=segment_bytes,
            log_merge_bytes_per_second=1 << 30,
            anti_entropy_rebuild_ms=CHECK_MS,
        )

    def start(self, *, tend: bool = False) -> Recovered:
        self.life = Life(self.loop, self.platter)
        self.memory: dict[bytes, bytes] = {}
        self.hints: dict[int, bytes] = {}
        self.runtime = self.life
        self.metrics = Metrics()
        self.log = Log(self)  # type: ignore[arg-type]
        self.compaction = Compaction(self)  # type: ignore[arg-type]
        found: list[Recovered] = []

        async def opened() -> None:
            found.append(await self.log.open(self.restore))
            if tend:
                self.compaction.start()

        self.do(opened())
        return found[0]

    def restore(self, payload: bytes) -> None:
        name, *value = unpack_payload(payload)
        match payload[:1]:
            case b"P":
                self.memory[name] = value[0]
            case b"X":
                self.memory.pop(name, None)
            case b"H":
                self.hints[int.from_bytes(name, "big")] = value[0]
            case b"D":
                self.hints.pop(int.from_bytes(name, "big"), None)
            case _:
                pass

    def payloads(self) -> Iterator[bytes]:
        for id, value in list(self.hints.items()):
            yield pack_payload(HINT, id.to_bytes(8, "big"), value)
        for key, value in list(self.memory.items()):
            yield pack_payload(PUT, key, value)

    def put(self, key: bytes, value: bytes) -> Future:
        return self._append(pack_payload(PUT, key, value))

    def drop(self, key: bytes) -> Future:
        return self._append(pack_payload(DROP, key))

    def hint(self, id: int, value: bytes) -> Future:
        return self._append(pack_payload(HINT, id.to_bytes(8, "big"), value))

    def done(self, id: int) -> Future:
        return self._append(pack_payload(HINT_DONE, id.to_bytes(8, "big")))

    def _append(self, payload: bytes) -> Future:
        self.restore(payload)
        future = self.log.append(payload, unpack_payload(payload)[0])
        assert isinstance(future, Future)
        return future

    def settle(self) -> None:
        """Runs all tasks until they finish."""
        self.loop.drive()
        assert self.life.problems == []

    def do(self, *steps: Coroutine[Any, Any, Any]) -> None:
        for step in steps:
            self.life.tasks.spawn(step, "step")
        self.settle()

    def kill(self) -> None:
        self.life.die()
        self.loop.drive()

    def lose_power(self) -> None:
        self.lose_power_here()
        self.loop.drive()

    def lose_power_here(self) -> None:
        """Ends the process and cuts the power at this moment."""
        self.life.die()
        self.platter.power_loss()
