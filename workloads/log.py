"""Clients send records to the partitions of a log, and poll them in order. Occasionally, a client switches to other partitions."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from sunder.history.generator import Ask, Context
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.canaries import SIGNALS, Signal
from sunder.workloads.connection import Operations
from sunder.workloads.pass_through import (
    PassThrough,
    PassThroughInvoker,
    number_keys,
    workload,
)
from sunder.workloads.workload import Options

partitions = number_keys("partition")


class _Invoker(PassThroughInvoker):
    """A consumer. It remembers how far it has read each of its partitions."""

    def __init__(self, connection: Operations, workload: PassThrough, options: Options) -> None:
        super().__init__(connection, workload, options)
        self._next = dict.fromkeys(partitions(options), 0)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        if op.f == "assign":
            self._next = {partition: self._next.get(partition, 0) for partition in op.value}
            return op.complete_as("ok", op.value)
        if op.f == "send":
            return await super().invoke(op, recorder)
        done = await self._perform(op, {op.key: 0} if op.meta.get("final") else self._next)
        if done.type == "ok" and not op.meta.get("final"):
            self._next |= {partition: offset + 1 for partition, offset, _ in done.value}
        if done.type == "ok":
            return replace(done, value=[each for each in done.value if each[2] not in SIGNALS])
        return done


class _Log(PassThrough, frozen=True, kw_only=True):
    def make_signal(self, options: Options, guarantees: Mapping[str, Any]) -> Signal | None:
        first = partitions(options)[0]
        return Signal(self.name, Ask("poll", value={first: 0}), lambda value: Ask("send", first, value))


@workload(
    _Log,
    checkers=("partitioned_log", "availability", "logs"),
    values={"send": int, "poll": None, "assign": list[str]},
    allows_large_values=True,
    final_f="poll",
    reads=frozenset({"poll"}),
    named=partitions,
    invoker_type=_Invoker,
)
def log(ctx: Context, i: int, options: Options) -> Ask:
    """A log with partitions, as in Kafka. Finds lost, repeated, reordered and skipped records.

    Eight operations in twenty send, eleven poll, and one assigns partitions. `poll` returns a list of
    [partition, offset, record].
    """
    names = partitions(options)
    name = names[ctx.draw("key", i) % len(names)]
    choice = ctx.draw("f", i) % 20
    if choice < 8:
        return Ask("send", name, i + 1)
    if choice < 19:
        return Ask("poll")
    return Ask("assign", value=sorted({name, names[ctx.draw("other", i) % len(names)]}))
