"""Measures impaired links between containers: their CPU time, and how exact their delays and limits are.

    python tests/benchmarks/bench_traffic.py

Needs Docker, and the node image (`sunder image`).
"""

from __future__ import annotations

import contextlib
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

# A script can import only from its own folder. So add the repository and the helpers of the tests.
sys.path.insert(0, str(Path(__file__).parents[2]))
sys.path.insert(0, str(Path(__file__).parents[1]))

from containers import contained

from sunder.harness.worlds.containers.engine import engine
from sunder.harness.worlds.containers.image import current
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Impair, ResetConnections, RestoreLinks

NODES = ("n1", "n2", "n3", "n4", "n5")
ALL = tuple((a, b) for a in NODES for b in NODES if a != b)
LINK = (("n1", "n2"),)

ECHO = """
import socket, threading
def swallow():
    with socket.create_server(("", 7002)) as s:
        while True:
            c, _ = s.accept()
            while c.recv(1 << 20): pass
            c.close()
threading.Thread(target=swallow, daemon=True).start()
u = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
u.bind(("", 7001))
while True:
    d, a = u.recvfrom(2000)
    u.sendto(d, a)
"""
PING = """
import json, socket, sys, time
u = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
u.settimeout(5)
took = []
for k in range(int(sys.argv[2])):
    began = time.monotonic()
    u.sendto(b"%d" % k, (sys.argv[1], 7001))
    while u.recv(99) != b"%d" % k: pass
    took.append((time.monotonic() - began) * 1e3)
print(json.dumps(took))
"""
FLOOD = """
import socket, sys, time
u = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
began = time.monotonic()
for k in range(5000):
    u.sendto(bytes(100), (sys.argv[1], 7009))
    time.sleep(max(0, began + k / 1000 - time.monotonic()))
"""
BULK = """
import socket, sys, time
s = socket.create_connection((sys.argv[1], 7002))
began = time.monotonic()
sent = 0
while time.monotonic() - began < 4: sent += s.send(bytes(1 << 16))
s.shutdown(socket.SHUT_WR)
s.recv(1)
print(sent * 8 / 1e6 / (time.monotonic() - began))
"""


async def python(world: NodesWorld, node: str, script: str, *arguments: object) -> str:
    words = " ".join(str(each) for each in arguments)
    reply = await world.node(node).remote.run(f"python3 -I -S - {words} <<'END'\n{script}\nEND", 60)
    assert not reply.status, reply
    return reply.output.strip()


async def cpu_ms(world: NodesWorld, node: str) -> float:
    """Returns the CPU time of the program that impairs the links of this node."""
    said = await world.node(node).remote.run("cat /proc/$(pgrep -f agents.traffic)/stat; getconf CLK_TCK")
    *stat, ticks = said.output.split()
    return (int(stat[13]) + int(stat[14])) * 1e3 / int(ticks)


async def measure(world: NodesWorld) -> None:
    await world.start()
    await world.sleep(1_000_000_000)
    target = world.node("n2").address
    await world.node("n2").remote.run(
        f"setsid python3 -I -S -c '{ECHO}' >/dev/null 2>&1 </dev/null & sleep 0.3"
    )
    for what, fault in (
        ("nothing", None),
        ("50 ms", Impair("slow", LINK, delay_ms=50)),
        ("50 ms and up to 50 more", Impair("jittery", LINK, delay_ms=50, jitter_ms=50)),
        ("duplicates, 0 ms", Impair("duplicating", LINK, duplicate_percent=1)),
        ("1 Mbit/s", Impair("narrow", LINK, bandwidth_kbit=1_000)),
        ("10 Mbit/s", Impair("narrow", LINK, bandwidth_kbit=10_000)),
    ):
        if fault is not None:
            evidence = await world.inject(fault)
            print(f"{what}: verified {evidence.verified}")
        took = sorted(json.loads(await python(world, "n1", PING, target, 100)))
        figures = (statistics.median(took), took[0], took[89], took[-1])
        print(
            "{}: round trip median {:.2f} ms, best {:.2f}, 90 % {:.2f}, worst {:.2f}".format(what, *figures)
        )
        print(f"{what}: bulk {float(await python(world, 'n1', BULK, target)):.1f} Mbit/s")
        if fault is not None:
            before = await cpu_ms(world, "n2")
            await python(world, "n1", FLOOD, target)
            used_ms = await cpu_ms(world, "n2") - before
            print(f"{what}: {used_ms / 5:.0f} us of CPU time per packet, at 1,000 packets per second")
        await world.inject(RestoreLinks())
    for what, fault in (
        ("slow, all links", Impair("slow", ALL, delay_ms=50)),
        ("restored", RestoreLinks()),
        ("reset, all links", ResetConnections(ALL)),
    ):
        began = time.perf_counter()
        evidence = await world.inject(fault)
        print(f"{what}: {(time.perf_counter() - began) * 1e3:.0f} ms until verified ({evidence.verified})")


def main() -> None:
    with contextlib.closing(engine()) as client:
        tag = current(client)
    with tempfile.TemporaryDirectory() as folder:
        world = contained(NODES, tag, Path(folder), families=("network",))

        async def run() -> None:
            try:
                await measure(world)
            finally:
                await world.stop()

        world.run(run())


if __name__ == "__main__":
    main()
