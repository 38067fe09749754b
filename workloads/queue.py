"""Clients send messages to a queue and take messages from it. At the end, the queue is emptied."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.canaries import SIGNALS, Signal
from sunder.workloads.pass_through import PassThrough, PassThroughInvoker, workload
from sunder.workloads.workload import Options

KEY = "queue"

SIGNALS_MAX = 20
"""A queue that returns the control's message more often in a row never removes it. The checker then gets to see it."""


class _Invoker(PassThroughInvoker):
    """Passes over the message of the control, which may arrive late or again."""

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        done = await super().invoke(op, recorder)
        if op.f == "drain" and done.type == "ok":
            return replace(done, value=[each for each in done.value if each not in SIGNALS])
        for _ in range(SIGNALS_MAX):
            if op.f != "dequeue" or done.value not in SIGNALS:
                break
            done = await super().invoke(op, recorder)
        return done


class _Queue(PassThrough, frozen=True, kw_only=True):
    def make_signal(self, options: Options, guarantees: Mapping[str, Any]) -> Signal | None:
        match guarantees.get("queue"):
            case {"initial": [_, *_]}:  # the control would take one of these messages
                return None
            case _:
                return Signal(self.name, Ask("dequeue", KEY), lambda value: Ask("enqueue", KEY, value))


@workload(
    _Queue,
    checkers=("queue", "availability", "logs"),
    values={"enqueue": int, "dequeue": None, "drain": None},
    allows_large_values=True,
    final_f="drain",
    named=lambda options: [KEY],
    invoker_type=_Invoker,
)
def queue(ctx: Context, i: int, options: Options) -> Ask:
    """One queue that clients send to and take from. Finds lost, repeated and invented messages.

    Sends or takes a message, with equal probability. Each message is the number of the operation that sends it.
    """
    return Ask("dequeue", KEY) if ctx.draw("f", i) % 2 else Ask("enqueue", KEY, i + 1)
