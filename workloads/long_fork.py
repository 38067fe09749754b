"""Each key is written once, while other transactions read groups of keys. All readers must see the writes in the same order."""

from typing import Any

from sunder.history.generator import Ask, Context
from sunder.workloads.canaries import canary_in_transactions
from sunder.workloads.pass_through import workload
from sunder.workloads.workload import Options

GROUP = 3
"""The number of keys that are read together."""

READS_PER_WRITE = 3


@workload(
    checkers=("transactions", "availability", "logs"),
    values={"txn": list[tuple[str, str, Any]]},
    empty_at_first=True,
    final_f="txn",
    canary_operations=(canary_in_transactions("long-fork", "w"),),
    generation_operations_max=10_000,
    final_value=lambda key, options: [("r", key, None)],
)
def long_fork(ctx: Context, i: int, options: Options) -> Ask:
    """Single writes, and reads of several keys. Finds readers that saw two writes in opposite orders.

    Writes the next key, or reads the group of keys that is being written.
    """
    number, reads = divmod(i, 1 + READS_PER_WRITE)
    if not reads:
        return Ask("txn", value=[("w", f"k{number}", 1)])
    group = number // GROUP
    return Ask("txn", value=[("r", f"k{group * GROUP + j}", None) for j in range(GROUP)])
