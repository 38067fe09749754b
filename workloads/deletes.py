"""Clients delete keys as often as they write them, and some values expire. Finds deleted values that come back."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from sunder.checkers.registers.overwrites import UNORDERED
from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.pass_through import workload
from sunder.workloads.registers import declare_like_register
from sunder.workloads.requests import ContextInvoker, Read, StoreInvoker, StoreWorkload
from sunder.workloads.workload import Declaration, Options, Requests, Workload

TTL_SECONDS_MAX = 3

BLIND = {"blind": True}
"""The `meta` of a remove that does not read first. That read would repair the replicas, and fill the caches."""


class _Invoker(ContextInvoker):
    """Removes a key by reading it first and then deleting what it read. A blind remove only deletes."""

    def prepare(self, op: Op) -> Op:
        return StoreInvoker.prepare(self, op) if op.f == "remove" else super().prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        if op.meta.get("blind") and not self._requests.contexts:
            return await self._perform(op, recorder, self._context(op))
        return await (StoreInvoker if op.f == "remove" else ContextInvoker).invoke(self, op, recorder)

    async def _perform(self, op: Op, recorder: Recorder, read: Read) -> Op:
        if self._requests.contexts and not read.ids:
            return self._remember_answer(op.complete_as("ok", op.value), read)
        return self._remember_answer(*await self._write(op, recorder, op.value, None, read))


class _Deletes(StoreWorkload, frozen=True, kw_only=True):
    campaign_weight = 2  # only it tests tombstones often

    def adapt(self, requests: Requests) -> Workload:
        # Later writes would hide a value that has come back, so keys retire. But a retired key must not change any more.
        expires = "ttl_seconds" in requests.keywords["put"]
        return replace(self, generation_operations_max=0 if expires else 20_000)

    def find_problems(self, test: Any) -> Iterable[str]:
        requests: Requests = test.workload_options.requests
        if not requests.deletes:
            method = "delete(key, context)" if requests.contexts else "delete(key)"
            yield f"the workload deletes needs the method `{method}`: add it to the client, or use --workload register"

    def declare(self, database: Declaration) -> dict[str, Any]:
        found = declare_like_register(self.name, "lost_writes", database)
        if database.keeps_siblings and "resurrection" not in found:
            raise ValueError(
                "a replica that never converges may keep a deleted value: guarantee `eventual` too"
            )
        if found.get("lost_writes") == UNORDERED:
            raise ValueError(
                "with only `converges`, a delete may lose against any value: guarantee `eventual` or `no lost writes`"
            )
        is_final = found.get("linearizability") is True or ("lost_writes" in found and "convergence" in found)
        found["availability"] = {
            "operations": ["put", "remove", "delete"]
        }  # a remove may find nothing to delete
        return found | ({"resurrection": True} if is_final else {})


@workload(
    _Deletes,
    checkers=(
        "lost_writes",
        "resurrection",
        "siblings",
        "convergence",
        "linearizability",
        "availability",
        "logs",
    ),
    needs=("read", "write", "delete"),
    empty_at_first=True,
    values={"put": int, "remove": int, "get": None},
    final_f="get",
    invoker_type=_Invoker,
)
def deletes(ctx: Context, i: int, options: Options) -> Ask:
    """Many keys, deleted as often as written; one put in four expires, if values can. Finds deleted values that come back.

    Two operations in ten read, four write and four remove. The id of a value is the number of the operation that writes
    it. If the store needs no context, two removes in three do not read first, and no put does.
    """
    key = f"k{ctx.draw('key', i) % options.keys}"
    choice = ctx.draw("f", i) % 10
    if choice < 2:
        return Ask("get", key)
    if choice < 6:
        meta: dict[str, Any] = {}
        if ctx.draw("ttl", i) % 4 == 0:
            meta["ttl_seconds"] = 1 + ctx.draw("ttl-seconds", i) % TTL_SECONDS_MAX
        return Ask("put", key, i + 1, meta=meta)
    is_blind = not options.requests.contexts and ctx.draw("blind", i) % 3 > 0
    return Ask("remove", key, i + 1, meta=BLIND if is_blind else {})
