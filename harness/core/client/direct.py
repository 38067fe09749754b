"""Lets the interpreter send operations straight to the database's client, for keys that belong to no workload."""

import time
from collections.abc import Callable

from sunder.harness.common.errors import UsageError
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.interpreter import OwnClient, Worker
from sunder.history.generator import Ask
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads.connection import Definite, Indefinite

MISTAKES = (ImportError, NameError, AttributeError, TypeError)
"""Exceptions that show a mistake in the user's code. Repeating the call would not help."""


class _DirectInvoker:
    """Sends an operation straight to the client.

    Unlike in a workload, `fail` always means a definite refusal, so a read without an answer ends as `info`.
    """

    def __init__(self, connection: DriverConnection) -> None:
        self._connection = connection

    def prepare(self, op: Op) -> Op:
        return op

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        try:
            if op.f == "watch":
                found = await self._connection.watch(op.key, op.value, is_final=True)
                return op.complete_as("ok", found.changes)
            return op.complete_as("ok", await self._connection.perform(op.f, op.key, op.value))
        except UsageError as mistake:  # the workload reports it, with one of its own keys
            return op.complete_as("info", error=str(mistake), is_mistake=True)
        except (Definite, Indefinite) as problem:
            is_mistake = isinstance(problem.__cause__, (*MISTAKES, UsageError))
            outcome = "fail" if isinstance(problem, Definite) else "info"
            return op.complete_as(outcome, error=problem, is_mistake=is_mistake)

    def close(self) -> None:
        self._connection.close()


class DirectClient:
    """A client whose operations are not in the history. Call `close` after them."""

    def __init__(self, connect: Callable[[], DriverConnection]) -> None:
        self._errors: list[str] = []
        recorder = Recorder(None, time.monotonic_ns)
        worker = Worker(lambda _process, _node: _DirectInvoker(connect()), recorder, self._errors)
        self._client = OwnClient(worker, [""], lambda: "direct")

    async def perform(self, ask: Ask) -> Op:
        """Returns the completion of one attempt. It has `meta.is_mistake` if a mistake in the client's code caused it to
        fail, so that retrying is useless.

        Raises RuntimeError after an error of the harness, because no history would show it.
        """
        done = await self._client.perform(ask)
        if self._errors:
            raise RuntimeError(self._errors.pop())
        return done

    def close(self) -> None:
        self._client.close()
