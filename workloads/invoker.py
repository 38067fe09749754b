"""An invoker turns one operation of a workload into requests of a client, and their answers into a completion."""

from collections.abc import Callable
from typing import Protocol

from sunder.history.generator import Ask
from sunder.history.op import Op
from sunder.history.recorder import Recorder


class Invoker(Protocol):
    """Serves one process, one operation at a time. It is closed when the process retires or the run ends.

    Invokers must not use asyncio, and must not await anything except the connection. If `invoke` is cancelled, it must end.
    """

    def prepare(self, op: Op) -> Op:
        """Adds what must be recorded before the request is sent, such as a put's context.

        If `op.meta` already has these fields, they must be overwritten, because in a replay they come from the original run.
        """
        ...

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        """Performs the operation. Returns `op.complete_as("ok" | "fail" | "info", ...)` for the same process and `f`.

        An exception is treated as a bug of the harness: the operation becomes `info`, and the run reports it. If an
        operation consists of several requests, the invoker records each request with `recorder.invoke` and
        `recorder.complete`, with the same process as the operation.
        """
        ...

    def close(self) -> None:
        """Closes the connection."""
        ...


def take_follow_up(invoker: Invoker | None) -> Ask | None:
    """Returns the operation that must follow the one that an invoker has just completed, such as a delete after its read.

    An invoker that has such operations returns each of them once from its method `take_follow_up`.
    """
    take: Callable[[], Ask | None] | None = getattr(invoker, "take_follow_up", None)
    return take() if take else None


Invokers = Callable[[int, str], Invoker]
"""Creates the invoker for a process and a node. It must not do any I/O: connections open at their first use."""
