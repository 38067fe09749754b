"""Clients add to counters and read them."""

from sunder.history.generator import Ask, Context
from sunder.workloads.canaries import CanaryOperations
from sunder.workloads.connection import Content
from sunder.workloads.pass_through import workload
from sunder.workloads.workload import Options

AMOUNT_MAX = 5


@workload(
    checkers=("counter", "availability", "logs"),
    values={"add": int, "read": None},
    empty_at_first=True,
    final_f="read",
    generation_operations_max=20_000,
    reads=frozenset({"read"}),
    content=Content(int, "the sum of all additions, a whole number", empty=0),
    canary_operations=(
        CanaryOperations("counter", lambda key, turn: Ask("add", key, 1), lambda key: Ask("read", key)),
    ),
    may_ignore_key=True,
)
def counter(ctx: Context, i: int, options: Options) -> Ask:
    """Counters that clients add to and read. Finds lost and repeated increments.

    Adds and reads are equally likely.
    """
    name = f"k{ctx.draw('key', i) % options.keys}"
    if ctx.draw("f", i) % 2:
        return Ask("read", name)
    return Ask("add", name, 1 + ctx.draw("amount", i) % AMOUNT_MAX)
