"""Clients write keys and watch their changes, as with etcd's watches, change streams or change data capture."""

from collections.abc import Sequence

import msgspec

from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.canaries import IN_REGISTER, CanaryOperations, canary_with
from sunder.workloads.connection import Definite, Indefinite, Position, Watches
from sunder.workloads.pass_through import PassThrough, PassThroughInvoker, workload
from sunder.workloads.register import register
from sunder.workloads.workload import Options

DELETE_EVERY = (2, 4)
RESTART_EVERY = (4, 10)
"""With streams, one write in so many is a delete, and one watch in so many starts a new stream. The seed chooses."""

DISTANCE_BITS = 11
"""A new stream starts fewer than 2 ** DISTANCE_BITS positions from the present. Short distances are the most likely."""


class _Invoker(PassThroughInvoker):
    """Continues each watch after the last change that it got."""

    def __init__(self, connection: Watches, workload: PassThrough, options: Options) -> None:
        super().__init__(connection, workload, options)
        self._watches = connection

    def prepare(self, op: Op) -> Op:
        if op.f == "watch" and not op.meta.get("final"):
            op = msgspec.structs.replace(op, value=self._watches.find_position(op.key, op.meta.get("offset")))
        return super().prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        if op.f != "watch":
            done = await super().invoke(op, recorder)
            if isinstance(done.value, Position):
                return op.complete_as("ok", op.value, revision=int(done.value))
            return done
        try:
            found = await self._watches.watch(op.key, op.value, is_final=bool(op.meta.get("final")))
        except (Definite, Indefinite) as problem:
            return op.complete_as("fail", op.value, error=problem)
        meta = {
            name: each for name, each in msgspec.structs.asdict(found).items() if each and name != "changes"
        }
        return op.complete_as("ok", [(position, op.key, value) for position, value in found.changes], **meta)


class _Watch(PassThrough, frozen=True, kw_only=True):
    watches = True
    campaign_weight = 4  # streams show each write and its order, as each node has applied it

    def list_canary_operations(self, client: type) -> Sequence[CanaryOperations]:
        # After a compaction, a watch no longer shows the canary.
        return [IN_REGISTER if register.accepts(client) else canary_with(self.name, "put", "watch", 0)]


@workload(
    _Watch,
    checkers=("watch", "availability", "logs"),
    values={"put": int, "delete": None, "watch": int},
    allows_large_values=True,
    needs=("write", "watch"),
    empty_at_first=True,
    final_f="watch",
    final_value=lambda key, options: 0,
    reads=frozenset({"watch"}),
    invoker_type=_Invoker,
    may_ignore_key=True,
)
def watch(ctx: Context, i: int, options: Options) -> Ask:
    """Writes of keys, and watches of their changes. Finds lost, repeated and reordered changes.

    Writes and watches are equally likely. The number of an operation is the value that it writes. `watch` asks for the
    changes after a position, and returns a list of [position, key, value]. If the client has streams, it also deletes
    keys, and some watches start a new stream in the past or in the future.
    """
    key = f"k{ctx.draw('key', i) % options.keys}"
    delete_every = DELETE_EVERY[ctx.draw("deletes") % 2]
    restart_every = RESTART_EVERY[ctx.draw("restarts") % 2]
    if ctx.draw("f", i) % 2:
        is_delete = options.streams_deletes and ctx.draw("delete", i) % delete_every == 0
        return Ask("delete", key) if is_delete else Ask("put", key, i + 1)
    if not options.streams or ctx.draw("restart", i) % restart_every:
        return Ask("watch", key, 0)
    sign = -1 if ctx.draw("past", i) % 3 else 1
    distance = ctx.draw("distance", i) % (2 << ctx.draw("bits", i) % DISTANCE_BITS)
    return Ask("watch", key, 0, meta={"offset": sign * distance})
