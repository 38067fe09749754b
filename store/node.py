"""A node: creates its parts, recovers its data, and passes the messages of peers and the requests of clients to
the right part."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from . import api, messages, validation, versions
from .antientropy import AntiEntropy
from .api import Api, BadRequest, RequestParser
from .compaction import Compaction
from .config import Config
from .coordinator import Coordinator
from .epochs import Epochs
from .eras import Eras
from .exchange import Exchange
from .forwarding import Forwarding
from .gossip import Gossip
from .hints import Hints
from .horizon import Horizon
from .invariants import Recovered
from .log import AGE, DROP, ERA, HINT, HINT_DONE, LIFE, PUT, RING, Log
from .membership import Membership, first_members
from .messages import Pong, Read, ReadDone, Write, WriteDone
from .metrics import Gauges, Metrics, expose, labels
from .notices import Notices
from .quorum import Calls, read_purpose
from .reaper import Reaper
from .replica import Replica
from .ring import Ring
from .runtime import BadMessage, Future, Runtime
from .terms import Terms, terms_of
from .timing import when


class Node:
    """One node of the store. Call `start` before passing any requests or messages to it."""

    def __init__(self, config: Config, runtime: Runtime) -> None:
        self.config = config
        self.runtime = runtime
        self.metrics = Metrics()
        self.notices = Notices(self)
        self.ring = Ring(first_members(config), config.token_ranges, config.peers)
        self.log = Log(self)
        self.compaction = Compaction(self)
        self.calls = Calls(runtime.draw("calls") >> 2)
        self.gossip = Gossip(self)
        self.epochs = Epochs(self)
        self.replica = Replica(self)
        self.horizon = Horizon(self)
        self.eras = Eras(self)
        self.hints = Hints(self)
        self.coordinator = Coordinator(self)
        self.exchange = Exchange(self)
        self.anti_entropy = AntiEntropy(self)
        self.membership = Membership(self)
        self.reaper = Reaper(self)
        self.api = Api(self)
        self.forwarding = Forwarding(self)
        self._started_ns = runtime.clock.mono_ns()

    def ring_changed(self) -> None:
        """Informs the parts of the node about a new state of the ring."""
        nodes = self.ring.nodes
        self.coordinator.forget_places()
        self.gossip.follow(nodes)
        self.horizon.ring_changed()
        self.anti_entropy.follow(nodes)

    def payloads(self) -> Iterator[bytes]:
        """Returns log payloads with everything that this node must remember."""
        yield self.epochs.payload()
        yield self.horizon.payload()
        if self.ring.version:
            yield self.membership.payload()
        yield from self.eras.payloads()
        yield from self.hints.payloads()
        yield from self.replica.payloads()

    async def start(self) -> None:
        """Recovers the data from the log, then starts all background work."""
        self.horizon.begin()
        restorers: dict[bytes, Callable[[bytes], None]] = {
            PUT: self.replica.restore,
            DROP: self.replica.restore,
            HINT: self.hints.restore,
            HINT_DONE: self.hints.restore,
            RING: self.membership.restore,
            ERA: self.eras.restore,
            LIFE: self.epochs.restore,
            AGE: self.horizon.restore,
        }
        found = await self.log.open(lambda payload: restorers[payload[:1]](payload))
        self.metrics.bad_records += found.bad_records
        self.horizon.restore_from_data()
        await self.epochs.start()
        self.runtime.net.on_message(self.handle_frame)
        self.gossip.start(self.epochs.generation)
        self.hints.start()
        self.membership.start()
        self.horizon.start()
        self.anti_entropy.start()
        self.reaper.start()
        self.compaction.start()
        self.runtime.check_invariant(Recovered())
        self.runtime.log(
            f"serving: start number {self.epochs.generation}, {len(self.replica)} keys, {len(self.hints.pending())} hints, "
            f"{found.bytes_cut} bytes of unfinished writes removed, {found.bad_records} damaged records skipped"
        )

    def terms(self) -> Terms:
        """Returns the settings that this node must share with its peers."""
        return terms_of(self.config, self.ring.version)

    async def stop(self) -> None:
        """Finishes writing the log, so that the next start can distinguish damage from unfinished writes."""
        await self.log.close()

    def handle_frame(self, src: str, frame: bytes) -> None:
        """Handles a message from a peer. Refuses it if it is invalid."""
        try:
            self._dispatch_frame(src, frame)
        except BadMessage as problem:
            self.notices.message(src, str(problem))
        finally:
            self.replica.changes.source = None

    def _dispatch_frame(self, src: str, frame: bytes) -> None:  # noqa: PLR0912  one case for each message
        known = self.membership.known
        message = validation.decode(frame, known)
        if src not in known:
            raise BadMessage(f"{src!r} is not a member of the ring")
        self.replica.changes.source = type(message).__name__, src
        self.replica.changes.incoming = message.record if type(message) is Write else b""
        if self.gossip.heard_from(src):
            self.hints.retry_now(src)
            self.anti_entropy.compare_now(src)
        match message:
            case Write():
                self._write(src, message)
            case Read():
                self._read(src, message)
            case messages.ExchangeQuestion():
                if self.membership.may_exchange(src):
                    self.exchange.handle_message(src, message)
            case messages.Answer():
                # Ignore the data of former members, because it may contain keys that have since been deleted.
                if not isinstance(message, messages.ExchangeAnswer) or self.membership.may_exchange(src):
                    self.calls.deliver_answer(src, message.id, message)
            case messages.Forward():
                self.forwarding.handle_message(src, message)
            case messages.Gossip():
                self.gossip.handle_message(src, message)
                if message.ring != self.ring.version:
                    self.membership.heard(src, message.ring)
            case messages.RingState() | messages.RingProgress() | messages.RingAsk():
                self.membership.handle_message(src, message)
            case messages.Ping():
                self.runtime.net.send(src, messages.encode(Pong(message.id)))
            case messages.Refused() | messages.ReapAsk() | messages.Reap():
                self.reaper.handle_message(src, message)

    def _write(self, src: str, message: Write) -> None:
        version = self.ring.version
        if message.ring != version and not self.membership.serves(src, message):
            return  # don't answer: the sender must first update its ring
        if self.eras.refuses(src, message):
            return
        if message.hint_for:
            durable = self.hints.store(message.hint_for, message.key, message.record)
        elif version and message.ring <= version and not self.coordinator.place(message.key).holds:
            durable = self.membership.keep_for_primaries(message.key, message.record)
        else:
            self.metrics.replica_writes += 1
            durable = self.replica.join(message.key, message.record, read_purpose(message.id))
        full = not message.hint_for and versions.full(self.replica.load(message.key), self.config)
        self._answer(durable, src, WriteDone(message.id, full))

    def _read(self, src: str, message: Read) -> None:
        if message.ring != self.ring.version and not self.membership.serves(src, message):
            return
        when(self.eras.ahead(message.key, message.era), self._answer_read, src, message)

    def _answer_read(self, src: str, message: Read) -> None:
        self.metrics.replica_reads += 1
        place = self.coordinator.place(message.key)
        record = self.coordinator.read_held_record(message.key, place)
        durable = self.coordinator.get_pending_sync(message.key, place)
        self._answer(durable, src, ReadDone(message.id, record))

    def _answer(self, durable: Future | None, src: str, answer: WriteDone | ReadDone) -> None:
        """Sends an answer once the data that it confirms is durable."""
        when(durable, self.runtime.net.send, src, messages.encode(answer))

    async def http(self, request: bytes) -> bytes:
        """Answers one complete HTTP request. Only the simulator uses this."""
        try:
            requests = RequestParser(self.config.value_bytes_max).feed(request)
        except BadRequest as problem:
            return api.encode_error(problem.status, str(problem))
        if len(requests) != 1:
            return api.encode_error(400, "send exactly one complete request at a time")
        return await self.api.handle(requests[0])

    def status(self) -> dict[str, Any]:
        """Returns the contents of the `/status` page."""
        depths = self.hints.depths()
        return {
            "node": self.config.node,
            "generation": self.epochs.generation,
            "keys": len(self.replica),
            "hinted_handoff_pending": sum(depths.values()),
            "hints_by_target": depths,
            "peers": self.gossip.view(),
            "log_bytes": self.log.size_bytes,
            "siblings_max": self.metrics.siblings(),
            "quorum_failures_per_sec": self.metrics.quorum_failures_per_second(self.runtime.clock.mono_ns()),
            "merkle_tree_build_latency_ms": self.anti_entropy.counters.build_ns / 1e6,
            "anti_entropy_lag_seconds": max(self.horizon.lags_ns().values(), default=0) / 1e9,
            "consistency_horizon_seconds": self.horizon.age_ns() / 1e9,
            "oldest_hint_seconds": self.horizon.oldest_hint_ns() / 1e9,
            "read_repairs": self.metrics.read_repairs,
            "notices": self.notices.view(),
            "counts": self.metrics.counts(),
        }

    def exposition(self) -> bytes:
        """Returns the contents of the `/metrics` page."""
        peers = self.gossip.view()
        age, build = self.horizon.age_ns() / 1e9, self.anti_entropy.counters.build_ns / 1e9
        stalled, uptime_ns = self.reaper.stalled_ns() / 1e9, self.runtime.clock.mono_ns() - self._started_ns
        lags = {labels(peer=peer): ns / 1e9 for peer, ns in sorted(self.horizon.lags_ns().items())}
        hints = {labels(target=target): count for target, count in sorted(self.hints.depths().items())}
        gauges: Gauges = {
            "consistency_horizon_seconds": ("Maximum age of differences between replicas.", age),
            "anti_entropy_lag_seconds": ("Time since the last complete exchange with a peer.", lags),
            "merkle_tree_build_seconds": ("Duration of the latest Merkle tree build.", build),
            "hinted_handoff_pending": ("Hints that wait for their primary replica.", hints),
            "keys": ("Keys on this node, tombstones included.", len(self.replica)),
            "log_bytes": ("Size of the log.", self.log.size_bytes),
            "siblings": ("Largest number of siblings in a recent response.", self.metrics.siblings()),
            "tombstones": ("Keys with only tombstones, as of the last scan.", self.reaper.tombstones()),
            "reap_stalled_seconds": ("How long tombstone removal has been blocked.", stalled),
            "peers": ("Other nodes in the ring.", len(peers)),
            "peers_up": ("Other nodes considered up.", sum(bool(peer["up"]) for peer in peers.values())),
            "peers_refused": ("Peers refused because their settings differ.", len(self.notices.peers)),
            "http_connections": ("Connected clients.", self.metrics.http_connections),
            "uptime_seconds": ("Time since the start.", uptime_ns / 1e9),
        }
        return expose(self.metrics, gauges)
