"""Clients read, write and delete many keys. A write uses the context of the last answer that its client received."""

import math

from sunder.history.generator import Ask, Context
from sunder.workloads.pass_through import workload
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.workload import Options

SHORT_LIVED_MAX = 600
"""The maximum number of short-lived keys in a run. Each of them is read through every node at the end."""


def key_of(ctx: Context, i: int, options: Options) -> str:
    """Returns the key of an operation.

    The next write of a key hides the loss of the previous one. So with `short_lived_seconds`, two operations in three use
    a key such as `k3-17`, which clients soon abandon. Its last write must still be there at the end.
    """
    key = f"k{ctx.draw('key', i) % options.keys}"
    if not options.short_lived_seconds or ctx.draw("short-lived", i) % 3 == 0:
        return key
    if options.rate == math.inf:  # the number of operations is unknown, so change keys by time
        generations = max(1, SHORT_LIVED_MAX // options.keys)
        return f"{key}-{int(ctx.time / 1e9 / options.short_lived_seconds * generations)}"
    operations = options.short_lived_seconds * options.rate
    lifetime = options.keys * max(4, math.ceil(operations / SHORT_LIVED_MAX))
    return f"{key}-{i // lifetime}"


@workload(
    StoreWorkload,
    checkers=(
        "lost_writes",
        "siblings",
        "sessions",
        "resurrection",
        "convergence",
        "durability",
        "linearizability",
        "causal",
        "sequential",
        "staleness",
        "availability",
        "logs",
    ),
    values={"put": int, "delete": int, "get": None},
    final_f="get",
    window_operations_max=20_000,
)
def register(ctx: Context, i: int, options: Options) -> Ask:
    """Many keys; clients get, put and delete with the context from the last response they received. Finds lost
    writes and false siblings.

    Four operations in ten read, five write and one deletes. The id of a value is the number of the operation that writes
    it.
    """
    key = key_of(ctx, i, options)
    choice = ctx.draw("f", i) % 10
    if choice < 4:
        return Ask("get", key)
    return Ask("put" if choice < 9 else "delete", key, i + 1)
