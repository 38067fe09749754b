"""Clients acquire locks and release them. Two clients must never hold the same lock."""

from collections.abc import Mapping
from typing import Any

import msgspec

from sunder.history.generator import Ask, Context
from sunder.history.op import HOLD, Op
from sunder.history.recorder import Recorder
from sunder.workloads.pass_through import PassThrough, PassThroughInvoker, workload
from sunder.workloads.workload import Options, Perform

LOCKS = 3
OPERATIONS_PER_LOCK = 200
"""The number of operations after which clients switch to new locks, because an unanswered `acquire` may hold a lock
forever."""


class _Invoker(PassThroughInvoker):
    """Holds at most one lock at a time.

    `acquire` returns a fencing token. `release` sends this token back.
    """

    _held: Op | None = None

    def prepare(self, op: Op) -> Op:
        if op.f in ("acquire", "release"):
            held = self._held
            f, key, value = ("release", held.key, held.value) if held else ("acquire", op.key, None)
            op = msgspec.structs.replace(op, f=f, key=key, value=value)
        return super().prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        done = await super().invoke(op, recorder)
        if op.f == "acquire":
            self._held = done if done.type == "ok" else None
            if hold_ns := op.meta.get(HOLD):
                # The client pauses for this time. Then it releases the lock, or tries again if it did not get the lock.
                return msgspec.structs.replace(done, meta={**done.meta, HOLD: hold_ns})
        elif op.f == "release" and (done.type == "ok" or HOLD in op.meta):
            # If the release failed, the lease had probably expired already.
            self._held = None
        return done


class _Lock(PassThrough, frozen=True, kw_only=True):
    async def try_client(self, perform: Perform, guarantees: Mapping[str, Any]) -> None:
        if (held := await perform(0, Ask("acquire", "held"))).type != "ok":
            return  # the workload's own operations show why
        if (await perform(1, Ask("acquire", "held"))).type == "ok":
            raise ValueError(
                "`acquire` of a lock that another client holds must return False, but it succeeded (None counts as success)"
            )
        await perform(0, Ask("release", "held", held.value))  # a client may have only one lock


@workload(
    _Lock,
    checkers=("lock", "availability", "logs"),
    values={"acquire": None, "release": Any, "read": None},
    final_f="read",
    reads=frozenset({"read"}),
    named=lambda options: [f"lock{i}" for i in range(LOCKS)],
    invoker_type=_Invoker,
)
def lock(ctx: Context, i: int, options: Options) -> Ask:
    """Clients acquire and release locks. Finds locks that two clients hold at once.

    Returns an `acquire` or a `release`, chosen at random.

    The client replaces the operation if it does not fit: a client that holds a lock always releases this lock, and any
    other client acquires one.
    """
    operations = OPERATIONS_PER_LOCK // (3 if options.hold_seconds else 1)
    key = f"lock{i // operations * LOCKS + ctx.draw('key', i) % LOCKS}"
    return Ask("release" if ctx.draw("f", i) % 2 else "acquire", key)
