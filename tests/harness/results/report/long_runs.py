"""Made-up soak tests of any length, as their reports get them: an excerpt with the timeline of the whole run."""

import random
from typing import NamedTuple

import sample_runs
from msgspec.structs import replace
from sample_runs import NODES

from sunder.checkers.verdict import Anomaly
from sunder.harness.results.report.page import render
from sunder.history.excerpt import Excerpt
from sunder.history.history import History, Operation
from sunder.history.op import NEMESIS, PROBE, Header, Op
from sunder.history.timeline import Timeline

SECOND, CLIENTS = 10**9, 20


class Soak(NamedTuple):
    history: History
    anomaly: Anomaly
    logs: dict[str, str]

    def render(self) -> str:
        results = sample_runs.results(*sample_runs.verdicts(self.anomaly))
        return render(self.history, results, self.logs, title="soak", command="sunder run")


def operation(number: int, at_ns: int, took_ns: int, outcome: str = "ok") -> tuple[Op, Op]:
    f, process, node = ("put", "get")[number % 2], number % CLIENTS, NODES[number % len(NODES)]
    key, value = f"k{number // 2 % 10}-w{at_ns // (2 * SECOND)}", number if f == "put" else None
    done = Op(process, outcome, f, key, value or [number - 1], node=node, time=at_ns + took_ns)
    return Op(process, "invoke", f, key, value, node=node, time=at_ns), done


def soak(seconds: int, *, rate: int = 1_000, every_seconds: int = 7, counted: int = 20_000) -> Soak:
    """Returns a run that lost a write after two thirds of its time, while n2 leaked.

    The excerpt has `rate` operations a second for four seconds around this write. A fault, three states of the cluster
    and 30 log lines follow each other `every_seconds`. The timeline has `counted` operations.
    """
    rng, lost_ns, end_ns = random.Random(1), seconds * SECOND * 2 // 3, seconds * SECOND
    events = [
        Op(NEMESIS, "info", "phase", value="safety"),
        Op(NEMESIS, "info", "phase", value="heal", time=end_ns),
    ]
    kinds = [fault for _, fault in sample_runs.faults(30)][:8]
    lines: list[str] = []

    def add(at_ns: int, op: Op) -> None:
        events.append(replace(op, time=at_ns))

    for number, at_ns in enumerate(range(SECOND, end_ns - 4 * SECOND, every_seconds * SECOND)):
        for step in (0, 1):
            fault = kinds[2 * (number % 4) + step]
            sample_runs._fault(add, at_ns + 2 * step * SECOND, fault, False)
        for i in range(3):
            events += _observe("cluster-state", {}, None, at_ns + i * SECOND + 10**8)
        lines += (f"{at_ns / 1e9 + i / 10:.6f} n1 compacted segment {number}-{i}" for i in range(30))
    for i in range(1, 1_000):
        for node in NODES:
            leak = i * (node == "n2")
            used = {
                "memory": (200 + leak // 3 + i * 7 % 40) * 10**6,
                "disk": (50 + i % 160) * 10**6,
                "files": 40 + leak,
            }
            events += _observe("resources", used, node, end_ns * i // 1_000)
    for number in range(4 * rate):
        events += operation(
            number, lost_ns - 2 * SECOND + number * SECOND // rate, SECOND // rate * rng.randrange(2, CLIENTS)
        )
    for number in range(0, seconds, max(1, seconds // 500)):  # the thin sample
        if abs(number * SECOND - lost_ns) > 3 * SECOND:
            events += operation(number, number * SECOND, 10**6)
    header = Header(world="docker", system="db", workload="register", nodes=NODES)
    history = Excerpt(
        header, (replace(e, index=100 * i) for i, e in enumerate(sorted(events, key=lambda e: e.time)))
    )
    near = [o for o in history.client if abs(o.invoke.time - lost_ns) <= 2 * SECOND]
    history.complete_ranges = [(near[0].index, near[-1].end)]
    history.timeline = Timeline(
        Operation(
            *operation(
                i,
                end_ns * i // counted,
                int(rng.lognormvariate(14, 0.6) * (1 + (i % 5 == 1) * 4 * i / counted)),
                "ok" if i % 37 else "fail",
            )
        )
        for i in range(counted)
    )
    put, get = near[2 * rate], near[2 * rate + 21]
    anomaly = Anomaly(
        kind="lost",
        key=put.key,
        message=f"put {put.value} of {put.key} is lost",
        witness=(put.index, get.index),
        why=("acknowledged", "does not show it"),
    )
    return Soak(history, anomaly, {"n1": "\n".join(lines)})


def _observe(f: str, value: dict, node: str | None, at_ns: int) -> tuple[Op, Op]:
    return Op(PROBE, "invoke", f, node=node, time=at_ns), Op(
        PROBE, "ok", f, value=value, node=node, time=at_ns
    )
