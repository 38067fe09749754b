"""The invokers of workloads that read and write single keys. Composite operations record each request separately."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from sunder.checkers.registry import read_level
from sunder.history.generator import Ask
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads import body
from sunder.workloads.canaries import BY_CAS, CanaryOperations
from sunder.workloads.connection import Connection, Definite, Indefinite, Siblings, Value
from sunder.workloads.invoker import Invoker
from sunder.workloads.pass_through import Declared
from sunder.workloads.registers import declare_like_register
from sunder.workloads.workload import KEYWORDS, Declaration, Options, Requests, has_methods


class Read(msgspec.Struct, frozen=True):
    """The result of a read. A later write may replace these values."""

    siblings: Siblings = Siblings()
    ids: tuple[Any, ...] = ()

    def replaced_by(self, f: str, requests: Requests) -> list[Any]:
        """Returns the ids of the values that the client's next write replaces. `f` is `put` or `delete`.

        Without contexts, a put is not known to replace anything, because its timestamp may be older than those of the
        values that the client read.
        """
        has_context = requests.contexts and self.siblings.context is not None
        return list(self.ids) if f == "delete" or has_context else []


def marks(siblings: Siblings) -> dict[str, Any]:
    """Returns those flags of an answer that checkers need, such as `tombstone`."""
    if not (siblings.tombstone or siblings.truncated):
        return {}
    return {name: True for name in ("tombstone", "truncated") if getattr(siblings, name)}


async def get(connection: Connection, op: Op, n: int) -> tuple[Op, Read]:
    """Performs the read `op` and returns its completion and result. Final reads ask all `n` primary replicas. For other
    reads, `meta.r` and `meta.pr` tell how many replicas to ask.

    An unanswered read ends as `fail`, because reads change nothing.
    """
    r, pr = (n, n) if op.meta.get("final") else (op.meta.get("r"), op.meta.get("pr"))
    try:
        siblings = await connection.get(op.key, r=r, pr=pr)
    except (Definite, Indefinite) as problem:
        return op.complete_as("fail", error=problem), Read()
    read = Read(siblings, tuple(map(body.id_of, siblings.values)))
    return op.complete_as("ok", list(read.ids), **marks(siblings)).through(connection.node), read


async def write(
    connection: Connection, op: Op, content: Value | None, context: str | None
) -> tuple[Op, Read]:
    """Performs a put of `content`, or a delete if `content` is None. Returns the completion, and the values that the
    key then has. A put expires after `meta.ttl_seconds`."""
    w, pw = op.meta.get("w"), op.meta.get("pw")
    try:
        if content is None:
            siblings = await connection.delete(op.key, context=context, w=w, pw=pw)
        else:
            ttl_seconds = op.meta.get("ttl_seconds")
            siblings = await connection.put(
                op.key, content, context=context, w=w, pw=pw, ttl_seconds=ttl_seconds
            )
    except Definite as problem:
        return op.complete_as("fail", op.value, error=problem), Read()
    except Indefinite as problem:
        return op.complete_as("info", op.value, error=problem), Read()
    read = Read(siblings, tuple(map(body.id_of, siblings.values)))
    returned = {"returned": list(read.ids)} if siblings.shown else {}
    return op.complete_as("ok", op.value, **returned, **marks(siblings)).through(connection.node), read


class StoreInvoker:
    """The base class of the store's clients. Composite operations send their requests with its methods, which record
    each request as a separate operation."""

    def __init__(self, connection: Connection, workload: Declared, options: Options) -> None:
        self._connection = connection
        self._n = options.n
        self._requests = options.requests

    def prepare(self, op: Op) -> Op:
        return Op(op.process, "invoke", op.f, op.key, op.value, node=self._connection.node, meta=op.meta)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        """Reads the key first, because the operation depends on its current values."""
        got, read = await self._get(op, recorder)
        if got.type != "ok":
            return op.complete_as("fail", op.value, error=got.error, error_class=got.error_class)
        return await self._perform(op, recorder, read)

    async def _perform(self, op: Op, recorder: Recorder, read: Read) -> Op:
        raise NotImplementedError

    def close(self) -> None:
        self._connection.close()

    async def _get(self, outer: Op, recorder: Recorder) -> tuple[Op, Read]:
        meta = {name: outer.meta[name] for name in ("final", "settled", "r", "pr") if name in outer.meta}
        op = Op(outer.process, "invoke", "get", outer.key, node=self._connection.node, meta=meta)
        done, read = await get(self._connection, recorder.invoke(op), self._n)
        return recorder.complete(done), read

    async def _write(
        self, outer: Op, recorder: Recorder, id: int, content: Value | None, read: Read, **meta: Any
    ) -> tuple[Op, Read]:
        """Writes `content` in place of the values in `read`, or deletes these values if `content` is None.

        This write is a part of the composite operation `outer`. Returns the completion of `outer`, with the given
        fields in its `meta`, and the values that the key has after the write.
        """
        f = "delete" if content is None else "put"
        context = {"context": read.replaced_by(f, self._requests)}
        op = Op(outer.process, "invoke", f, outer.key, id, node=self._connection.node, meta=context)
        done, left = await write(self._connection, recorder.invoke(op), content, read.siblings.context)
        kind = recorder.complete(done).type
        assert kind != "invoke", done
        return outer.complete_as(
            kind, outer.value, error=done.error, error_class=done.error_class, **meta
        ), left


REMEMBERED = 3
"""The number of answers that a client remembers for each key. A write can use the context of any of them. If a
write selects an answer that is no longer remembered, it has no context."""

OLD_KEYS_MAX = 1_000
"""A client remembers this many keys beyond those of the workload. Long runs keep changing to new keys."""


class ContextInvoker(StoreInvoker):
    """Reads, writes and deletes keys. A write uses the context of the client's last answer. `meta.back` selects an
    older answer: 1 means the second-to-last answer."""

    def __init__(self, connection: Connection, workload: Declared, options: Options) -> None:
        super().__init__(connection, workload, options)
        self._answers: dict[str, list[Read]] = {}
        """The answers for each key. The key with the latest answer comes last."""
        self._keys_max = options.keys + OLD_KEYS_MAX
        self._waiting: Ask | None = None
        """The write for which the latest operation reads its key."""

    def _context(self, op: Op) -> Read:
        answers = self._answers.get(op.key, ())
        back: int = op.meta.get("back", 0)
        return answers[-1 - back] if back < len(answers) else Read()

    def prepare(self, op: Op) -> Op:
        """Adds the ids that a write will replace, and removes the quorums and lifetimes that the client cannot send.

        A delete becomes a read if the system cannot delete, or if it needs a context and the client knows no value. So
        does every second put to a key that the client has never seen, or else few puts would replace anything.
        """
        node, requests, meta = self._connection.node, self._requests, op.meta
        self._waiting = None
        if meta and (unsent := {*KEYWORDS[op.f]}.difference(requests.keywords[op.f])):
            meta = {name: each for name, each in meta.items() if name not in unsent}
        if op.f == "get":
            return Op(op.process, "invoke", "get", op.key, node=node, meta=meta)
        read, reads_first = self._context(op), requests.reads_for_context
        if op.f == "delete" and not (requests.deletes and (read.ids or not requests.contexts)):
            if requests.deletes and reads_first:
                self._waiting = Ask("delete", op.key, op.value, meta)
            return Op(op.process, "invoke", "get", op.key, node=node)
        is_blind = op.f == "put" and requests.contexts and op.key not in self._answers and "back" not in meta
        if is_blind and reads_first and type(op.value) is int and op.value % 2:
            self._waiting = Ask("put", op.key, op.value, meta)
            return Op(op.process, "invoke", "get", op.key, node=node)
        meta = {**meta, "context": read.replaced_by(op.f, requests)}
        return Op(op.process, "invoke", op.f, op.key, op.value, node=node, meta=meta)

    def take_follow_up(self) -> Ask | None:
        """Returns the write that had become a read, unless this read has failed, or has found nothing to delete."""
        write, self._waiting = self._waiting, None
        return write

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        if op.f == "get":
            done, read = await get(self._connection, op, self._n)
            has_context = done.type == "ok" and read.siblings.shown
            if not has_context or (self._waiting and self._waiting.f == "delete" and not read.ids):
                self._waiting = None
        else:
            content = op.value if op.f == "put" else None
            done, read = await write(self._connection, op, content, self._context(op).siblings.context)
        return self._remember_answer(done, read)

    def _remember_answer(self, done: Op, read: Read) -> Op:
        """Remembers the answer to an operation, so that later writes can use its context. Returns the completion."""
        if done.type == "ok" and read.siblings.shown:
            self._answers[done.key] = [*self._answers.pop(done.key, ()), read][-REMEMBERED:]
            if len(self._answers) > self._keys_max:
                del self._answers[next(iter(self._answers))]
        return done


class StoreWorkload(Declared, frozen=True, kw_only=True):
    """A workload whose clients read and write single keys of the store."""

    needs: tuple[str, ...] | None = ("read", "write")
    invoker_type: Callable[[Any, Any, Options], Invoker] = ContextInvoker

    def reads_only(self, op: Ask | Op) -> bool:
        return op.f == self.final_f


class MergingWorkload(StoreWorkload, frozen=True, kw_only=True):
    """A workload whose clients read a key, merge its values, and write the result back."""

    writes_by_cas = True
    usual_mistake = "`cas` with `old` = None must store the first value of a key"

    def declare(self, database: Declaration) -> dict[str, Any]:
        checker = self.checkers[0]
        found = declare_like_register(self.name, checker, database)
        if checker not in found and database.keeps_siblings and "resurrection" not in found:
            raise ValueError(
                "its last read must show every element, which needs replicas that converge: guarantee `eventual` too"
            )
        return {checker: read_level(checker, None)} | found

    def list_canary_operations(self, client: type) -> Sequence[CanaryOperations]:
        return (BY_CAS,) if has_methods(client, ("cas",)) else ()
