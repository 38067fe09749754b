"""Clients read, write, and compare-and-set registers."""

from collections.abc import Mapping
from itertools import islice
from typing import Any

from sunder.history.generator import Ask, Context
from sunder.workloads.canaries import canary_with
from sunder.workloads.pass_through import PassThrough, workload
from sunder.workloads.registers import declare_register, try_new_key
from sunder.workloads.workload import Declaration, Options, Perform


class _CasRegister(PassThrough, frozen=True, kw_only=True):
    def declare(self, database: Declaration) -> dict[str, Any]:
        has_parameters = isinstance(database.levels.get(self.name), dict | bool)
        if database.keeps_siblings and not has_parameters:
            raise ValueError(
                "`write` takes a context, so the database keeps siblings: use --workload register"
            )
        return declare_register(self.name, database)

    async def try_client(self, perform: Perform, guarantees: Mapping[str, Any]) -> None:
        await try_new_key(perform, guarantees, compares=True)


@workload(
    _CasRegister,
    checkers=("linearizability", "availability", "logs"),
    values={"get": None, "put": int, "cas": tuple[int, int]},
    allows_large_values=True,
    empty_at_first=True,
    final_f="get",
    generation_operations_max=20_000,
    reads=frozenset({"get"}),
    canary_operations=(canary_with("cas-register", "put", "get"),),
    may_ignore_key=True,
)
def cas_register(ctx: Context, i: int, options: Options) -> Ask:
    """Reads, writes and compare-and-sets of registers. Finds stale reads and lost updates.

    Four operations in ten read, three write, and three compare and set.

    The number of an operation is the value that it writes. A compare-and-set expects the value of the previous write to
    its key. It fails if the key no longer has this value. One in four expects the value before that, so that the
    database must refuse some even without a race.
    """

    def key(j: int) -> str:
        return f"k{ctx.draw('key', j) % options.keys}"

    def choice(j: int) -> int:
        return ctx.draw("f", j) % 10

    def is_outdated(j: int) -> bool:
        return choice(j) >= 7 and ctx.draw("outdated", j) % 4 == 0

    name, chosen = key(i), choice(i)
    if chosen < 4:
        return Ask("get", name)
    earlier = range(i - 1, max(-1, i - 200), -1) if chosen >= 7 else ()
    writes = (j for j in earlier if key(j) == name and choice(j) >= 4 and not is_outdated(j))
    last = next(islice(writes, int(is_outdated(i)), None), None)
    if last is None:
        return Ask("put", name, i + 1)
    return Ask("cas", name, [last + 1, i + 1])
