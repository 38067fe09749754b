"""Clients write keys and watch their changes, as with etcd's watches, change streams or change data capture."""

import msgspec

from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.connection import Operations
from sunder.workloads.pass_through import PassThrough, PassThroughInvoker, workload
from sunder.workloads.workload import Options


class _Invoker(PassThroughInvoker):
    """Continues each watch after the last change that it got."""

    def __init__(self, connection: Operations, workload: PassThrough, options: Options) -> None:
        super().__init__(connection, workload, options)
        self._reached: dict[str, int] = {}

    def prepare(self, op: Op) -> Op:
        if op.f == "watch" and not op.meta.get("final"):
            op = msgspec.structs.replace(op, value=self._reached.get(op.key, 0))
        return super().prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        done = await super().invoke(op, recorder)
        if op.f != "watch" or done.type != "ok":
            return done
        changes = [(position, op.key, value) for position, value in done.value]
        self._reached[op.key] = max([op.value, *(position for position, _, _ in changes)])
        return msgspec.structs.replace(done, value=changes)


@workload(
    checkers=("watch", "availability", "logs"),
    values={"put": int, "watch": int},
    final_f="watch",
    final_value=lambda key, options: 0,
    reads=frozenset({"watch"}),
    invoker_type=_Invoker,
)
def watch(ctx: Context, i: int, options: Options) -> Ask:
    """Writes of keys, and watches of their changes. Finds lost, repeated and reordered changes.

    Writes and watches are equally likely. The number of an operation is the value that it writes. `watch` asks for the
    changes after a position, and returns a list of [position, key, value].
    """
    key = f"k{ctx.draw('key', i) % options.keys}"
    return Ask("put", key, i + 1) if ctx.draw("f", i) % 2 else Ask("watch", key, 0)
