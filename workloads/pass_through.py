"""The base of workloads whose operations the system performs directly, such as transactions or `enqueue`.

These workloads only choose the operations. Their clients send each operation to the system and record the answer.
"""

from collections.abc import Callable, Mapping
from inspect import getdoc
from typing import Any, Concatenate

import msgspec

from sunder.history.generator import Ask, Context, Generator, Step, fn, stagger
from sunder.history.op import HOLD, Op, Process
from sunder.history.recorder import Recorder
from sunder.workloads.canaries import CanaryOperations, Signal
from sunder.workloads.connection import METHODS, Content, Definite, Indefinite, Operations
from sunder.workloads.invoker import Invoker
from sunder.workloads.workload import Options, Workload

Keys = Callable[[Options], list[str]]


def number_keys(word: str) -> Keys:
    """Returns a function that names the keys of a workload, such as k0, k1 and k2."""
    return lambda options: [f"{word}{i}" for i in range(options.keys)]


def each(ask: Callable[[Context, int, Options], Ask]) -> Callable[[Options], Generator]:
    """Turns a function into a generator. The function gets the number of an operation and returns this operation."""
    return lambda options: fn(ask.__module__, lambda ctx, i: ask(ctx, i, options))


class _Holding(msgspec.Struct, frozen=True):
    """Chooses at random how long the client holds each lock, or keeps each transaction open."""

    gen: Generator
    hold_ns_max: int
    reads: frozenset[str]
    number: int = 0

    def op(self, ctx: Context) -> Step | None:
        step = self.gen.op(ctx)
        if step is None:
            return None
        ask, gen = step
        if isinstance(ask, Ask) and ask.f not in self.reads:
            # Choose mostly short hold times, so that clients still perform many operations.
            share = ctx.draw("hold", self.number) % 1_000_000 / 1_000_000
            ask = msgspec.structs.replace(ask, meta={**ask.meta, HOLD: int(share**3 * self.hold_ns_max)})
        return ask, _Holding(gen, self.hold_ns_max, self.reads, self.number + 1)


class PassThroughInvoker:
    """Sends each operation to the system unchanged."""

    def __init__(self, connection: Operations, workload: PassThrough, options: Options) -> None:
        self._connection = connection
        self._workload = workload
        self._options = options

    def prepare(self, op: Op) -> Op:
        value = op.value
        if op.meta.get("final"):
            value = self._workload.final_value(op.key, self._options)
        return Op(op.process, "invoke", op.f, op.key, value, node=self._connection.node, meta=op.meta)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        return await self._perform(op, op.value)

    async def _perform(self, op: Op, value: Any) -> Op:
        """Sends the operation with this value, and returns its completion."""
        self._connection.hold_ns = op.meta.get(HOLD, 0)
        try:
            answer = await self._connection.perform(op.f, op.key, value)
            return op.complete_as("ok", answer).through(self._connection.node)
        except Definite as problem:
            return op.complete_as("fail", op.value, error=problem)
        except Indefinite as problem:
            outcome = "fail" if self._workload.reads_only(op) else "info"
            return op.complete_as(outcome, op.value, error=problem)

    def close(self) -> None:
        self._connection.close()


class Declared(Workload, msgspec.Struct, frozen=True):
    """A workload that is defined by the values of these fields. The decorator `workload` creates such workloads."""

    name: str
    description: str
    asks: Callable[[Options], Generator]
    """Returns the generator of the operations. The pauses between them are added later."""
    checkers: tuple[str, ...]
    values: Mapping[str, Any]
    """Maps each operation to the type of its argument."""
    final_f: str
    invoker_type: Callable[[Any, Any, Options], Invoker]
    """The class of the invokers."""
    named: Keys = number_keys("k")
    """Returns the keys to read at the end."""
    final_value: Callable[[str, Options], Any] = lambda key, options: None
    """Returns the value of the final read of a key."""
    reads: frozenset[str] = frozenset()
    """Operations that change nothing. If they get no answer, they count as failed."""
    needs: tuple[str, ...] | None = None
    """The methods that a client needs, unless there is one for each operation."""
    empty_at_first: bool = False
    generation_operations_max: int = 0
    values_grow: bool = False
    allows_large_values: bool = False
    priority: int = 0
    content: Content = Content()
    canary_operations: tuple[CanaryOperations, ...] = ()
    may_ignore_key: bool = False

    @property
    def operations(self) -> tuple[str, ...]:
        return tuple(self.values)

    @property
    def methods(self) -> tuple[str, ...]:
        # sunder handles `drain` and `assign` itself.
        usual = (METHODS.get(f, f) for f in self.values if f not in ("drain", "assign"))
        return tuple(usual) if self.needs is None else self.needs

    def keys(self, options: Options) -> list[str]:
        return self.named(options)

    @property
    def has_transactions(self) -> bool:
        return self.final_f == "txn"

    def reads_only(self, op: Ask | Op) -> bool:
        return op.f in self.reads or (op.f == "txn" and all(step[0] == "r" for step in op.value))

    def generator(self, options: Options) -> Generator:
        asks = self.asks(options)
        if options.hold_seconds:
            asks = _Holding(asks, int(options.hold_seconds * 1e9), self.reads)
        return stagger(int(1e9 / options.rate), asks)

    def invoker(self, connection: Any, process: Process, options: Options) -> Invoker:
        return self.invoker_type(connection, self, options)


class PassThrough(Declared, frozen=True, kw_only=True):
    """A workload whose operations the system performs directly, such as transactions."""

    invoker_type: Callable[[Any, Any, Options], Invoker] = PassThroughInvoker

    def make_read(self, key: Any, options: Options) -> Ask:
        return Ask(self.final_f, key, self.final_value(key, options))

    def make_signal(self, options: Options, guarantees: Mapping[str, Any]) -> Signal | None:
        """Offers the final read of the first key, if that changes nothing."""
        if self.has_model or self.final_f not in self.reads or not (keys := self.keys(options)):
            return None
        return Signal(self.name, self.make_read(keys[0], options))


def workload[**Fields](
    kind: Callable[Concatenate[str, str, Callable[[Options], Generator], Fields], Declared] = PassThrough,
    *args: Fields.args,
    **fields: Fields.kwargs,
) -> Callable[[Callable[[Context, int, Options], Ask]], Declared]:
    """Turns a function into a workload. The function gets the number of an operation and returns this operation.

    The function's name and the first paragraph of its docstring describe the workload. The other fields of the
    class `kind` are passed as keywords.
    """

    def make_workload(ask: Callable[[Context, int, Options], Ask]) -> Declared:
        name, docstring = ask.__name__.replace("_", "-"), getdoc(ask) or ""
        description = " ".join(docstring.partition("\n\n")[0].split())
        return kind(name, description, each(ask), *args, **fields)

    return make_workload
