"""The interface of a workload: its operations, its invoker, and the checkers that judge the answers."""

from typing import Any, Protocol

import msgspec

from sunder.history.generator import Generator
from sunder.history.op import Process
from sunder.workloads.invoker import Invoker


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a workload. `rate` is the number of operations per second, for all clients together. `n` is the
    number of replicas of each key."""

    keys: int = 10
    rate: float = 100.0
    n: int = 3
    hold_seconds: float = 0
    """The maximum time for which clients hold a lock, or keep a transaction open."""
    streams: bool = False
    """Whether clients can keep a watch open."""
    streams_deletes: bool = False
    """Whether they can also delete keys. Their streams then deliver the deletes."""
    signatures: tuple[Any, ...] = ()
    """For the workload `api`, the `Signature` of each operation that the client marks."""


class Workload(Protocol):
    """Decides which operations clients send, and which checkers judge the answers."""

    @property
    def name(self) -> str:
        """The name for `--workload`."""
        ...

    @property
    def description(self) -> str:
        """Tells what the clients do, and which bugs the workload finds. It appears in `--help` and the docs."""
        ...

    @property
    def checkers(self) -> tuple[str, ...]:
        """The names of the checkers that judge the history."""
        ...

    @property
    def operations(self) -> tuple[str, ...]:
        """The names (`f`) of the operations that clients perform. All except `final_f` are writes. The value of each
        write is a unique integer."""
        ...

    def keys(self, options: Options) -> list[str]:
        """Returns all keys that the clients use."""
        ...

    def generator(self, options: Options) -> Generator:
        """Returns the generator of the clients' operations. It need not end, because the run has a time limit.

        The harness also uses this generator after the heal: a new client then performs a few operations on a new key, to
        show that the system works again.
        """
        ...

    def invoker(self, connection: Any, process: Process, options: Options) -> Invoker:
        """Returns an invoker that uses this connection.

        `connection` is a `Connection`, or `Operations` if the system performs the workload's operations directly.
        """
        ...

    @property
    def final_f(self) -> str:
        """The operation that reads a key. The runner performs it on every key at the end, with `meta.final`."""
        ...
