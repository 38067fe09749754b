"""Counts the faults that are proved to have hit three etcd nodes, for each minute and each CPU minute.

    python tests/benchmarks/bench_faults.py [SECONDS] [SEED] [docker|lockstep]

Containers need Docker. etcd has an election timeout of 100 ms, and its clients give up after 300 ms. The minutes are those of the
whole run, from the start of the containers until the verdict. The CPU time is that of the whole machine, so it must be
quiet. The goal is 60 faults a minute in containers, and 100 a CPU minute in lockstep.
"""

import os
import sys
import tempfile
import time
from pathlib import Path

import sunder
from sunder.harness.databases import etcd
from sunder.nemeses import KILL, PARTITION, PAUSE


class ImpatientClient(etcd.Etcd.client):
    timeout_seconds = 0.3


class QuickEtcd(etcd.Etcd):
    client = ImpatientClient

    def command(self, node, nodes):
        return f"{super().command(node, nodes)} --election-timeout 100 --heartbeat-interval 10"


def read_cpu_seconds() -> float:
    user, nice, system, _idle, _waiting, *interrupts = Path("/proc/stat").read_text().split()[1:8]
    return sum(map(int, (user, nice, system, *interrupts))) / os.sysconf("SC_CLK_TCK")


def main(seconds: int = 60, seed: int = 1, world: str = "docker") -> int:
    test = sunder.Test(
        database=QuickEtcd(),
        world=(sunder.Lockstep if world == "lockstep" else sunder.Docker)(nodes=3),
        workload=sunder.workloads.REGISTER,
        faults=[PARTITION, KILL, PAUSE],
        nemesis_interval_seconds=0.4,
        time_seconds=seconds,
        seed=seed,
    )
    began, cpu_seconds = time.perf_counter(), read_cpu_seconds()
    with tempfile.TemporaryDirectory() as runs:
        result = sunder.run(test, runs=runs)
    minutes, cpu_minutes = (time.perf_counter() - began) / 60, (read_cpu_seconds() - cpu_seconds) / 60
    families = next(each.evidence["families"] for each in result.checks if each.checker == "faults").values()
    proved, planned = (sum(each[count] for each in families) for count in ("verified", "requested"))
    rounds = sum(op.f == "settle" for op in result.history.nemesis)
    print(f"{proved} of {planned} faults were proved, in {rounds} settled rounds and {minutes * 60:.0f} s")
    print(f"{proved / minutes:.0f} a minute, {proved / cpu_minutes:.0f} a CPU minute")
    print(result.message)
    return 0 if result.verdict is sunder.Valid.VALID else 1


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:3]), *sys.argv[3:]))
