"""Short valid runs with several heals, of the built-in store and of a user's store."""

from functools import cache

from gossip_store import check, make_store

import sunder
from sunder.harness.results.report.page import render

FAULTS = """
- {at: 0.2s, fault: skew, offsets: {n3: 1s}, for: 0.6s}
- {at: 0.3s, fault: kill, nodes: n1, for: 0.6s}
- {at: 2.4s, fault: pause, nodes: n2, for: 0.4s}
"""
TWO_CUTS = """
- {at: 0.1s, fault: partition, between: [[n1], [n2, n3]], mode: reject, for: 0.1s}
- {at: 0.7s, fault: partition, between: [[n1, n2], [n3]], mode: reject, for: 0.8s}
"""


@cache
def run(store):
    """`store` is the built-in one, or the source of a user's store."""
    if store == "built-in":
        settings = {"faults": FAULTS, "workload": "register", "rate": 40, "time": "3s", "seed": 1}
        return sunder.run(options={"draw_constants": False}, **settings)
    return check(make_store(store, repair_from_ms=2_000), TWO_CUTS)


def report(result):
    return render(result.history, result, {}, title="run", command="sunder run")


def list_times(result):
    figure = result.figures.convergence
    return sorted((*figure.rounds, *figure.cut_short), key=lambda each: each.at_seconds)
