"""Clients delete keys as often as they write them, and some values expire. Finds deleted values that come back."""

from typing import Any

from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.pass_through import workload
from sunder.workloads.requests import ContextInvoker, Read, StoreInvoker, StoreWorkload
from sunder.workloads.workload import Options

TTL_SECONDS_MAX = 3


class _Invoker(ContextInvoker):
    """Removes a key by reading it first and then deleting what it read."""

    def prepare(self, op: Op) -> Op:
        return StoreInvoker.prepare(self, op) if op.f == "remove" else super().prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        return await (StoreInvoker if op.f == "remove" else ContextInvoker).invoke(self, op, recorder)

    async def _perform(self, op: Op, recorder: Recorder, read: Read) -> Op:
        if not read.ids:
            return self._remember_answer(op.complete_as("ok", op.value), read)
        return self._remember_answer(*await self._write(op, recorder, op.value, None, read))


@workload(
    StoreWorkload,
    checkers=("lost_writes", "resurrection", "siblings", "convergence", "availability", "logs"),
    values={"put": int, "remove": int, "get": None},
    final_f="get",
    invoker_type=_Invoker,
)
def deletes(ctx: Context, i: int, options: Options) -> Ask:
    """Many keys, deleted as often as written; one put in four expires. Finds deleted values that come back.

    Two operations in ten read, four write and four remove. The id of a value is the number of the operation that writes
    it.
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
    return Ask("remove", key, i + 1)
