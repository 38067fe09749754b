"""A simulated network with three nodes that record the frames they receive."""

import pytest

from sunder.harness.worlds.simulator.loop import Gate, SimLoop
from sunder.harness.worlds.simulator.network import Network, SimNet
from sunder.harness.worlds.simulator.trace import Trace
from sunder.machine.draws import Draws

MS = 1_000_000


class Bench:
    """Records the frames and their arrival times."""

    def __init__(self, seed: int = 1) -> None:
        self.loop = SimLoop()
        self.trace = Trace()
        self.network = Network(self.loop, ("a", "b", "c"), Draws(seed), self.trace)
        self.heard: list[tuple[str, str, bytes]] = []
        self.times_ns: list[int] = []
        self.gates: dict[str, Gate] = {}
        self.nets: dict[str, SimNet] = {}
        for node in ("a", "b", "c"):
            self.live(node)

    def live(self, node: str) -> None:
        gate = self.gates[node] = Gate(lambda problem: pytest.fail(repr(problem)))
        self.nets[node] = SimNet(self.loop, self.network, node, gate, self.trace)

        def hear(src: str, frame: bytes) -> None:
            self.heard.append((src, node, frame))
            self.times_ns.append(self.loop.now_ns)

        self.nets[node].on_message(hear)

    def die(self, node: str) -> int:
        self.gates[node].open, self.gates[node].shut = False, True
        return self.network.disconnect_node(node)

    def send(self, src: str, dst: str, *frames: bytes) -> None:
        for frame in frames:
            self.nets[src].send(dst, frame)

    def at_ms(self, ms: float, *calls: object) -> None:
        fn, *args = calls
        assert callable(fn)
        self.loop.post_ns(int(ms * MS), fn, *args)

    def frames(self, src: str, dst: str) -> list[bytes]:
        return [frame for a, b, frame in self.heard if (a, b) == (src, dst)]


NUMBERED = [b"%d" % k for k in range(200)]
