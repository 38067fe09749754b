"""Calls the methods of a `sunder.Client` for a workload: connects, limits the time, and checks the answers."""

import asyncio
import inspect
import logging
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Generator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Protocol, cast

from sunder.checkers.health.digests import Digest
from sunder.harness.common.errors import UsageError
from sunder.harness.core.client import sockets
from sunder.harness.core.client.answer_checks import (
    WrongAnswer,
    check_answer,
    check_modelled_answer,
    has_text_for_number,
    repeats_steps,
)
from sunder.harness.core.client.classification import (
    DATA_ERRORS,
    Misclassified,
    classify,
    describe_unreadable,
)
from sunder.harness.core.client.streams import Watcher
from sunder.harness.core.spec.client import NUMBERS, STREAMS, Client, Node, describe, read_parameters, takes
from sunder.harness.core.spec.properties import Property, Violated
from sunder.harness.core.spec.running_world import Use
from sunder.harness.core.spec.transport import Transport
from sunder.history.errors import GARBLED, NO_CONNECTION, UNCHANGED, UNREADABLE
from sunder.workloads import find_workload, large_values
from sunder.workloads.connection import METHODS, Compacted, Definite, Delivery, Indefinite, Siblings, Value

NO_LEADER = f"{NO_CONNECTION}: no node says that it leads"

POLL_S = 0.05
CLOSE_S = 1.0

COMPACTIONS_MAX = 3
"""How often one watch starts again at a later position, because the database has discarded older changes."""


class _NoAnswer(Exception):
    """The time limit of an operation is over. No exception of the client's `definite` may match this one."""


class Connect(Protocol):
    """Returns a connection for sunder's own requests. `choose` gets its current node, and returns the next one."""

    def __call__(
        self, choose: Callable[[Node | None], Node | None], workload: str = "", use: Use = "hooks"
    ) -> DriverConnection: ...


class DriverConnection:
    """Implements the protocols Watches and Connection of sunder.workloads.connection with a user's `Client`."""

    def __init__(
        self,
        kind: type[Client],
        choose: Callable[[Node | None], Node | None],
        connect: Callable[[str], Transport] | None = None,
        *,
        workload: str = "",
        drained: dict[Any, list[Any]] | None = None,
        understood: set[str] | None = None,
        suffix: str = "",
        number: int | None = None,
        watcher: Watcher | None = None,
        value_bytes_max: int = 0,
    ) -> None:
        """`choose` decides which node gets the next request. It receives the node that the client is connected to, and
        returns None if no node can be used. `connect` makes the client's `transport` to a node.

        All connections of a run share the objects `drained` and `understood`. `drained` keeps the messages that an
        interrupted `drain` has already taken, so that the next `drain` can return them. `understood` contains the
        methods that have already returned a correct answer. If the workload needs new keys in each run, `suffix` is
        added to all keys. `number` becomes the number of the client. By default, each connection gets a new one.
        `watcher` has the streams that serve this client's watches, if it has any. With `value_bytes_max`, some
        numbers are sent as large values, if the workload allows that.
        """
        self.hold_ns = 0
        self._workload = find_workload(workload)
        self._contexts = takes(kind, "write", "context")
        self._compares = self._workload.writes_by_cas and not self._contexts
        self._value_bytes_max = value_bytes_max if large_values.suits(self._workload, kind) else 0
        self._connect = connect
        self._transport: Transport | None = None
        self._drained = {} if drained is None else drained
        self._understood = set[str]() if understood is None else understood
        self._suffix = suffix if self._workload.empty_at_first else ""
        self._number = next(NUMBERS) if number is None else number
        self._watcher = watcher
        self._reached: dict[str, int] = {}
        """Without streams, the position up to which watches have delivered the changes of each key."""
        self._kind = kind
        self._choose = choose
        self._client: Client | None = None
        self._connected: Node | None = None
        self._asked: Client | None = None
        self._closing: asyncio.Task[Any] | None = None
        self._thread = _Thread()
        hide_messages()

    @property
    def node(self) -> str:
        """The node that gets the next request. Empty if there is none."""
        chosen = self._choose(self._connected)
        return chosen.name if chosen else ""

    async def leader(self) -> bool | str | None:
        """Returns the answer of the client's method `leader`. Raises UsageError if its code is wrong."""
        with self._checking_code("leader"):
            return check_answer("leader", (), await self._ask("leader"))

    async def digest(self) -> Digest | dict[str, str]:
        """Returns the answer of the client's method `digest`, which may be a digest for each part of the node's data.

        Raises UsageError if its code is wrong.
        """
        try:
            answer = await self._ask("digest")
        except (Definite, Indefinite) as problem:
            self._check_code("digest", problem)
            return Digest(error=str(problem))
        checked: Any = check_answer("digest", (), answer)
        if isinstance(checked, dict):
            return {str(part): str(digest) for part, digest in cast("dict[Any, Any]", checked).items()}
        position, digest = (None, checked) if isinstance(checked, Value | None) else checked
        return Digest("" if digest is None else str(digest), position)

    async def read_replica(self, key: str) -> Siblings:
        """Returns what the node itself stores for a key. Raises UsageError if the client's code is wrong."""
        with self._checking_code("read_replica"):
            return await self._read(key, "read_replica")

    async def list_replicas(self, key: str) -> list[str]:
        """Returns the answer of the client's method `replicas`. Raises UsageError if its code is wrong."""
        with self._checking_code("replicas"):
            return [*map(str, await self._call("replicas", key))]

    async def hold(self, name: str, about: Property) -> Any:
        """Returns what the client's method says about a property.

        Raises Violated if the property does not hold, and UsageError if the method's code is wrong. Raises Indefinite
        with the class `unreadable` if the method could not handle the node's answer.
        """
        try:
            answer = await self._ask(name)
        except Indefinite as problem:
            cause = problem.__cause__
            if isinstance(cause, AssertionError) and _is_own_line(cause, self._kind):
                raise Violated(str(cause)) from None
            self._check_code(name, problem)
            if isinstance(cause, DATA_ERRORS) and _is_own_line(cause, self._kind):
                raise Indefinite(describe(cause), error_class="unreadable") from cause
            raise
        return about.read(name, answer)

    async def call(self, method: str, arguments: dict[str, Any]) -> Any:
        """Returns what an operation of the workload `api` returns. Raises UsageError if the client's code is wrong."""
        with self._checking_code(method):
            answer = await self._ask(method, **arguments)
        self._understood.add(method)
        return answer

    async def perform(self, f: str, key: Any, value: Any) -> Any:
        arguments = [key, *(each for each in (value,) if each is not None)]
        if self._workload.has_model:  # the user's model defines these operations and their results
            sent = with_suffix("", arguments, self._suffix)
            return check_modelled_answer(f, sent, await self._ask(f, *sent))
        if hasattr(self._kind, "perform"):
            return await self._pass_on(f, key, value)
        match f:
            case "get":
                return [*(await self._read(key)).values]
            case "put" if self._contexts:
                await self._call("write", key, value, None)
                answer = None
            case "cas":
                answer = await self._call(f, key, *value)
            case "transfer":
                answer = await self._call(f, value["from"], value["to"], value["amount"])
            case "txn" | "balances" | "poll" | "assign":
                answer = await self._call(f, value)
            case "generate":
                answer = await self._call(f)
            case "drain":
                answer = await self._drain(key)
            case "release":
                method: Any = getattr(self._kind, f)
                takes = len(read_parameters(method)) - 1  # some clients need no token
                answer = await self._call(f, *(key, value)[:takes])
            case _:
                answer = await self._call(METHODS.get(f, f), *arguments)
        return value if answer is None else answer

    def find_position(self, key: str, offset: int | None) -> int:
        return self._watcher.find_position(key, offset) if self._watcher else self._reached.get(key, 0)

    async def watch(self, key: str, position: int, *, is_final: bool) -> Delivery:
        if self._watcher and not is_final:
            return await self._watcher.take_changes(key, position)
        found = Delivery()
        found.changes = await _pass_compactions(partial(self.perform, "watch", key), position, found)
        self._reached[key] = max(position, found.compacted, *(at for at, _ in found.changes))
        return found

    async def read_stream(self, key: str, position: int, delivery: Delivery) -> list[Any]:
        """Returns what the stream of a delivery yields next. If it is not open, opens it at this position.

        Notes in the delivery whether this was necessary. Raises UsageError if the client's code is wrong.
        """
        stream = inspect.unwrap(cast("Any", self._kind).stream)
        is_async = inspect.isasyncgenfunction(stream)
        if not (is_async or inspect.isgeneratorfunction(stream)):
            raise UsageError(
                "`stream` is no generator: let it `yield` a list of the new changes again and again"
            )

        async def advance(after: int) -> list[Any]:
            sent = with_suffix("stream", (key, after), self._suffix)
            method = "advance_async_stream" if is_async else "advance_stream"
            with self._checking_code("stream"):
                delivery.opened, changes = await self._ask(method, *sent, delivery.stream)
            return self._read_answer("stream", sent, changes)

        return await _pass_compactions(advance, position, delivery)

    async def _pass_on(self, f: str, key: Any, value: Any) -> Any:
        """Calls the client's own `perform`, which returns the value of the completion as the history records it."""
        if self._suffix:
            raise UsageError(
                "`perform` cannot use new keys on nodes with old data: write a method for each operation"
            )
        answer = await self._ask("perform", f, key, value)
        if answer is False:
            raise Definite(f"`perform` {UNCHANGED}", error_class="unchanged")
        if f == "txn" and not repeats_steps(value, answer):
            raise Indefinite(
                f"the answer {repr(answer)[:200]} does not fit its request; {UNREADABLE}",
                error_class="unreadable",
            )
        is_list = isinstance(answer, list)
        if f == "get" and not is_list:
            raise UsageError(
                f"`perform` returned {answer!r} for `get`, but should return a list with the value, or []"
            )
        return answer

    async def _drain(self, key: Any) -> list[Any]:
        """Takes all messages from the queue. If this is interrupted, the next call returns the messages that were
        already taken.
        """
        kept = self._drained.setdefault(key, [])
        while (message := await self._call("dequeue", key)) is not None:
            kept.append(message)
        taken = [*kept]
        kept.clear()
        return taken

    async def _call(self, method: str, *arguments: Any, **wishes: int | None) -> Any:
        """Calls a method, and checks its answer. Passes those `wishes`, such as quorums, that the method takes."""
        sent = with_suffix(method, arguments, self._suffix) if self._suffix else arguments
        taken: dict[str, int] = {}
        for name, wish in wishes.items():
            if wish is not None and takes(self._kind, method, name):
                taken[name] = wish
        padded = sent
        if self._value_bytes_max and method in large_values.WRITES:
            padded = [sent[0], *(large_values.pad(each, self._value_bytes_max) for each in sent[1:])]
        answer = self._read_answer(method, sent, await self._ask(method, *padded, **taken))
        if answer is False:
            raise Definite(f"`{method}` {UNCHANGED}", error_class="unchanged")
        if method == "txn":
            keys = [key for _, key, _ in arguments[0]]
            answer = [[f, key, value] for key, (f, _, value) in zip(keys, answer, strict=True)]
        return None if answer is True else answer

    def _read_answer(self, method: str, sent: Sequence[Any], returned: Any) -> Any:
        """Returns an answer as the history records it. Raises UsageError if the client's code is wrong."""
        try:
            answer = check_answer(method, sent, returned, self._workload)
        except WrongAnswer as problem:
            # If the method has worked before, the database caused this answer, not a mistake in the client's code.
            if method not in self._understood:
                raise
            if has_text_for_number(method, returned, self._workload):
                raise Indefinite(f"{GARBLED}{problem.shown}", error_class="garbled") from None
            if method not in ("read", "read_replica") or self._workload.content.type is int:
                raise Indefinite(
                    f"{str(problem).partition(': change')[0]}; {UNREADABLE}", error_class="unreadable"
                ) from None
            return problem.shown  # no client has written this text, so the checkers will report it
        if isinstance(answer, Siblings) and not self._contexts:
            raise UsageError(
                f"`{method}` returned siblings, but no write could replace them: write `def write(self, key, value, context)`"
            )
        if answer and answer is not True:  # empty answers and True do not prove that the method is correct
            self._understood.add(method)
        return large_values.unpad(answer, self._value_bytes_max) if self._value_bytes_max else answer

    async def _ask(self, method: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Calls a method of the client. If the method raises an exception, raises Definite or Indefinite instead."""
        client = self._client
        if client is None or self._choose(self._connected) != self._connected:
            client = await self._open_client()
        client.hold_seconds = self.hold_ns / 1e9
        is_watched = client is not self._asked and client.is_on_this_machine
        first, self._asked = sockets.Call.begin() if is_watched else None, client
        try:
            answer = await self._run(getattr(client, method), *arguments, **keywords)
        except (Definite, Indefinite) as problem:
            problem.error_class = classify(problem, str(problem), client)
            raise
        except _NoAnswer as silence:
            self.close()
            limit = TimeoutError(str(silence))
            raise Indefinite(describe(limit), error_class="timeout") from limit
        except Misclassified:  # from a client in another process
            raise
        except client.definite as problem:
            error = describe(problem)
            if isinstance(problem, ConnectionError):
                self.close()
                error = f"{NO_CONNECTION}: {error}"
            raise Definite(error, error_class=classify(problem, error, client)) from None
        except client.indefinite as problem:
            self.close()
            error = describe_unreadable(problem, self._kind, method) or describe(problem)
            raise Indefinite(error, error_class=classify(problem, error, client)) from problem
        except BaseException:
            self.close()
            raise
        if first:
            first.note(method, answer)
        return answer

    async def ready(self) -> str:
        """Tries to connect. Returns "" if this succeeds, otherwise the reason why it failed.

        Raises UsageError if the client's own code is wrong, since waiting would not help.
        """
        try:
            await self._open_client()
        except Definite as problem:
            self._check_code("open", problem)
            return str(problem)
        return ""

    async def answers(self) -> bool:
        """Returns whether the node answers a read. Raises UsageError if the client's own code is wrong."""
        try:
            await self.get("ready")
        except (Definite, Indefinite) as problem:
            self._check_code("read", problem)
            return False
        return True

    @contextmanager
    def _checking_code(self, method: str) -> Generator[None]:
        """Applies `_check_code` until the method has once answered. Later, an odd answer of the database may be the cause."""
        try:
            yield
        except Indefinite as problem:
            if method not in self._understood:
                self._check_code(method, problem)
            raise

    def _check_code(self, method: str, problem: Exception) -> None:
        """Raises UsageError if an exception shows a mistake in the client's own code."""
        cause = problem.__cause__ or problem
        if isinstance(cause, UsageError):
            raise cause
        if line := _wrong_line(cause, self._kind):
            raise UsageError(f"`{method}` cannot work: {describe(cause)} ({line})") from None

    async def _read(self, key: str, method: str = "read", /, **quorum: int | None) -> Siblings:
        found = await self._call(method, key, **quorum)
        return found if isinstance(found, Siblings) else Siblings(() if found is None else (found,))

    async def get(self, key: str, **quorum: int | None) -> Siblings:
        found = await self._read(key, **quorum)
        # Without contexts, a set changes by compare-and-set. The context is then the value that the write expects.
        return Siblings(found.values, "".join(map(str, found.values))) if self._compares else found

    async def put(self, key: str, value: Value, *, context: Any = None, **wishes: int | None) -> Siblings:
        if self._contexts:
            return await self._replace("write", key, value, context, **wishes)
        if self._compares and context is not None:
            await self._call("cas", key, context or None, value)
        else:
            await self._call("write", key, value, **wishes)
        return Siblings((value,))

    async def delete(self, key: str, *, context: Any, **quorum: int | None) -> Siblings:
        if self._contexts:
            return await self._replace("delete", key, context, **quorum)
        await self._call("delete", key, **quorum)
        return Siblings()

    async def _replace(self, method: str, *arguments: Any, **wishes: int | None) -> Siblings:
        """Writes or deletes with a context. The client may return the values that the key has afterwards."""
        answer = await self._call(method, *arguments, **wishes)
        return answer if isinstance(answer, Siblings) else Siblings(shown=False)

    def close(self) -> None:
        """Closes the connection, but does not wait until it is closed. The next operation opens a new one."""
        client, self._client, self._connected = self._client, None, None
        if client is None:
            return
        # Closing a stream runs the client's code, which may block unless it is `async`.
        close_streams = vars(client).get(STREAMS, {}).clear
        if inspect.isasyncgenfunction(getattr(client, "stream", None)):
            close_streams()
        if self._transport is not None:
            self._transport.close()
        if inspect.iscoroutinefunction(client.close):
            self._closing = asyncio.get_running_loop().create_task(client.close())
            self._closing.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
            self._end_thread(close_streams)
        else:
            self._end_thread(close_streams, client.close)

    def _end_thread(self, *last_calls: Callable[[], Any]) -> None:
        self._thread.end(*last_calls)
        self._thread = _Thread()

    async def aclose(self) -> None:
        """Closes the connection. If the client's `close` is an `async` method, waits up to CLOSE_S until it has
        finished.
        """
        self.close()
        if self._closing is not None:
            await asyncio.wait([self._closing], timeout=CLOSE_S)

    async def _open_client(self) -> Client:
        node = self._choose(self._connected) or await self._await_node()
        if self._client is None or node != self._connected:
            self.close()
            self._client = client = self._kind()
            self._connected, client.number = node, self._number
            if self._connect is not None:
                client.transport = self._transport = self._connect(node.name)
            try:
                await self._run(client.open, node)
            except BaseException as problem:
                self.close()
                if isinstance(problem, Exception) and not isinstance(problem, Misclassified):
                    why = problem if isinstance(problem, _NoAnswer) else describe(problem)
                    error = f"{NO_CONNECTION}: {why}"
                    raise Definite(error, error_class=classify(problem, error, client)) from problem
                raise
        return self._client

    async def _await_node(self) -> Node:
        """Waits until there is a node to connect to. Most database drivers do the same while there is no leader."""
        try:
            async with asyncio.timeout(self._kind.timeout_seconds or None):
                while (node := self._choose(self._connected)) is None:
                    await asyncio.sleep(POLL_S)
                return node
        except TimeoutError:
            raise Definite(NO_LEADER, error_class="no-connection") from None

    async def _run(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        if inspect.iscoroutinefunction(function):
            called = function(*arguments, **keywords)
        else:
            called = self._thread.run(partial(function, *arguments, **keywords))
        if not self._kind.timeout_seconds:
            return await called
        limit = asyncio.timeout(self._kind.timeout_seconds + self.hold_ns / 1e9)
        try:
            async with limit:
                return await called
        except TimeoutError:
            if limit.expired():
                raise _NoAnswer(f"no answer in {self._kind.timeout_seconds:g} s") from None
            raise


async def _pass_compactions(
    watch: Callable[[int], Awaitable[list[Any]]], position: int, delivery: Delivery
) -> list[Any]:
    """Watches from a position on.

    If the database has compacted that position away, watches from the oldest one that it still has, and notes that
    position in the delivery.
    """
    for _ in range(COMPACTIONS_MAX):
        try:
            return await watch(max(position, delivery.compacted))
        except Compacted as refusal:
            delivery.compacted = max(delivery.compacted, refusal.position)
    return await watch(max(position, delivery.compacted))


def hide_messages() -> None:
    """Hides the log messages of drivers. If the program does not configure logging, Python prints them with `lastResort`."""
    if logging.lastResort is not None:
        logging.lastResort.addFilter(_is_worth_printing)


def _is_own_line(problem: BaseException, client: type[Client]) -> bool:
    """Whether the user's own file raised this exception, rather than a driver."""
    last = traceback.extract_tb(problem.__traceback__)[-1]
    return last.filename == getattr(sys.modules.get(client.__module__), "__file__", None)


def _is_worth_printing(record: logging.LogRecord) -> bool:
    """Returns False for log messages of database drivers. They are not needed, because the history records all lost
    connections.
    """
    return record.name.startswith("sunder.") or "-packages" not in record.pathname


class _Thread:
    """Runs blocking calls in a separate thread, one at a time.

    If a call hangs, other clients continue, and the process can still exit. A ThreadPoolExecutor would keep the process
    alive.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[asyncio.Future[Any] | None, Callable[[], Any]] | None] = SimpleQueue()
        self._started = False

    async def run(self, function: Callable[[], Any]) -> Any:
        if not self._started:
            self._started = True
            threading.Thread(target=self._work, name=sockets.THREAD, daemon=True).start()
        done = asyncio.get_running_loop().create_future()
        self._calls.put((done, function))
        return await done

    def end(self, *last_calls: Callable[[], Any]) -> None:
        """Makes these calls after the current one, and ends the thread."""
        for call in last_calls:
            self._calls.put((None, call))
        self._calls.put(None)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            done, function = call
            if done and done.cancelled():
                continue
            result = problem = None
            try:
                result = function()
            except BaseException as raised:
                # Wrap exceptions that a coroutine cannot raise, or that would cancel it.
                usable = isinstance(raised, Exception) and not isinstance(
                    raised, StopIteration | CancelledError
                )
                problem = raised if usable else RuntimeError(describe(raised))
            if done and not done.cancelled():
                with suppress(RuntimeError):  # the loop is closed
                    done.get_loop().call_soon_threadsafe(_finish, done, result, problem)


def _finish(done: asyncio.Future[Any], result: Any, problem: BaseException | None) -> None:
    if done.cancelled():
        return
    if problem is None:
        done.set_result(result)
    else:
        done.set_exception(problem)


def with_suffix(method: str, arguments: Sequence[Any], suffix: str) -> Sequence[Any]:
    """Adds the suffix to the keys in the arguments of a client's method.

    >>> with_suffix("write", ("k1", 5), "-a"), with_suffix("txn", ([["r", "x", None]],), "-a")
    (('k1-a', 5), ([['r', 'x-a', None]],))
    """
    if not suffix:
        return arguments
    if method == "txn":
        return ([[f, f"{key}{suffix}", value] for f, key, value in arguments[0]],)
    return (f"{arguments[0]}{suffix}", *arguments[1:])


def _wrong_line(problem: BaseException | None, client: type[Client]) -> str:
    """Finds a mistake in the client's own code, such as a misspelt name. Returns its file, with the line if it is known, or "" if
    there is none."""
    if not isinstance(problem, ImportError | NameError | AttributeError | TypeError):
        return ""
    if "NoneType" in str(problem):  # the cause may be a database that is still starting
        return ""
    # Skip a module's `__getattr__` at the end of the traceback. The mistake is in the line that uses the missing name.
    last = [each for each in traceback.extract_tb(problem.__traceback__) if each.name != "__getattr__"][-1]
    file = getattr(sys.modules.get(client.__module__), "__file__", None) or ""
    if last.filename == __file__:  # the client has no such method, or the method takes other arguments
        return Path(file).name
    return f"{Path(file).name}, line {last.lineno}" if last.filename == file else ""
