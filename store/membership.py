"""Membership changes: nodes join, leave or are replaced while clients go on reading and writing.

Theory of operation. A change moves token ranges to new primary replicas. If the nodes switched to the new primary replicas
one by one, a write could reach only old primary replicas and the next read only new ones. So a change has phases. The next
phase begins only after every member has stored the current phase and finished its work. Two nodes are never more than
one phase apart, and neighbouring phases are compatible:

    phase       a write needs a quorum of    a read asks    work in this phase
    settled     the old primary replicas        the old ones
    joint       the old and the new ones     the old ones   new primary replicas fetch their data
    moved       the old and the new ones     the new ones
    settling    the new primary replicas        the new ones   former primary replicas hand over their data and delete it
    settled     the new primary replicas        the new ones

There is no leader. Any node can begin the next phase once it sees that all members are done. If two changes start at
once, the one with the larger version wins. The other one is abandoned in its first phase.
docs/decisions/membership.md has the reasons.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from . import messages, ring
from .config import NAME_RULE, Config, is_name
from .log import RING
from .messages import RingAsk, RingProgress, RingState
from .quorum import ping
from .replica import pack_payload, unpack_payload
from .ring import Change, State
from .runtime import BadMessage, Future
from .timing import Sleeper, start_task
from .transfer import Transfer

if TYPE_CHECKING:
    from .node import Node

REPEAT_NS = 200_000_000
"""Minimum time before the ring is sent to the same outdated node again."""
PING_NS = 300_000_000
PING_TIMES = 3
"""How many times a new node is pinged before it counts as unreachable. Single pings may be lost."""


class NotNow(Exception):
    """A membership change can't begin; the message says why."""


class Membership:
    """This node's part in membership changes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._config, self._runtime, self._ring = node.config, node.runtime, node.ring
        self._log, self._hints = node.log, node.hints
        self._transfer = Transfer(node)
        self._progress: dict[str, RingProgress] = {}
        """What each member last reported about the current phase."""
        self._sleeper = Sleeper(self._runtime)
        self._replaced = False
        """Whether another node has replaced this one."""
        self._sent_ns: dict[str, int] = {}
        """For each node, the time at which `_send_seldom` last sent it a message."""
        self.stays = self._config.node in self._ring.state.members
        """Whether this node is a member of the ring and is not leaving."""
        self.known = {*self._config.peers}
        """Nodes whose messages are accepted: all configured nodes, and all current and former members."""

    # Recovery and start

    def restore(self, payload: bytes) -> None:
        """Restores a RING payload from the log."""
        state, previous, replaced = unpack_payload(payload)
        before = self._ring.state
        if self._ring.adopt(ring.decode(state)):
            self._ring.previous = int.from_bytes(previous, "big")
            self._update_own_role(before)
            self._replaced = self._hints.frozen = replaced == b"1"

    def payload(self) -> bytes:
        """Returns the log payload of the current ring."""
        previous = self._ring.previous.to_bytes(8, "big")
        return pack_payload(RING, ring.encode(self._ring.state), previous, b"1" if self._replaced else b"0")

    def start(self) -> None:
        """Continues the change that was in progress when the node stopped."""
        if self._ring.version or self._config.members or self._config.join:
            self._notify()
        if self._ring.version:
            self._runtime.spawn(self._take_part(self._ring.version, None), name="membership")

    # Starting a change

    def propose(
        self, kind: Literal["join", "leave", "replace"], node: str, address: str = "", dead: str = ""
    ) -> State:
        """Returns the ring's new state at the beginning of a membership change.

        Depending on `kind`, `node` joins the ring, leaves it, or replaces the node `dead`.

        Raises NotNow if the change can't begin.
        """
        state, own = self._ring.state, self._config.node
        dead = dead if kind == "replace" else ""
        if (change := state.change) is not None:
            raise NotNow(f"{change.kind} of {change.node} is in progress (`{state.phase}`); try again later")
        if own not in state.members:
            raise NotNow(f"{own} is not a member of the ring; send the request to a node that is")
        for name in [node] if kind == "leave" else [dead] if kind == "replace" else []:
            if name not in state.members:
                raise NotNow(f"{name} is not a member")
        members = dict(state.members)
        match kind:
            case "leave":
                if len(members) <= self._config.n:
                    raise NotNow(f"N={self._config.n} needs {self._config.n} members; add another node first")
                assignment = ring.reassign_for_leave(state.assignment, node)
            case "join":
                self._check_new(state, node)
                members[node] = self._address_of(node, address, members)
                assignment = ring.reassign_for_join(state.assignment, node)
            case "replace":
                self._check_new(state, node)
                if dead == own:
                    raise NotNow(f"{dead} is running; send the request to another node, or let {dead} leave")
                del members[dead]
                members[node] = self._address_of(node, address, members)
                assignment = ring.reassign_for_replace(state.assignment, dead, node)
        replaced = (*state.replaced, dead) if dead else state.replaced
        ordered = {name: members[name] for name in sorted(members)}
        return State(
            state.epoch + 1,
            state.assignment,
            ordered,
            "joint",
            Change(kind, node, dead, assignment),
            replaced,
        )

    def begin(self, state: State) -> Future:
        """Starts a proposed change. Returns a future that is set once this node has durably stored the change."""
        durable = self._adopt(state)
        assert durable is not None, "a proposed change must be newer than the current ring"
        self._send_ring(state.members)
        return durable

    @staticmethod
    def _check_new(state: State, node: str) -> None:
        """Raises NotNow if the node can't be added to the ring."""
        if node in state.members:
            raise NotNow(f"{node} is already a member")
        if not is_name(node):
            raise NotNow(f"a node's name consists of {NAME_RULE}; got {node[:80]!r}")
        if node in state.replaced:
            # The old data of a replaced node could bring deleted keys back.
            raise NotNow(f"{node} was replaced earlier; start it with a new name and an empty disk")

    def _address_of(self, node: str, address: str, others: Mapping[str, str]) -> str:
        """Returns the address of a new node. The configured address is the default. Raises NotNow if the address
        is invalid or in use."""
        address = address or self._config.peers.get(node, "")
        if not self._config.peers.get(self._config.node):
            return address  # accept any address, because the simulator uses none
        host, _, port = address.rpartition(":")
        if not (host and port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
            raise NotNow(f"the address of {node} must be host:port; got {address!r}")
        for other, taken in others.items():
            if taken == address:
                raise NotNow(f"{address} is the address of {other}; give the address of {node}")
        return address

    async def reachable(self, node: str, address: str) -> bool:
        """Returns whether a new node answers at this address. Called before a membership change, because a wrong
        address would block the change.
        """
        known = node in self.known
        self.known.add(node)
        self._runtime.net.meet(node, address)
        for _ in range(PING_TIMES):
            if await ping(self._node, (node,), PING_NS):
                return True
        if node not in self._ring.state.members:
            if not known:
                self.known.discard(node)
            before = self._config.peers.get(node)
            if before is None:
                self._runtime.net.forget(node)
            else:
                self._runtime.net.meet(node, before)
        return False

    # Messages

    def handle_message(self, src: str, message: RingState | RingProgress | RingAsk) -> None:
        """Handles a message about the ring. Raises BadMessage if it is invalid."""
        match message:
            case RingState(encoded):
                try:
                    state = ring.decode(encoded)
                except msgspec.DecodeError as problem:
                    raise BadMessage(f"not a valid ring: {problem}") from None
                if not ring.is_sound(state):
                    raise BadMessage("an inconsistent ring")
                self._adopt(state)
            case RingAsk():
                self._send_ring([src])
            case RingProgress():
                if message.version == self._ring.version:
                    known = self._progress.get(src)
                    self._progress[src] = message
                    if known is None or known.done != message.done:
                        self._sleeper.wake()
                self.heard(src, message.version)

    def heard(self, src: str, version: int) -> None:
        """Called when a peer reports its version of the ring. Makes sure that both nodes get the newer ring."""
        if version < self._ring.version:
            self._send_ring([src])
        elif version > self._ring.version:
            self._send(src, RingAsk())

    def serves(self, src: str, message: messages.Write | messages.Read) -> bool:
        """Returns whether to answer a request from a node with another version of the ring.

        Accepts newer versions and the previous version. A node that is being replaced gets no answers.
        """
        if message.ring > self._ring.version:
            self._send_seldom(src, RingAsk())
            self._transfer.ahead = True
        else:
            self._send_seldom(src, RingState(ring.encode(self._ring.state)))
            if message.ring != self._ring.previous or src == self._ring.state.dead:
                return False
        if isinstance(message, messages.Read):
            return True
        if message.hint_for:
            return self.stays
        return self._config.node in self._ring.state.members or self._transfer.ahead

    def may_exchange(self, src: str) -> bool:
        """Returns whether a peer may exchange data, which only members of the ring may do. Sends the current ring to a
        peer that is not a member."""
        if src in self._ring.state.members:
            return True
        self._send_seldom(src, RingState(ring.encode(self._ring.state)))
        return False

    def keep_for_primaries(self, key: bytes, record: bytes) -> Future:
        """Stores a write as hints for the primary replicas. Called if this node is no longer a primary replica.

        Returns a future that is set once the hints are durable.
        """
        waiting = self.store_for_primaries(key, record)

        async def finish() -> None:
            for durable in waiting:
                await durable

        return start_task(self._runtime, finish, name="keep-for-homes")

    def _send_seldom(self, dst: str, message: messages.Message) -> None:
        now_ns = self._runtime.clock.mono_ns()
        if now_ns - self._sent_ns.get(dst, -REPEAT_NS) >= REPEAT_NS:
            self._sent_ns[dst] = now_ns
            self._send(dst, message)

    def _send(self, dst: str, message: messages.Message) -> None:
        self._runtime.net.send(dst, messages.encode(message))

    def _send_ring(self, nodes: Iterable[str]) -> None:
        for node in nodes:
            if node != self._config.node:
                self._send(node, RingState(ring.encode(self._ring.state)))

    def steady(self) -> tuple[str, ...] | None:
        """Returns all nodes of the ring, or None during a membership change."""
        return None if self._ring.state.change else self._ring.nodes

    # The phases of a change

    def _adopt(self, state: State) -> Future | None:
        """Switches to `state` if it is newer than the current one. Returns a future that is set once the state is
        durable, or None if `state` is not newer."""
        if len(state.assignment) != self._ring.token_ranges:
            self._runtime.log(
                f"ignored a ring with {len(state.assignment)} token ranges: this node's `token_ranges` is {self._ring.token_ranges}"
            )
            return None
        before = self._ring.state
        if not self._ring.adopt(state):
            return None
        self._transfer.ahead = False
        self._progress.clear()
        if state.phase == "joint":
            self._transfer.fetched.clear()
        self._runtime.log(f"ring: epoch {state.epoch}, {_summary(state)}")
        self._update_own_role(before)
        durable = self._log.append(self.payload())
        if self._config.node in before.members and self._config.node not in state.members:
            self._runtime.log("replaced: this node's data is outdated" if self._replaced else "left the ring")
        self._notify()
        self._sleeper.wake()
        self._runtime.spawn(self._take_part(self._ring.version, durable), name="membership")
        return durable

    def _update_own_role(self, before: State) -> None:
        """Checks whether this node has been added, removed or replaced since the state `before`."""
        me, state = self._config.node, self._ring.state
        self.known.update(state.members)
        if me in state.members:
            self._replaced = False
        elif me in before.members:
            self._replaced = before.leaver != me
        # A replaced node stops using its hints immediately, but deletes them only when the change is complete.
        self._hints.frozen = self._replaced

    def _notify(self) -> None:
        """Informs the network and the other parts of the node about the new ring."""
        if self._ring.version:
            for name, address in self._ring.state.members.items():
                if name != self._config.node:
                    self._runtime.net.meet(name, address)
        self.stays = self._config.node in self._ring.state.lasting()
        self._node.ring_changed()

    async def _take_part(self, version: int, durable: Future | None) -> None:
        """Performs this node's part of one phase, until the next phase begins."""
        if durable is not None:
            await durable
        state = self._ring.state
        me = self._config.node
        settled = state.phase == "settled"
        if not settled and me not in state.members:
            return
        pause_ns = self._config.gossip_interval_ms * 1_000_000
        reported: RingProgress | None = None
        while self._ring.version == version:
            waits = await self._work(state)
            if self._ring.version != version:
                return
            if settled:
                # Check again after a pause: an exchange in progress may still bring data that this node no longer
                # owns.
                await self._sleeper.sleep(pause_ns)
                continue
            progress = RingProgress(version, not waits, waits)
            if progress != reported:
                reported = self._progress[me] = progress
                for member in self._ring.nodes:
                    if member != me:
                        self._send(member, progress)
            if all(m in self._progress and self._progress[m].done for m in state.members):
                self._adopt(ring.advance_state(state))
                self._send_ring(state.members)
                return
            if await self._sleeper.sleep(pause_ns):
                reported = None  # report again: the message may have been lost

    async def _work(self, state: State) -> str:
        """Performs this node's part of a phase. Returns what the node is still waiting for, or "" if nothing."""
        missing = [m for m in state.members if m != self._config.node and m not in self._progress]
        if state.phase == "moved":
            return ""
        if missing and state.phase != "settled":
            return f"the acknowledgement of {', '.join(missing)}"
        return await (self._transfer.fetch() if state.phase == "joint" else self._hand_over(state))

    async def _hand_over(self, state: State) -> str:
        """Hands over data and hints that this node no longer owns.

        Returns what the node is still waiting for, or "" if nothing.
        """
        if self._config.node not in state.members:
            self._transfer.forget()
            if self._replaced:
                self._hints.forget_all()
            return ""
        waits = await self._transfer.hand_over()
        depths = self._hints.depths()
        if not waits and self._config.node == state.leaver and depths:
            waits = f"hints for {', '.join(sorted(depths))}"
        departed = sorted(filter(self.has_departed, depths))
        if not waits and departed:
            waits = f"hints for nodes that have left: {', '.join(departed)}"
        return waits

    # Hints for nodes that left

    def has_departed(self, target: str) -> bool:
        """Returns whether a node has left the ring.

        A replaced node counts as gone as soon as the change begins. A leaving node counts as gone once the change is
        complete.
        """
        return target not in self._ring.state.members and target != self._config.node

    def store_for_primaries(self, key: bytes, record: bytes, since_ns: int | None = None) -> list[Future]:
        """Stores a record for all current primary replicas of its key: directly on this node if it is one of them, and as
        hints for the others."""
        waiting: list[Future] = []
        for primary in self._ring.holders(self._ring.range_of(key), self._config.n):
            if primary == self._config.node:
                durable = self._node.replica.join(key, record, "hint")
                waiting += [durable] if durable is not None else []
            elif not self.has_departed(primary):
                waiting.append(self._hints.store(primary, key, record, since_ns))
        return waiting

    def view(self) -> dict[str, Any]:
        """Returns the contents of `/admin/ring`: the ring, and what a membership change is waiting for."""
        state = self._ring.state
        view: dict[str, Any] = {
            "epoch": state.epoch,
            "version": f"{self._ring.version:x}",
            "phase": state.phase,
            "members": state.members,
            "change": None,
        }
        if (change := state.change) is not None:
            view["change"] = {"kind": change.kind, "node": change.node, "dead": change.dead}
            view["waiting"] = {
                m: self._progress[m].waits if m in self._progress else "has not confirmed the current phase"
                for m in state.members
                if m not in self._progress or not self._progress[m].done
            }
        return view


def _summary(state: State) -> str:
    change = state.change
    if change is None:
        return f"settled, {len(state.members)} members"
    place = f" in place of {change.dead}" if change.dead else ""
    return f"{change.kind} of {change.node}{place}: {state.phase}"


def first_members(config: Config) -> tuple[str, ...]:
    """Returns the initial members of the ring."""
    return config.members or tuple(p for p in config.peers if not (config.join and p == config.node))
