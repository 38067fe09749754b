"""The messages between sunder and a client program (docs/reference/client-protocol.md)."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import IO, Any, Literal

import msgspec

from sunder.harness.common import limits
from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.client import Client, Node
from sunder.harness.worlds.nodes.client_processes import Process
from sunder.history.errors import ClassifiedError, DatabaseErrorClass
from sunder.workloads.connection import Compacted, Definite, Position, Siblings

LOG = "clients.log"
"""The file in the run folder with the standard error of all client programs."""

START_S = 120.0
"""The maximum time until a program has written its first line."""

PAGE = "see `sunder docs client-protocol`"

ARGUMENTS: dict[str, tuple[str, ...]] = {
    "read": ("key",),
    "write": ("key", "value"),
    "delete": ("key",),
    "cas": ("key", "old", "new"),
    "add": ("key", "amount"),
    "txn": ("steps",),
    "insert": ("key", "value"),
    "transfer": ("source", "target", "amount"),
    "balances": ("accounts",),
    "enqueue": ("key", "message"),
    "dequeue": ("key",),
    "send": ("partition", "record"),
    "poll": ("offsets",),
    "acquire": ("key",),
    "release": ("key", "token"),
    "watch": ("key", "position"),
    "stream": ("key", "position"),
    "generate": (),
    "set_up": (),
    "leader": (),
    "digest": (),
    "read_replica": ("key",),
    "replicas": ("key",),
}
"""The operations that sunder knows, each with the fields of its requests."""


class Earlier(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An argument that comes from an earlier answer, as with `sunder.earlier`."""

    earlier: str
    of: tuple[str, ...] = ()


class Operation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An operation that a program has."""

    name: str
    arguments: tuple[str, ...] | None = None
    use: Literal["api", "always", "grows", "sometimes", "maintenance"] | None = None
    values: dict[str, list[Any] | Earlier] = {}
    reads: bool = False
    concurrent: bool = True
    conditional: bool = False
    on: Literal["any", "leader", "follower"] = "any"


class Hello(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The first line of a program. The fields after `operations` are attributes of `sunder.Client`."""

    operations: list[str | Operation]
    port: int | None = None
    timeout_seconds: float | None = None
    guarantees: dict[str, Any] | None = None
    follow_leader: str | None = None
    system: str | None = None
    options: dict[str, Any] | None = None
    load: dict[str, int] | None = None
    accepted: str | dict[str, str] | None = None
    known_errors: tuple[str, ...] | None = None


class Answer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The answer to one request."""

    id: int
    type: Literal["ok", "fail", "info"]
    value: Any = None
    error: str | None = None
    error_class: DatabaseErrorClass | None = None
    disconnected: bool = False
    siblings: list[Any] | None = None
    context: Any = None
    truncated: bool = False
    position: int | None = None
    compacted: int | None = None


class Disconnected(ClassifiedError, ConnectionError):
    """The program could not send the request to the database."""


class ClientError(ClassifiedError):
    """The program does not know whether the operation has happened."""


def decode[T](line: bytes, kind: type[T], wanted: str) -> T:
    """Reads a line of a program. Raises UsageError if it is not what `wanted` describes."""
    try:
        return msgspec.json.decode(line, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as problem:
        shown = line.decode(errors="replace").strip()[:200]
        raise UsageError(
            f"the client wrote `{shown}` instead of {wanted} ({problem}): write other output to standard error, and {PAGE}"
        ) from None


def decode_hello(line: bytes) -> Hello:
    """Reads the first line of a program. Raises UsageError if it is wrong."""
    return decode(line, Hello, "the list of its operations")


class Conversation(Process):
    """A running program. It has one request at a time."""

    is_reusable = True

    def __init__(
        self, requests: IO[bytes], answers: IO[bytes], list_nodes: Callable[[], Sequence[Node]]
    ) -> None:
        self._requests, self._answers = requests, answers
        self._list_nodes = list_nodes
        self._id = 0

    def await_hello(self) -> None:
        """Waits for the first line. Ends the program and raises an exception if this fails."""
        try:
            decode_hello(limits.call_with_limit(START_S, self._read_line))
        except BaseException:
            self.end()
            raise

    def call(self, client: Client, method: str, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        fields = self._describe_connection(client, *arguments) if method == "open" else keywords
        hold = {"hold_seconds": client.hold_seconds} if client.hold_seconds else {}
        self._id += 1
        self.is_reusable = False
        with suppress(OSError):  # if the program has exited, reading its answer shows that
            self._requests.write(msgspec.json.encode({"id": self._id, "f": method, **fields, **hold}) + b"\n")
            self._requests.flush()
        answer = decode(self._read_line(), Answer, f"the answer to `{method}`")
        if answer.id != self._id:  # otherwise, a correct database could be accused of this answer
            raise UsageError(
                f"the client answered the request {self._id} (`{method}`) with the id {answer.id}: write exactly one "
                f"answer for each request, and {PAGE}"
            )
        self.is_reusable = method == "close" and answer.type == "ok"
        return interpret(method, answer)

    def _describe_connection(self, client: Client, node: Node) -> dict[str, Any]:
        return {
            "node": node._asdict(),
            "nodes": [each._asdict() for each in self._list_nodes()],
            "number": client.number,
            "options": {name: getattr(client, name) for name in client.options},
        }

    def _read_line(self) -> bytes:
        line = self._answers.readline()
        if not line.endswith(b"\n"):
            raise self.explain_end(f": see {LOG}")
        return line

    def kill(self) -> None:
        """Makes the program exit, so that a call that waits for it returns."""
        raise NotImplementedError

    def end(self) -> None:
        self.kill()
        for pipe in (self._requests, self._answers):
            with suppress(OSError):
                pipe.close()


def interpret(method: str, answer: Answer) -> Any:
    """Returns or raises what the method of a client in Python would."""
    error = " ".join((answer.error or "the client gave no reason").split())[:200]
    match answer:
        case Answer(type="info"):
            raise ClientError(error, error_class=answer.error_class)
        case Answer(type="fail", compacted=int(position)):
            raise Compacted(position)
        case Answer(type="fail"):
            refusal = Disconnected if answer.disconnected else Definite
            raise refusal(error, error_class=answer.error_class)
        case Answer(error=str(text)) if text:
            raise UsageError(
                f"the client answered `{method}` with both `ok` and the error {error!r}: answer `fail` or `info`, and {PAGE}"
            )
        case Answer(value=None) if method in (
            "cas",
            "insert",
            "transfer",
        ):  # Go's `omitempty` leaves out false
            raise UsageError(
                f"the client answered `{method}` without a value: answer true or false, and {PAGE}"
            )
        case Answer(siblings=list() as values):
            return Siblings(values, answer.context, truncated=answer.truncated)
        case Answer(position=int(position)) if method == "stream" and isinstance(answer.value or [], list):
            return [*(answer.value or ()), Position(position)]
        case Answer(position=int(position)) if method in ("write", "delete") and answer.value is not False:
            return Position(position)
        case Answer(value=None) if method in ("watch", "stream", "poll"):
            return []  # Go writes an empty list as null
        case _:
            return answer.value
