"""The HTTP API of a node. It does no I/O itself, so the simulator and the real server share it.

Clients use `GET`, `PUT` and `DELETE` on `/kv/{bucket}/{key}`. The parameters are `r`, `w`, `pr`, `pw`, `timeout_ms`,
`returnbody` and `ttl_seconds`. A read returns the header `X-Causal-Context`. The client sends this header back with its
next write. Several concurrent values are returned as status 300 with a JSON list. If too few replicas answer, the
status is 503. A write may still take effect in this case. docs/reference/store.md has the details.
"""

from __future__ import annotations

import traceback
from hmac import compare_digest
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Literal
from urllib.parse import unquote_to_bytes

import httptools
import msgspec

from . import expiry, versions
from .changes import Query
from .coordinator import Quorum, QuorumFailed
from .invariants import Acknowledged, Answered, Failed
from .membership import NotNow
from .messages import Request
from .ring import token
from .versions import BadContext, Entry, Record

if TYPE_CHECKING:
    from .node import Node

TTL_SECONDS_MAX = 100_000_000
HEAD_BYTES_MAX = 16_384
KEY_BYTES_MAX = 1_024


class Problem(Exception):
    """The request can't be carried out. Nothing was changed."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class BadRequest(Problem):
    """An invalid HTTP request. The connection must be closed."""


_HEAD_TOO_LARGE = f"the request line and headers may have at most {HEAD_BYTES_MAX} bytes"

_HEADERS_READ = frozenset((b"x-causal-context", b"authorization"))


_OTHER_PARAMETERS = frozenset(("returnbody", "ttl_seconds"))
"""Parameters that do not affect the quorum."""

_PARAMETERS = {
    "r": frozenset(("r", "pr", "timeout_ms")),
    "w": frozenset(("w", "pw", "timeout_ms")) | _OTHER_PARAMETERS,
}
"""The valid query parameters of reads (`r`) and of writes (`w`)."""


CHUNK_FRAMING_MAX = 5
"""The maximum number of extra bytes for each byte of content in a chunked body. A chunk with one byte of content
needs the most: one digit for its length, and two line breaks of two bytes each."""


class RequestParser:
    """Parses HTTP requests from a stream of bytes. After BadRequest, the parser can't be used again."""

    def __init__(self, body_bytes_max: int) -> None:
        self._body_bytes_max = body_bytes_max
        self._parser = httptools.HttpRequestParser(self)
        self._requests: list[Request] = []
        self._head_bytes = 0
        self._reset()

    def _reset(self) -> None:
        self._url = b""
        self._headers: dict[str, str] = {}
        self._headers_bytes = 0
        self._body: list[bytes] = []
        self.body_bytes = 0
        """Size of the current request's body so far."""

    def feed(self, content: bytes) -> list[Request]:
        """Adds received bytes and returns the requests that are now complete. Raises BadRequest if a request is invalid."""
        self._head_bytes += len(content)
        try:
            self._parser.feed_data(content)
        except httptools.HttpParserUpgrade as problem:
            raise BadRequest(400, "only HTTP/1.1 without upgrades is supported") from problem
        except httptools.HttpParserError as problem:
            cause = problem.__context__
            if cause is not None:
                raise cause from None
            raise BadRequest(400, "malformed HTTP request") from None
        framing = CHUNK_FRAMING_MAX * self.body_bytes
        if self._head_bytes - self.body_bytes - framing > HEAD_BYTES_MAX and not self._requests:
            raise BadRequest(431, _HEAD_TOO_LARGE)
        done, self._requests = self._requests, []
        return done

    def _count_head(self, size: int) -> None:
        """Counts bytes of the URL and the headers. Raises BadRequest if there are too many."""
        self._headers_bytes += size
        if self._headers_bytes > HEAD_BYTES_MAX:
            raise BadRequest(431, _HEAD_TOO_LARGE)

    def on_url(self, url: bytes) -> None:
        self._count_head(len(url))
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._count_head(len(name) + len(value) + 4)
        lower = name.lower()
        if lower in _HEADERS_READ:
            self._headers[lower.decode()] = value.decode("latin-1")
        elif lower == b"origin":
            # Browsers send this header. Without this check, a website could use an employee's browser to change data in the
            # company's network.
            raise BadRequest(403, "a web page sent this request; the API refuses requests from web pages")
        elif lower == b"content-length" and (len(value) > 18 or int(value) > self._body_bytes_max):
            raise BadRequest(413, f"a value may have at most {self._body_bytes_max} bytes")

    def on_body(self, body: bytes) -> None:
        self._body.append(body)
        self.body_bytes += len(body)
        if self.body_bytes > self._body_bytes_max:
            raise BadRequest(413, f"a value may have at most {self._body_bytes_max} bytes")

    def on_message_complete(self) -> None:
        try:
            path, _, query = self._url.decode("ascii").partition("?")
            pairs = dict([_pair(part) for part in query.split("&") if part]) if query else {}
        except UnicodeDecodeError:
            raise BadRequest(400, "the URL contains non-ASCII characters; percent-encode them") from None
        self._requests.append(
            Request(
                self._parser.get_method().decode(),
                path,
                pairs,
                self._headers,
                b"".join(self._body),
                self._parser.should_keep_alive(),
            )
        )
        self._reset()
        self._head_bytes = 0


def _pair(part: str) -> tuple[str, str]:
    name, _, value = part.partition("=")
    return name, value


_STATUS_LINES = {s.value: f"HTTP/1.1 {s.value} {s.phrase}\r\n".encode() for s in HTTPStatus}


def encode_response(
    status: int, body: bytes = b"", content_type: bytes = b"application/octet-stream", headers: bytes = b""
) -> bytes:
    if status == 204:
        return b"HTTP/1.1 204 No Content\r\n%b\r\n" % headers
    return b"%bContent-Type: %b\r\nContent-Length: %d\r\n%b\r\n%b" % (
        _STATUS_LINES[status],
        content_type,
        len(body),
        headers,
        body,
    )


def encode_json(status: int, value: Any, headers: bytes = b"") -> bytes:
    """Creates a JSON response. Values of type `bytes` are encoded as base64 text."""
    return encode_response(status, msgspec.json.encode(value), b"application/json", headers)


def encode_error(status: int, text: str, **more: Any) -> bytes:
    """Returns a JSON response with an error message."""
    return encode_json(status, {"error": text, **more})


BUG = "internal error, see the node's log; a write may still take effect"


def format_traceback(problem: BaseException) -> str:
    """Formats an exception with its traceback for the log."""
    return "".join(traceback.format_exception(problem)).rstrip()


class RingChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a POST to `/admin/join`, `/admin/leave` or `/admin/replace`."""

    name: str
    address: str = ""
    """The address at which the node listens for other nodes, as `host:port`."""
    dead: str = ""
    """The node to be replaced. Used only by `/admin/replace`."""


class Api:
    """Routes requests to their handlers."""

    def __init__(self, node: Node) -> None:
        self._node = node
        metrics = node.metrics
        self._timed = {
            "GET": metrics.gets,
            "PUT": metrics.puts,
            "POST": metrics.puts,
            "DELETE": metrics.deletes,
        }

    async def handle(self, request: Request, *, forwarded: bool = False) -> bytes:
        """Answers a request. Never raises. `forwarded` is true if the request came from another node."""
        try:
            if request.path.startswith("/kv/"):
                if not forwarded:
                    self._authorize(request, "client_token")
                return await self._kv(request, forwarded)
            return await self._page(request)
        except Problem as problem:
            return encode_error(problem.status, str(problem))
        except QuorumFailed as problem:
            return encode_error(503, str(problem), got=problem.got, needed=problem.needed)
        except Exception as problem:
            self._node.runtime.log(
                f"bug in answering {request.method} {request.path}: {format_traceback(problem)}"
            )
            return encode_error(500, BUG)

    async def _page(self, request: Request) -> bytes:
        match request.method, request.path.split("/")[1:]:
            case "GET", ["ping"]:
                return encode_response(200, b"pong", b"text/plain")
            case "GET", ["status"]:
                self._authorize(request, "client_token")
                return encode_json(200, self._node.status())
            case "GET", ["metrics"]:
                self._authorize(request, "client_token")
                return encode_response(200, self._node.exposition(), b"text/plain; version=0.0.4")
            case "GET", ["admin", *page]:
                self._authorize(request, "admin_token")
                return encode_json(200, self._admin(page))
            case "POST", ["admin", "join" | "leave" | "replace" as kind]:
                self._authorize(request, "admin_token")
                return await self._change(kind, request)
            case "POST", ["admin", "changes"]:
                self._authorize(request, "admin_token")
                return encode_json(200, self._node.replica.changes.report(_read_query(request.body)))
            case "GET", _:
                raise Problem(404, "no such page; try /status, /metrics, /admin/ring or /kv/{bucket}/{key}")
            case _:
                raise Problem(405, "this page supports only GET")

    def _authorize(self, request: Request, setting: str) -> None:
        """Raises Problem if the request lacks the required token. `setting` is the name of the token's setting.

        The `admin_token` is accepted for every page. If the setting is empty, no token is required.
        """
        config = self._node.config
        needed: str = getattr(config, setting)
        if not needed:
            return
        shown = request.headers.get("authorization", "").encode("latin-1")
        accepted = [f"Bearer {token}".encode() for token in (needed, config.admin_token) if token]
        if not any(compare_digest(shown, each) for each in accepted):
            raise Problem(
                401,
                f"this page needs the header `Authorization: Bearer TOKEN`, where TOKEN is the `{setting}`",
            )

    async def _change(self, kind: Literal["join", "leave", "replace"], request: Request) -> bytes:
        """Starts a membership change. Answers once this node has stored the change."""
        try:
            asked = msgspec.json.decode(request.body, type=RingChange)
        except msgspec.DecodeError as problem:
            reason = str(problem) if request.body else "the body is empty"
            raise Problem(400, f'{reason}; send {{"name": "d", "address": "host:8001"}}') from None
        membership = self._node.membership
        try:
            proposal = membership.propose(kind, asked.name, asked.address, asked.dead)
            if kind != "leave":
                address = proposal.members[asked.name]
                if not await membership.reachable(asked.name, address):
                    place = f" at {address}" if address else ""
                    raise Problem(
                        503,
                        f'no answer from {asked.name}{place}; start {asked.name} first, with "join": true '
                        f"and {self._node.config.node} among its `peers`",
                    )
                # Propose again, because the ring may have changed during the check.
                proposal = membership.propose(kind, asked.name, asked.address, asked.dead)
            durable = membership.begin(proposal)
        except NotNow as problem:
            raise Problem(409, str(problem)) from None
        await durable
        return encode_json(202, membership.view())

    async def _kv(self, request: Request, forwarded: bool) -> bytes:
        key = _key(request.path.split("/")[2:])
        clock = self._node.runtime.clock
        timed = self._timed.get(request.method)
        if timed is None:
            raise Problem(405, "keys support only GET, PUT, POST and DELETE")
        began = clock.mono_ns()
        try:
            if request.method == "GET":
                return await self._get(key, request)
            return await self._write(key, request, forwarded)
        except Problem:
            forwarded = True  # don't measure the response time of invalid requests
            raise
        except QuorumFailed:
            self._node.runtime.check_invariant(Failed(key, request))
            raise
        finally:
            if not forwarded:
                timed.observe(clock.mono_ns() - began)

    def _quorum(self, request: Request, responders: str, primaries: str, default: Quorum) -> Quorum:
        """Returns the quorum that the request asks for, with the bucket's settings as defaults."""
        if not request.query:
            return default
        for unknown in request.query.keys() - _PARAMETERS[responders]:
            known = ", ".join(sorted(_PARAMETERS[responders]))
            raise Problem(400, f"a {request.method} has no parameter {unknown[:40]!r}; it has {known}")
        if request.query.get("returnbody", "true") not in ("true", "false"):
            raise Problem(400, "returnbody must be true or false")
        if request.query.keys() <= _OTHER_PARAMETERS:
            return default
        config = self._node.config
        timeout_ms = self._number(request, "timeout_ms", config.request_timeout_ms, 1, 600_000)
        return Quorum(
            self._number(request, responders, default.responders, 1, config.n),
            self._number(request, primaries, default.primaries, 0, config.n),
            timeout_ms * 1_000_000,
        )

    def _number(self, request: Request, name: str, default: int, least: int, most: int) -> int:
        text = request.query.get(name)
        if text is None:
            return default
        if not text.isascii() or not text.isdigit() or len(text) > 9 or not least <= int(text) <= most:
            raise Problem(400, f"{name} must be a whole number from {least} to {most}, not {text[:40]!r}")
        return int(text)

    async def _get(self, key: bytes, request: Request) -> bytes:
        coordinator = self._node.coordinator
        quorum = self._quorum(request, "r", "pr", coordinator.place(key).policy.read)
        record = await coordinator.read(key, quorum)
        self._node.runtime.check_invariant(Answered(key, record, request))
        return self._record(key, record)

    async def _write(self, key: bytes, request: Request, forwarded: bool) -> bytes:
        deleted = request.method == "DELETE"
        node = self._node
        place = node.coordinator.place(key)
        quorum = self._quorum(request, "w", "pw", place.policy.write)
        ttl_seconds = self._number(request, "ttl_seconds", place.policy.ttl_seconds, 0, TTL_SECONDS_MAX)
        lww = place.lww
        token_text = request.headers.get("x-causal-context")
        if deleted and token_text is None and not lww:
            raise Problem(428, "a DELETE needs the X-Causal-Context header of an earlier read")
        try:
            context = () if token_text is None or lww else versions.decode_context(token_text, key)
        except BadContext as problem:
            raise Problem(
                400, f"X-Causal-Context is {problem}; send the context that a read of this key returned"
            ) from None
        if len(request.body) > node.config.value_bytes_max:
            raise Problem(413, f"a value may have at most {node.config.value_bytes_max} bytes")
        if not forwarded and not place.is_primary:
            outcome = await node.forwarding.forward(place, request, quorum)
            if isinstance(outcome, bytes):
                return outcome
            quorum = outcome
        if not place.is_primary and not node.membership.stays:
            raise Problem(503, "this node has left the ring and can't reach a home replica")
        if not deleted and not lww:
            if not context and not place.is_primary and node.hints.full(key):
                raise Problem(
                    409, "too many siblings; read the key and write one value with the returned context"
                )
            self._check_siblings(key, node.coordinator.get_base_record(key, place), context)
        body, ttl_ns = (b"", 0) if deleted else (request.body, ttl_seconds * expiry.SECOND)
        record = await node.coordinator.put(key, body, context, quorum, deleted=deleted, ttl_ns=ttl_ns)
        node.runtime.check_invariant(Acknowledged(key, record, request))
        if request.query.get("returnbody") == "true":
            return self._record(key, record, written=True)
        return encode_response(204)

    def _check_siblings(self, key: bytes, held: Record, context: tuple[Entry, ...]) -> None:
        """Raises Problem if a write with this context would leave too many siblings."""
        config = self._node.config
        covered = versions.counters(context)
        kept = [len(v.body) for v in held.versions if v.counter > covered.get(v.actor, 0)]
        if len(kept) >= config.siblings_max or sum(kept) > config.siblings_bytes_max:
            raise Problem(
                409,
                f"{len(kept)} siblings, {sum(kept)} bytes in total; read the key and write one value with the returned context",
            )
        if len(kept) >= config.siblings_warn:
            self._node.runtime.log(
                f"{key!r} has {len(kept)} siblings; clients should write it with the context of an earlier read"
            )

    def _record(self, key: bytes, record: Record, *, written: bool = False) -> bytes:
        """Creates the response that shows a record: its values, and the causal context for the next write."""
        live = expiry.select_live_versions(record, self._node.runtime.clock)
        metrics = self._node.metrics
        if len(live) > metrics.sibling_max:  # noqa: PLR1730  # faster than max()
            metrics.sibling_max = len(live)
        clock = record.clock
        headers = b"X-Causal-Context: %b\r\n" % versions.encode_context(clock, key) if clock else b""
        if record.truncated:
            headers += b"X-Clock-Truncated: true\r\n"
        if not live or (live[0].end is True and all(v.end is True for v in live)):
            if written:
                return encode_response(204, headers=headers)
            text = "deleted or expired" if live else "expired" if record.versions else "no such key"
            return encode_json(404, {"error": text}, headers)
        if len(live) == 1:
            return encode_response(200, live[0].body, headers=headers)
        return encode_json(300, [None if v.deleted else v.body for v in live], headers)

    def _admin(self, page: list[str]) -> Any:
        node = self._node
        match page:
            case ["ring"]:
                ring, n = node.ring, node.config.n
                ranges = {str(i): list(ring.order(i)[:n]) for i in range(ring.token_ranges)}
                return {"nodes": list(ring.nodes), "n": n, "ranges": ranges, **node.membership.view()}
            case ["preference-list", *rest]:
                key = _key(rest)
                order, n = list(node.ring.preference(key)), node.config.n
                place = {"token": f"{token(key):016x}", "range": node.ring.range_of(key)}
                return {**place, "homes": order[:n], "fallbacks": order[n:]}
            case ["replica", bucket] if bucket:
                prefix = f"{bucket}/".encode()
                return {
                    key[len(prefix) :].decode("utf-8", "replace"): _plain(record)
                    for key, record in node.replica.items()
                    if key.startswith(prefix)
                }
            case ["replica", *rest]:
                key = _key(rest)
                encoded = node.coordinator.read_held_record(key, node.coordinator.place(key))
                if not encoded:
                    raise Problem(404, "this node has no record of the key")
                return _plain(encoded)
            case ["hints"]:
                return [
                    {"target": target, "key": key.decode("utf-8", "replace"), **_plain(record)}
                    for target, key, record in node.hints.pending()
                ]
            case ["digest"]:
                return {str(r): digest for r, digest in node.replica.digests().items()}
            case ["anti-entropy"]:
                lags = {peer: ns / 1e9 for peer, ns in node.horizon.lags_ns().items()}
                return {**msgspec.structs.asdict(node.exchange.counters), "lag_seconds": lags}
            case _:
                raise Problem(404, f"GET /admin/{'/'.join(page)} is not supported")


def _read_query(body: bytes) -> Query:
    try:
        return msgspec.json.decode(body, type=Query)
    except (msgspec.DecodeError, UnicodeDecodeError) as problem:
        raise Problem(400, f'{problem}; send {{"age_ns": 1000000000, "keys": ["bucket/key"]}}') from None


def _key(parts: list[str]) -> bytes:
    """Returns the key for the last two parts of a path. Raises Problem if they are invalid."""
    if len(parts) != 2 or not all(parts) or "%2F" in parts[0].upper():
        raise Problem(400, "the path must end with /{bucket}/{key}; only keys may have slashes, as %2F")
    key = f"{parts[0]}/".encode() + unquote_to_bytes(parts[1])
    if len(key) > KEY_BYTES_MAX:
        raise Problem(400, f"bucket and key may have at most {KEY_BYTES_MAX} bytes together")
    return key


def _plain(encoded: bytes) -> dict[str, Any]:
    record = versions.decode(encoded)
    return {
        "values": [v.body for v in record.versions if not v.deleted],
        "tombstones": sum(v.deleted for v in record.versions),
        "clock": [[f"{actor:016x}", counter] for actor, counter, _ in record.clock],
        "truncated": record.truncated,
    }
