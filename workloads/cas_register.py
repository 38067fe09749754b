"""Clients read, write, and compare-and-set registers."""

from sunder.history.generator import Ask, Context
from sunder.workloads.pass_through import workload
from sunder.workloads.workload import Options


@workload(
    checkers=("linearizability", "availability", "logs"),
    values={"get": None, "put": int, "cas": tuple[int, int]},
    empty_at_first=True,
    final_f="get",
    generation_operations_max=20_000,
    reads=frozenset({"get"}),
)
def cas_register(ctx: Context, i: int, options: Options) -> Ask:
    """Reads, writes and compare-and-sets of registers. Finds stale reads and lost updates.

    Four operations in ten read, three write, and three compare and set.

    The number of an operation is the value that it writes. A compare-and-set expects the value of the previous write to
    its key. It fails if the key no longer has this value.
    """

    def key(j: int) -> str:
        return f"k{ctx.draw('key', j) % options.keys}"

    def choice(j: int) -> int:
        return ctx.draw("f", j) % 10

    name, chosen = key(i), choice(i)
    if chosen < 4:
        return Ask("get", name)
    earlier = range(i - 1, max(-1, i - 200), -1) if chosen >= 7 else ()
    last = next((j for j in earlier if key(j) == name and choice(j) >= 4), None)
    if last is None:
        return Ask("put", name, i + 1)
    return Ask("cas", name, [last + 1, i + 1])
