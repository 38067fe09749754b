"""Compares the rate of `sunder run --rate max` against one Redis with the rate of its driver in a bare loop.

    python tests/benchmarks/bench_rate.py [SECONDS] [CLIENTS]

Needs Docker. The bare loop runs in one process just before the clients start, against the same server, and makes the same
mix of calls. sunder's rate counts the whole time from then until the verdict and the report exist. The goal is 80 %.
"""

import random
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any

import redis

import sunder

BARE_SECONDS = 5.0
GOAL = 0.8

measured: dict[str, float] = {}


class Client(sunder.Client):
    def open(self, node: sunder.Node) -> None:
        self.db = redis.Redis(node.address, node.port)

    def read(self, key: str) -> Any:
        return self.db.get(key)

    def write(self, key: str, value: int) -> None:
        self.db.set(key, value)

    def delete(self, key: str) -> None:
        self.db.delete(key)


class OneRedis(sunder.Database):
    packages = ("redis-server",)
    port = 6379

    def command(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> str:
        return "exec redis-server --protected-mode no --save ''"

    def set_up(self, cluster: sunder.Cluster) -> None:
        measured["bare"] = measure_bare_loop(cluster.connect().db)
        measured["began"] = time.perf_counter()


def measure_bare_loop(db: redis.Redis) -> float:
    """Returns the calls per second. As in the workload `register`, four in ten read, five write and one deletes."""
    plan = [(random.randrange(10), f"bare{random.randrange(10)}") for _ in range(1_000)]
    began, calls = time.perf_counter(), 0
    while (seconds := time.perf_counter() - began) < BARE_SECONDS:
        for choice, key in plan:
            calls += 1
            if choice < 4:
                db.get(key)
            elif choice < 9:
                db.set(key, calls)
            else:
                db.delete(key)
    return calls / seconds


def main(seconds: int = 60, clients: int = 10) -> int:
    with tempfile.TemporaryDirectory() as runs:
        test = sunder.Test(
            database=OneRedis(),
            world=sunder.Docker(nodes=1),
            workload=sunder.workloads.REGISTER,
            rate=float("inf"),
            concurrency=clients,
            time_seconds=seconds,
        )
        result = sunder.run(test, runs=runs)
        whole = time.perf_counter() - measured["began"]
    sent = next(each.evidence["sent"] for each in result.checks if each.checker == "availability")
    bare = measured["bare"]
    print(f"bare loop                  {bare:8,.0f} calls a second")
    for name, took in (("sunder, while clients run", seconds), ("sunder, with the verdict", whole)):
        print(f"{name:26} {sent / took:8,.0f} operations a second  {sent / took / bare:5.0%}")
    print(
        f"{sent:,} operations, {result.verdict}; the goal is {'met' if sent / whole >= GOAL * bare else 'missed'}"
    )
    return 0 if result.verdict is sunder.Valid.VALID else 1


if __name__ == "__main__":
    from bench_rate import main  # the processes of clients must be able to import their class

    sys.exit(main(*map(int, sys.argv[1:])))
