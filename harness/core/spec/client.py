"""`sunder.Client`: how clients talk to a database, written with the database's ordinary Python driver."""

import contextlib
import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Collection, Mapping, Sequence
from difflib import get_close_matches
from functools import lru_cache
from itertools import count
from typing import Any, ClassVar, NamedTuple, Self, cast

from msgspec.structs import replace

from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option, collect_options, option
from sunder.harness.common.packages import make_install_command
from sunder.harness.core.spec.transport import Transport
from sunder.history.errors import DatabaseErrorClass
from sunder.workloads.connection import Definite

SHARES = ("none", "half", "all")
"""The possible values of `Client.follow_leader`."""


NUMBERS = count(10_000)
"""The numbers of clients that do not belong to a worker, such as those that look for the leader."""


class Node(NamedTuple):
    """One node of the database, as clients see it."""

    name: str
    """The name of the node, such as `n1`."""
    address: str
    """The host name or IP address at which clients reach the node."""
    port: int
    """The port for clients."""


class Client:
    """A client of the database. Each worker has its own client, connected to one node.

    Write `open`, and a method for each operation that the database has. These methods decide which workloads can
    run (`sunder docs clients`):

        read(key)                  returns the value, or None
        write(key, value)
        delete(key)
        cas(key, old, new)         returns False if the value was not `old`
        add(key, amount)           `read` then returns the sum
        txn(operations)            returns the operations with the values that were read
        enqueue(key, message)
        dequeue(key)               returns a message, or None
        send(partition, record)    returns the offset of the record
        poll(offsets)              returns [partition, offset, record] for all records from these offsets on
        acquire(key)               returns the fencing token if there is one, or False
        release(key, token)        or without the token
        watch(key, position)       returns [position, value] for all changes of the key after this position
        stream(key, position)      a generator that keeps such a watch open, and yields lists of new changes
        generate()                 returns a new id
        set_up()                   creates tables and the like, before the run
        leader()                   returns whether this node leads, or the name or address of the leader
        digest()                   returns a digest of this node's own copy of the data, or [position, digest];
                                   if nodes store different parts, a dict with a digest for each part of this node
        read_replica(key)          like `read`, but returns what this node itself stores, and repairs nothing
        replicas(key)              returns the names or addresses of the nodes that should store the key, if not all do

    If the database keeps concurrent values, `read` returns `sunder.Siblings`, and `write` and `delete` take one more
    argument with the name `context`. If the methods have the keywords `r`, `pr`, `w`, `pw` or `ttl_seconds`, they also get
    the quorums and the lifetime that the workload has chosen.

    A client may instead have one method `perform(f, key, value)` for all workloads except `register` and `set`. It gets
    each operation as the history has it, and returns the value of its completion. It must then list its `workloads`.

    Plain methods run in a separate thread, `async` methods on the event loop. At high rates, clients run in several
    processes, so they must share nothing but the database.

    If a method raises an exception that
    `definite` lists, the operation certainly had no effect. After any other exception, the operation may have happened,
    and the client connects again. To stay connected, raise `sunder.Definite` or `sunder.Indefinite`.
    """

    definite: ClassVar[type[Exception] | tuple[type[Exception], ...]] = ()
    """The exceptions after which an operation certainly had no effect. After a ConnectionError, the client
    reconnects."""
    indefinite: ClassVar[tuple[type[Exception], ...]] = (Exception,)
    """The exceptions after which an operation may have happened. All others are bugs of the client, and spoil the run."""
    port: ClassVar[int] = 0
    """The port of the database, if its `Database` does not set one."""
    timeout_seconds: ClassVar[float] = 5.0
    """The time limit for an operation. If there is no answer by then, the outcome is unknown.
    0 means that each method limits its own time. If one does not, the run may never end."""
    guarantees: ClassVar[Mapping[str, Any]] = {}
    """What the database guarantees to this client, as in `Database.guarantees`."""
    alarm_lines: ClassVar[tuple[str, ...]] = ()
    """Regular expressions for log lines that fail the test, as in `sunder.Diagnostics`."""
    known_lines: ClassVar[tuple[str, ...]] = ()
    """Regular expressions for single alarms that are known, as in `sunder.Diagnostics`."""
    known_errors: ClassVar[tuple[str, ...]] = ()
    """Words of errors that a correct database gives without a fault, such as `("too many requests",)`."""
    workloads: ClassVar[tuple[str, ...]] = ()
    """The names of the workloads that the client can run, the default first. By default, they follow from its methods."""
    system: ClassVar[str] = ""
    """The shipped database that this client is for, such as `etcd`. Empty if you describe the database yourself."""
    options: ClassVar[Mapping[str, Option]] = {}
    """The attributes that are declared with `sunder.option`. Users can change them with `--option NAME=VALUE`.

    A class can also list options here, such as `options = {"reads": ("quorum", "one")}`. The first value is the default."""

    follow_leader: ClassVar[str] = "none"
    """How many clients connect to the leader, as some drivers do: `none`, `half` or `all`.

    Each of the other clients stays connected to one node, to test the answers of replicas and of replaced leaders.
    """

    is_on_this_machine: ClassVar[bool] = True
    """Whether the client uses this machine's network. sunder then notices if it answers without sending a packet."""

    transport: Transport
    """An HTTP connection to the node, for `async` methods. It is set before `open`, and works in the simulator too."""
    number: int = 0
    """The number of this client, which no other client has. It stays the same when the client connects again, so you can
    build names from it, such as a client id for MQTT. After a timeout, the old connection may stay open for a while."""
    hold_seconds: float = 0
    """How long the current operation should keep its transaction open. If a run has the setting `hold`, sunder chooses this time
    at random."""
    load: Any = None
    """The order and the shares of the operations. By default, the workload chooses them.

    Either a dict with the share of each operation, such as `{"enqueue": 3, "dequeue": 1}`, or a method that sunder
    calls before each operation. The method gets a `sunder.Now`. It returns a dict with shares, the name of one
    operation, an operation with its key and value, or None to wait. sunder calls the method on a separate client
    without a connection.
    """

    def __init_subclass__(cls) -> None:
        # Code that lists the members would evaluate the annotations, which may have names that only type checkers know.
        if "__annotations__" in dir(cls):
            cls.__annotations__ = get_annotations(cls, format=Format.FORWARDREF)
        if isinstance(listed := vars(cls).get("options"), dict):
            del cls.options
            for name, declared in cast("dict[str, Any]", listed).items():
                values = (
                    cast("Sequence[Any]", declared)
                    if declared and isinstance(declared, tuple | list)
                    else (declared,)
                )
                setattr(cls, str(name), declared if isinstance(declared, Option) else option("", *values))
        options = collect_options(cls)
        for name in ("definite", "indefinite"):
            if inspect.isclass(one := getattr(cls, name)):
                setattr(cls, name, (one,))
        # Any method may be an operation, so only attributes can be misspelt.
        check_attributes(
            cls,
            Client,
            own=[*options, *cls.options, *(n for n in dir(cls) if callable(getattr(cls, n, None)))],
        )
        for name in ("definite", "indefinite"):
            if not all(map(inspect.isclass, listed := getattr(cls, name))):
                raise UsageError(
                    f"{cls.__name__} has {name} = {listed!r}, but it must list exception classes"
                )
        if cls.follow_leader not in SHARES or (cls.follow_leader != "none" and not has_leader(cls)):
            raise UsageError(
                f"{cls.__name__} has follow_leader = {cls.follow_leader!r}: use {', '.join(SHARES)}, and write a method `leader`"
            )
        if has_leader(cls):
            shares = dict.fromkeys((cls.follow_leader, *SHARES))
            each = option("clients that connect to the leader", *shares)
            options["follow_leader"] = replace(each, name="follow_leader", field="follow_leader")
        cls.options = {**cls.options, **options}

    def __new__(cls, *_: Any, **__: Any) -> Self:
        client = super().__new__(cls)
        client.number = next(NUMBERS)
        return client

    def open(self, node: Node) -> Any:
        """Connects to the node. If this raises an exception, the operation counts as failed."""

    def close(self) -> Any:
        """Closes the connection. By default, closes everything that `open` has stored in this object."""
        for each in vars(self).values():
            if callable(getattr(each, "close", None)):
                with contextlib.suppress(Exception):
                    each.close()

    def classify(self, error: Exception) -> DatabaseErrorClass | None:
        """Says what kind of error an exception of another method is, such as `unavailable` or `conflict`.

        The class decides which faults can explain the error (`sunder docs error-classes`). None leaves the choice to the
        default classifier.
        """

    # A generator cannot leave the process of its client, so sunder advances streams through these two methods.

    def advance_stream(self, key: str, position: int, number: int) -> tuple[bool, Any]:
        """Returns whether the stream with this number had to be opened, and what it yields next. Only sunder calls this."""
        is_new, stream = _take_stream(self, key, position, number)
        try:
            changes = next(stream)
        except StopIteration:
            raise Definite(ENDED, error_class="disconnected") from None
        vars(self)[STREAMS][key] = number, stream
        return is_new, changes

    async def advance_async_stream(self, key: str, position: int, number: int) -> tuple[bool, Any]:
        """Like `advance_stream`, if `stream` is an `async` method."""
        is_new, stream = _take_stream(self, key, position, number)
        try:
            changes = await anext(stream)
        except StopAsyncIteration:
            raise Definite(ENDED, error_class="disconnected") from None
        vars(self)[STREAMS][key] = number, stream
        return is_new, changes


STREAMS = "_sunder_streams"
"""The attribute of a client that maps keys to its open streams. Python closes a stream when it is removed from there."""

ENDED = "the stream has ended"


def _take_stream(client: Any, key: str, position: int, number: int) -> tuple[bool, Any]:
    """Removes the key's stream from the client and returns it. Opens a new one unless it has this number."""
    streams: dict[str, tuple[int, Any]] = getattr(client, STREAMS, {})
    setattr(client, STREAMS, streams)
    known, stream = streams.pop(key, (None, None))
    return (False, stream) if known == number else (True, client.stream(key, position))


KINDS: dict[type, tuple[Any, str]] = {
    int: (int, "a whole number"),
    float: ((int, float), "a number"),
    str: (str, "text"),
    tuple: (tuple, "a tuple, such as ('a',)"),
    dict: (dict, "a dict"),
}
"""The types of values that users may set for an attribute, and a text that describes them. The key is the type of the
attribute's default."""


LIKENESS_MIN = 0.85
"""A name is taken for a misspelling of another if they are this similar, as `difflib` measures it."""


def check_attributes(cls: type, base: type, own: Collection[str], elsewhere: Mapping[str, str] = {}) -> None:
    """Raises UsageError if a user's class misspells an attribute of `base`, or sets one to a value of the wrong type.

    sunder would never read a misspelt attribute, so a guarantee could go unjudged. `own` has names that the user has
    declared. `elsewhere` has names that do not belong in such a class, each with what to do instead.
    """
    known = {name: f"did you mean `{name}`?" for name in dir(base) if name[0] != "_"}
    advice = known | {name: f"{instead}." for name, instead in elsewhere.items()}
    # Do not check short names, because they resemble too many others, such as `port` and `ports`. If one of them is
    # misspelt, usually no node starts anyway.
    distinct = [n for n in advice if (len(n) > 7 or "_" in n) and n != "replicas"]
    mixins = [each for each in cls.__mro__[1:] if each not in base.__mro__ and base not in each.__mro__]
    for name in sorted({name for each in (cls, *mixins) for name in vars(each)} - {*known}):
        is_suspect = name not in own and name.islower() and name[0] != "_"
        near = (
            [name] if name in elsewhere else is_suspect and get_close_matches(name, distinct, 1, LIKENESS_MIN)
        )
        if near:
            raise UsageError(
                f"{cls.__name__} has `{name}`, which sunder never reads: {advice[near[0]]} "
                f"If it is your own, give it another name, such as `_{name}`"
            )
    for name in vars(cls).keys() - {"__doc__"}:
        check_type(cls, name, vars(cls)[name], inspect.getattr_static(base, name, None))


def check_type(cls: type, name: str, value: object, default: object) -> None:
    """Raises UsageError if the value of an attribute does not have the type of its default."""
    accepted, wanted = KINDS.get(type(default), (object, ""))
    if not isinstance(value, (accepted, property)):
        raise UsageError(f"{cls.__name__} has {name} = {value!r}, but it must be {wanted}")


@lru_cache(256)
def takes(client: type[Client], method: str, argument: str) -> bool:
    """Whether a method of the client has an argument with this name, such as the `context` of `write`."""
    found = getattr(client, method, None)
    return callable(found) and argument in read_parameters(found)


def read_parameters(method: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    """Returns the parameters of a user's method. It does not fail at names that are imported only for type checkers."""
    return inspect.signature(method, annotation_format=Format.FORWARDREF).parameters


def has_leader(client: type[Client]) -> bool:
    """Whether clients can say which node leads."""
    return has_method(client, "leader")


def has_method(client: type[Client], name: str) -> bool:
    """Whether the client has this method. A derived class can remove one by setting it to None."""
    return callable(getattr(client, name, None))


def on_client(method: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that opens a client for a node, by default the leader, and calls `method` on that client."""

    def call(cluster: Any, node: Node | None = None) -> Any:
        return method(cluster.connect(node))

    async def call_async(cluster: Any, node: Node | None = None) -> Any:
        client = cluster.connect(node)
        return await method(await client if inspect.isawaitable(client) else client)

    return call_async if inspect.iscoroutinefunction(method) else call


def describe(problem: BaseException) -> str:
    """Returns one line of text that describes an exception.

    >>> describe(KeyError("k1")), describe(ValueError())
    ("KeyError: 'k1'", 'ValueError')
    """
    if isinstance(problem, ModuleNotFoundError) and problem.name:
        return (
            f"No module named {problem.name!r}: install its package with `{make_install_command('PACKAGE')}`"
        )
    text = " ".join(str(problem).split())[:200]
    return f"{type(problem).__name__}: {text}" if text else type(problem).__name__
