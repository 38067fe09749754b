"""The interface of a workload: its operations, its invoker, its checkers, and its life cycle."""

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from sunder.history.generator import Generator
from sunder.history.op import Process
from sunder.workloads.invoker import Invoker
from sunder.workloads.marks import is_operation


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
    of_client: Any = None
    """What `Workload.read_client` has returned."""


class Workload:
    """Decides which operations clients send, and which checkers judge the answers.

    A new workload needs the first four attributes, `operations`, `keys`, `generator` and `invoker`. The rest describes its
    life cycle, from the choice of a client to the shrinking of a failure. The defaults suit most workloads.
    """

    __slots__ = ()

    name: str
    """The name for `--workload`."""
    description: str
    """Tells what the clients do, and which bugs the workload finds. It appears in `--help` and the docs."""
    checkers: tuple[str, ...]
    """The names of the checkers that judge the history."""
    final_f: str
    """The operation that reads a key. The runner performs it on every key at the end, with `meta.final`."""

    has_clients: bool = True
    """Whether sunder's clients send the operations. Otherwise, its participants run commands in the user's containers."""
    can_pause: bool = True
    """Whether the clients can rest between two rounds. Otherwise, a run is one round."""
    needs_leader: bool = False
    """Whether all its clients follow the leader, if some of the database's clients do."""
    empty_at_first: bool = False
    """Whether its keys begin without a value and may have any name, so that a run can add a suffix to them."""
    generation_operations_max: int = 0
    """If clients can move to new keys at any time, the most operations for ten keys (workloads/keys.py). Otherwise 0."""
    values_grow: bool = False
    """Whether each operation on a key costs more than the one before, so that keys must retire even in a run of a minute."""
    calls_per_operation: int = 1
    """About how many requests one operation makes."""

    @property
    def operations(self) -> tuple[str, ...]:
        """The names (`f`) of the operations that clients perform. All except `final_f` are writes. The value of each
        write is a unique integer."""
        raise NotImplementedError

    def keys(self, options: Options) -> list[str]:
        """Returns all keys that the clients use."""
        raise NotImplementedError

    def generator(self, options: Options) -> Generator:
        """Returns the generator of the clients' operations. It need not end, because the run has a time limit.

        The harness also uses this generator after the heal: a new client then performs a few operations on a new key, to
        show that the system works again.
        """
        raise NotImplementedError

    def invoker(self, connection: Any, process: Process, options: Options) -> Invoker:
        """Returns an invoker that uses this connection.

        `connection` is a `Connection`, or `Operations` if the system performs the workload's operations directly.
        """
        raise NotImplementedError

    # Before the run. `test`, `database`, `cluster` and `client` are a `sunder.Test`, and so on.

    @property
    def methods(self) -> tuple[str, ...]:
        """The methods that a client needs. If there are none, a database must name the workload in `workloads`."""
        return ()

    def accepts(self, client: type) -> bool:
        """Whether the methods of this class of clients show that it can run the workload."""
        return bool(self.methods) and all(
            hasattr(client, f) and not is_operation(client, f) for f in self.methods
        )

    def read_client(self, client: type) -> Any:
        """Returns what the generator must know about the class of the clients. It gets this as `Options.of_client`."""

    def find_problems(self, test: Any) -> Iterable[str]:
        """Returns the reasons why it cannot run in this test, each with what to do."""
        return ()

    def declare(self, database: Any, level: Any) -> dict[str, Any] | None:
        """Returns the guarantee for each of its checkers. `level` is its entry in `Database.guarantees`, or None.

        Raises ValueError if the level is not valid. Returns None if the level is simply the guarantee of its first checker.
        """

    async def try_out(self, cluster: Any, node: str) -> str | None:
        """Takes its step of `sunder try`, and says what worked. Raises ValueError, whose message says what did not.

        Returns None if sunder shall perform and judge its first operations instead.
        """

    # During the run

    def connect(self, cluster: Any, node: str, process: str) -> Any:
        """Returns the connection for the invoker of a process."""
        return cluster.open_connection(self.name, node, process)

    def list_participants(self) -> Sequence[type[Any]]:
        """Returns the `sunder.Participant` classes that work before, beside and after the rounds, such as its set-up."""
        return ()

    # After a failure

    def simplify(self, f: str, value: Any) -> Iterable[Any]:
        """Returns smaller values for an operation. Shrinking keeps the first with which the run still fails."""
        return ()

    def format_operation(self, f: str, key: Any, value: Any) -> str:
        """Describes an operation of a schedule in words."""
        return " ".join(str(part) for part in (f, key, value) if part is not None)
