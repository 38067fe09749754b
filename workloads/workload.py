"""The interface of a workload: its operations, its invoker, its checkers, and its life cycle."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.registry import CHECKERS, list_level_names, read_level
from sunder.history.generator import Ask, Generator
from sunder.history.op import Op, Process
from sunder.workloads.canaries import CanaryOperations, Signal
from sunder.workloads.connection import Content
from sunder.workloads.invoker import Invoker
from sunder.workloads.marks import is_operation

KEYWORDS: dict[str, tuple[str, ...]] = {
    "get": ("r", "pr"),
    "put": ("w", "pw", "ttl_seconds"),
    "delete": ("w", "pw"),
}
"""The fields of each operation's `meta` that go to the database, if the client's method takes them."""


class Requests(msgspec.Struct, frozen=True, kw_only=True):
    """What a client can send to a store of single keys. The defaults describe the built-in store."""

    contexts: bool = True
    """Whether a write names the values that it replaces."""
    deletes: bool = True
    keywords: Mapping[str, tuple[str, ...]] = msgspec.field(default_factory=KEYWORDS.copy)
    """Those of KEYWORDS that the client takes."""
    weak_quorums: bool = True
    """Whether a request may ask fewer replicas than usual. The checkers must then know what such a request guarantees."""
    reads_for_context: bool = False
    """Whether a client that lacks the context for a write reads the key, and then writes it."""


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
    requests: Requests = Requests()
    of_client: Any = None
    """What `Workload.read_client` has returned."""


class Declaration(NamedTuple):
    """What a database says about itself, as far as this decides what its answers must be."""

    client: type
    nodes: int
    levels: Mapping[str, Any]
    """The entries of `Database.guarantees` and `Client.guarantees`, by workload."""
    keeps_siblings: bool
    replicas_agree: bool
    compares_replicas: bool
    """Whether sunder can read this workload's keys through every node, and so judge their convergence."""
    orders_by_clocks: bool = False
    """Whether the database excludes faults on clocks, and so says that wall clocks order its writes."""


Perform = Callable[[int, Ask], Awaitable[Op]]
"""Sends an operation straight to the client with this number, and returns its completion."""


def has_methods(client: type, names: Iterable[str]) -> bool:
    """Whether a class of clients has all these methods. Operations of the workload `api` do not count."""
    return all(hasattr(client, f) and not is_operation(client, f) for f in names)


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

    needs_leader: bool = False
    """Whether all its clients follow the leader, if some of the database's clients do."""
    empty_at_first: bool = False
    """Whether its keys begin without a value and may have any name, so that a run can add a suffix to them."""
    generation_operations_max: int = 0
    """If clients can move to new keys at any time, the most operations for ten keys (workloads/keys.py). Otherwise 0."""
    values_grow: bool = False
    """Whether each operation on a key costs more than the one before, so that keys must retire even in a run of a minute."""
    allows_large_values: bool = False
    """Whether the database only stores and compares its numbers, so that long text can stand for them (large_values.py)."""
    calls_per_operation: int = 1
    """About how many requests one operation makes."""
    priority: int = 0
    """If a client can run several workloads, the one with the highest priority is its default."""
    campaign_weight: int = 1
    """How much time it gets in a campaign, in relation to the others. It should be higher if its checkers see more."""
    content: Content = Content()
    """What a read of a key returns. sunder checks the client's answers against it."""
    writes_by_cas: bool = False
    """Whether a `put` that follows a `get` becomes a compare-and-set, if the database has no contexts."""
    watches: bool = False
    """Whether its clients watch keys. They then get streams, and their writes may return a `sunder.Position`."""
    usual_mistake: str = ""
    """What `sunder try` advises if one of its operations never succeeds."""
    has_model: bool = False
    """Whether a user's model defines its operations. They are then methods of the client, and any of them may change data."""
    canary_operations: tuple[CanaryOperations, ...] = ()
    """The ways to change and read a new key. They prove that the cluster has formed, and that a restore took effect."""
    proves_recovery: bool = False
    """Whether its own participant repeats its operations after the heal, so that the runner need not."""
    may_ignore_key: bool = False
    """Whether clients may ignore the key in a run with one key. A canary would then change the workload's data."""

    @property
    def operations(self) -> tuple[str, ...]:
        """The names (`f`) of the operations that clients perform. All except `final_f` are writes. The value of each
        write is a unique integer."""
        raise NotImplementedError

    def keys(self, options: Options) -> list[str]:
        """Returns all keys that the clients use."""
        raise NotImplementedError

    @property
    def has_transactions(self) -> bool:
        """Whether `final_f` can read and write several keys. The generator then makes up more keys as it goes."""
        return False

    def make_read(self, key: Any, options: Options) -> Ask:
        """Returns the operation that reads a key before the end of the run."""
        return Ask(self.final_f, key)

    def reads_only(self, op: Ask | Op) -> bool:
        """Whether an operation changes nothing, so that it may be sent again."""
        return op.f == self.final_f

    def generator(self, options: Options) -> Generator:
        """Returns the generator of the clients' operations. It need not end, because the run has a time limit.

        The harness also uses this generator after the heal: a new client then performs a few operations, to show that
        every kind works again.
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
        return bool(self.methods) and has_methods(client, self.methods)

    def adapt(self, requests: Requests) -> Workload:
        """Returns the workload that a test runs with such a client. Override this if its traits depend on the client."""
        return self

    def read_client(self, client: type) -> Any:
        """Returns what the generator must know about the class of the clients. It gets this as `Options.of_client`."""

    def list_files(self, client: type) -> Sequence[Path]:
        """Returns the user's files that it reads for this class of clients. A run folder keeps copies of them."""
        return ()

    def find_problems(self, test: Any) -> Iterable[str]:
        """Returns the reasons why it cannot run in this test, each with what to do."""
        return ()

    def declare(self, database: Declaration) -> dict[str, Any]:
        """Returns the guarantee for each of its checkers. Raises ValueError if the database's level is not valid.

        By default, the level is the guarantee of its first checker.
        """
        checker, level = self.checkers[0], database.levels.get(self.name)
        if level is None and CHECKERS[checker].usual_level is None:
            advice = f'add `guarantees = {{"{self.name}": LEVEL}}` to a class derived from sunder.Database'
            raise ValueError(f"{advice}, with one of {list_level_names(checker)}")
        return {checker: read_level(checker, level)}

    def list_canary_operations(self, client: type) -> Sequence[CanaryOperations]:
        """Returns those `canary_operations` that suit this class of clients, the most likely one first."""
        return self.canary_operations

    def make_signal(self, options: Options, guarantees: Mapping[str, Any]) -> Signal | None:
        """Returns what the controls may do with its own data. By default, they use only `canary_operations`."""
        return None

    async def try_client(self, perform: Perform, guarantees: Mapping[str, Any]) -> None:
        """Looks in `sunder try` for mistakes that its first operations would not explain. Raises ValueError with advice."""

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
