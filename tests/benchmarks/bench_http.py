"""Measures PUTs and GETs per second with three real nodes (N=3, W=2, every write is synced).

    python tests/benchmarks/bench_http.py [--runs 5] [--seconds 5] [--connections 8] [--depth 32] [--bytes 100]

This process sends the requests. Each connection has `--depth` requests open at the same time. All keys are different,
so there are no siblings. The output also contains the CPU time of a request, which is more reliable on a busy
machine. The goals are 20,000 PUTs and 50,000 GETs per second on two ordinary cores, which also run this process.
"""

import argparse
import asyncio
import os
import platform
import sys
import tempfile
import time
from collections import deque
from pathlib import Path
from typing import NamedTuple, cast

import uvloop

# A script can import only from its own folder. So add the folder of the helper.
sys.path.insert(0, str(Path(__file__).parents[1] / "store"))
from node_processes import NodeProcesses

REQUESTS_MAX = 400_000


class Measured(NamedTuple):
    requests: int
    seconds: float
    latencies_ms: list[float]
    load_cpu_seconds: float
    node_cpu_seconds: float

    def line(self, what: str) -> str:
        ranked = sorted(self.latencies_ms)
        p50, p99 = ranked[len(ranked) // 2], ranked[len(ranked) * 99 // 100]
        return (
            f"{what}: {self.requests / self.seconds:8,.0f}/s  p50 {p50:6.1f} ms  p99 {p99:6.1f} ms  "
            f"CPU per request: nodes {self.node_cpu_seconds / self.requests * 1e6:5.1f} us, "
            f"load {self.load_cpu_seconds / self.requests * 1e6:4.1f} us"
        )


class Source:
    """Yields each request once, until the time is over."""

    def __init__(self, requests: list[bytes], seconds: float) -> None:
        self._requests = requests
        self._until = time.perf_counter() + seconds
        self.next = 0

    def take(self, count: int) -> list[bytes]:
        if time.perf_counter() > self._until:
            return []
        taken = self._requests[self.next : self.next + count]
        self.next += len(taken)
        return taken


class Load(asyncio.Protocol):
    """One connection with `depth` open requests. Fails if an answer has an unexpected status."""

    def __init__(self, source: Source, depth: int, status: bytes) -> None:
        self._source = source
        self._depth = depth
        self._expected = b"HTTP/1.1 " + status
        self._rest = b""
        self._sent: deque[tuple[float, int]] = deque()
        self.answered = 0
        self.outstanding = 0
        self.latencies_ms: list[float] = []
        self.done = asyncio.get_running_loop().create_future()
        self.transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._refill()

    def _refill(self) -> None:
        requests = self._source.take(self._depth - self.outstanding)
        if requests:
            self._sent.append((time.perf_counter(), len(requests)))
            self.outstanding += len(requests)
            self.transport.write(b"".join(requests))
        elif not self.outstanding and not self.done.done():
            self.done.set_result(None)

    def data_received(self, data: bytes) -> None:
        # No body contains the beginning of a status line, so the number of status lines is the number of answers.
        text = self._rest + data
        count = text.count(self._expected)
        if text.count(b"HTTP/1.1 ") > count + text.endswith(b"HTTP/1.1 "):
            cut = text.rfind(b"HTTP/1.1 ")
            if count + 1 < text.count(b"HTTP/1.1 ") or len(text) - cut >= len(self._expected):
                self.done.set_exception(AssertionError(f"an unexpected answer: {text[:500]!r}"))
                return
        self._rest = text[-(len(self._expected) - 1) :]
        self.answered += count
        self.outstanding -= count
        now = time.perf_counter()
        while count:
            began, pending = self._sent[0]
            answered = min(count, pending)
            self.latencies_ms.extend([(now - began) * 1e3] * answered)
            count -= answered
            if answered == pending:
                self._sent.popleft()
            else:
                self._sent[0] = (began, pending - answered)
        if self.outstanding <= self._depth // 2:
            self._refill()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            self.done.set_exception(exc or ConnectionError("a node closed the connection"))


def cpu_seconds(pids: list[int]) -> float:
    ticks = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def requests(value_bytes: int) -> tuple[list[bytes], list[bytes]]:
    """Returns a PUT and a GET for each of many keys."""
    body = b"v" * value_bytes
    paths = [b"/kv/bench/%08d HTTP/1.1\r\nHost: bench\r\n" % i for i in range(REQUESTS_MAX)]
    head = b"Content-Length: %d\r\n\r\n" % value_bytes
    return [b"PUT " + path + head + body for path in paths], [b"GET " + path + b"\r\n" for path in paths]


def scattered(gets: list[bytes], written: int) -> list[bytes]:
    """Returns GETs that visit the first `written` keys again and again, in a scattered order."""
    # Each round visits every key once, because 7,919 is a prime number.
    return [gets[i * 7_919 % written] for i in range(REQUESTS_MAX)]


async def measure(
    ring: NodeProcesses,
    requests: list[bytes],
    status: bytes,
    seconds: float,
    connections: int = 8,
    depth: int = 32,
) -> tuple[Measured, int]:
    """Returns the measurements, and the number of requests that were sent."""
    loop = asyncio.get_running_loop()
    source = Source(requests, seconds)
    load_began, nodes_began = time.process_time(), cpu_seconds(ring.pids())
    began = time.perf_counter()
    loads: list[Load] = []
    for port in list(ring.http_ports.values()) * connections:
        _, load = await loop.create_connection(lambda: Load(source, depth, status), "127.0.0.1", port)
        loads.append(load)
    try:
        async with asyncio.timeout(seconds + 30):
            await asyncio.gather(*(load.done for load in loads))
        measured = Measured(
            sum(load.answered for load in loads),
            time.perf_counter() - began,
            [ms for load in loads for ms in load.latencies_ms],
            time.process_time() - load_began,
            cpu_seconds(ring.pids()) - nodes_began,
        )
    finally:
        for load in loads:
            load.transport.abort()
    return measured, source.next


PATIENT = {"replica_timeout_ms": 5_000, "request_timeout_ms": 10_000, "suspect_after_ms": 10_000}
"""On a busy machine, a sync may take longer than the usual time limits, which are meant for dead nodes."""


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=1, help="rings to measure, one after the other")
    parser.add_argument("--seconds", type=float, default=5.0, help="how long each of the two runs may send")
    parser.add_argument("--connections", type=int, default=8, help="connections to each node")
    parser.add_argument("--depth", type=int, default=32, help="requests in flight on each connection")
    parser.add_argument("--bytes", type=int, default=100, help="size of a value")
    options = parser.parse_args()

    model = next(
        (s for s in Path("/proc/cpuinfo").read_text().splitlines() if s.startswith("model name")), "?"
    )
    print(
        f"{os.cpu_count()} x {model.partition(': ')[2]}, Python {platform.python_version()}: {' '.join(sys.argv)}"
    )
    puts, gets = requests(options.bytes)
    shape = (options.seconds, options.connections, options.depth)
    runs = [_run(puts, gets, shape) for _ in range(options.runs)]
    for what, of_kind in zip(("PUT", "GET"), zip(*runs, strict=True), strict=True):
        rates = sorted(m.requests / m.seconds for m in of_kind)
        cpu = sorted((m.node_cpu_seconds + m.load_cpu_seconds) / m.requests * 1e6 for m in of_kind)
        print(
            f"{what} in {len(rates)} runs: median {rates[len(rates) // 2]:,.0f}/s, from {rates[0]:,.0f} to {rates[-1]:,.0f}; "
            f"CPU per request: {cpu[len(cpu) // 2]:.1f} us, from {cpu[0]:.1f} to {cpu[-1]:.1f}, "
            f"so {os.cpu_count()} cores without other work would serve {(os.cpu_count() or 1) / cpu[len(cpu) // 2] * 1e6:,.0f}/s"
        )


def _run(puts: list[bytes], gets: list[bytes], shape: tuple[float, int, int]) -> tuple[Measured, Measured]:
    """Measures PUTs and then GETs on a new ring."""
    with tempfile.TemporaryDirectory() as directory, NodeProcesses(Path(directory), **PATIENT) as ring:
        put, written = uvloop.run(measure(ring, puts, b"204", *shape))
        print(put.line("PUT"))
        get, _ = uvloop.run(measure(ring, scattered(gets, written), b"200", *shape))
        print(get.line("GET"))
        for name in "abc":
            assert ring.stop(name) == 0, ring.log(name)
        return put, get


if __name__ == "__main__":
    main()
