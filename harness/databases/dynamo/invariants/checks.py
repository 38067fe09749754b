"""Checks each invariant of the built-in store at the moment when a node relies on it.

Most checkers judge the end of a run. By then, the store has repaired most damage. The simulator can see what every node
stores at any time, so it finds the damage before the repair. `Invariants` has one method for each invariant
(store/invariants.py). The first line of the method says what must be true.

A check changes nothing in the run. If a fault may have destroyed copies a moment ago, the invariant is not judged.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from itertools import islice
from typing import cast

import msgspec

from sunder.harness.databases.dynamo.invariants.copies import (
    Copies,
    find_primaries,
    missing,
    payloads,
    setting,
)
from sunder.harness.databases.dynamo.invariants.horizons import KEYS_MAX, Horizons
from sunder.harness.databases.dynamo.invariants.truncations import Truncations
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history import plural
from sunder.store import invariants, versions
from sunder.store.node import Node
from sunder.store.versions import EMPTY, Record, Version
from sunder.workloads.body import id_of

RECENTLY_NS = 10_000_000_000
"""After a fault that destroys data, missing copies are not reported during this time."""

NEEDLESS_MAX = 4
"""How many requests of a run may fail although they could reach enough nodes. In a correct store, such needless
failures are rare.
"""

SUCCESSES_PER_FAILURE = 5_000
"""The number of successful requests for which one more needless failure is allowed."""

REPORTED_MAX = 10
"""The maximum number of broken invariants of one kind that a history contains."""


class Broken(msgspec.Struct, frozen=True, kw_only=True):
    """An invariant that did not hold when a node reported it."""

    kind: str
    """The kind of anomaly (checkers/dynamo/invariants.py)."""
    node: str
    key: str | None = None
    ids: tuple[int | str, ...] = ()
    """The ids of the affected writes."""
    why: str
    stored: dict[str, str] = {}
    """What each node stored for the key, in words."""


class Written(msgspec.Struct, frozen=True):
    """An acknowledged write that no later acknowledged write has replaced."""

    record: Record
    w: int
    at_ns: int
    replaced: tuple[str, ...]
    """The nodes that had been replaced before this write."""
    ring: int
    """The version of the coordinator's ring."""
    is_on_primaries: bool
    """Whether W primary replicas had the write themselves, without hints."""
    seen_ns: dict[str, int]
    """When a check first saw the write on each node."""


class Invariants:
    """Checks the invariants of all nodes in one simulated world."""

    def __init__(self, world: SimWorld) -> None:
        self._machines = machines = world.machines
        self._reachability = world.reachability
        self._now_ns = lambda: world.loop.now_ns
        self._copies = Copies(machines)
        self.nodes = self._copies.nodes
        self._horizons = Horizons(machines, self.nodes)
        self._truncations = Truncations()
        self.report: Callable[[Broken], None] = lambda broken: None
        """A function that is called for each broken invariant."""
        self._reported = Counter[str]()
        self._written: dict[bytes, list[Written]] = {}
        self._deleted_ns: dict[bytes, int] = {}
        """For each key, the time at which a node last deleted a copy or a hint."""
        self._recovered_ns: dict[str, int] = {}
        self._checked_ns: dict[str, int] = {}
        self._succeeded = 0
        """How many requests have succeeded."""
        self._needless = 0
        """How many requests failed although they could reach enough nodes."""

    def check(self, name: str, invariant: invariants.Invariant) -> None:
        """Checks an invariant that the node `name` reports now."""
        match invariant:
            case invariants.Acknowledged():
                self._check_write(name, invariant)
            case invariants.Answered():
                self._check_read(name, invariant)
            case invariants.Failed():
                self._check_failure(name, invariant)
            case invariants.HintDeleted():
                self._hint_deleted(name, invariant)
            case invariants.Fetched():
                self._check_fetch(name)
            case invariants.CopyDeleted():
                self._copy_deleted(name, invariant)
            case invariants.TombstoneRemoved():
                self._tombstone_removed(name, invariant)
            case invariants.ClockShortened():
                self._clock_shortened(name, invariant)
            case invariants.DiskChecked():
                self._disk_checked(name)
            case invariants.Recovered():
                self._check_recovery(name)
                self._horizons.note_start(name, self._now_ns())
            case _:
                raise AssertionError(invariant)
        # A node publishes its consistency horizon continuously, so no report triggers this check. It runs here, because
        # a separate timer would change the run.
        if self._horizons.is_due(self._now_ns()):
            self._horizons_shown()

    # Requests

    def _check_write(self, name: str, write: invariants.Acknowledged) -> None:
        """At least PW primary replicas have the write themselves. At least W have it, or another node keeps a durable hint
        for them.
        """
        self._succeeded += 1
        node, key, record = self.nodes[name], write.key, write.record
        query = write.request.query
        w, pw = (int(query.get(quorum) or setting(node, key, quorum)) for quorum in ("w", "pw"))
        value = [v for v in record.versions if not v.deleted and v.body == write.request.body]
        if len(value) == 1:
            self._truncations.note_write(write, value[0])
        self._check_siblings(name, key, record)
        is_on_primaries, seen_ns = True, dict[str, int]()
        for group in find_primaries(node, key):
            have: list[str] = []
            for primary in self._copies.put_synced_first(group, key):
                if len(have) < max(w, pw) and self._copies.has(primary, key, record):
                    have.append(primary)
                    seen_ns[primary] = self._now_ns()
            if len(have) < pw and not node.ring.version and not self._is_excused(name):
                self._report_broken("unsafe-write", name, key, value, f"{_only(have)} (PW={pw})")
            if len(have) >= w:
                continue
            is_on_primaries = False
            hints = {
                primary: self._copies.hinting(primary, key, record)
                for primary in group
                if primary not in have
            }
            served = [*have, *(primary for primary, nodes in hints.items() if nodes)]
            # Several hints on one node count as one copy, because a single fault can destroy them.
            copies = {*have, *(node for nodes in hints.values() for node in nodes)}
            if min(len(served), len(copies)) < w and not self._is_excused(name):
                self._report_broken("unsafe-write", name, key, value, f"{_only(sorted(copies))} (W={w})")
        later = [each for each in self._written.get(key, ()) if missing(node, key, record, each.record)]
        self._written[key] = [
            *later,
            Written(
                record,
                w,
                self._now_ns(),
                node.ring.state.replaced,
                node.ring.version,
                is_on_primaries,
                seen_ns,
            ),
        ]

    def _check_read(self, name: str, read: invariants.Answered) -> None:
        """If read repair is blocking, R nodes have the result or a newer value."""
        self._succeeded += 1
        node, key, record = self.nodes[name], read.key, read.record
        self._check_siblings(name, key, record)
        if not record.versions or setting(node, key, "read_repair") != "blocking":
            return
        r = int(read.request.query.get("r") or setting(node, key, "r"))
        have: list[str] = []
        # A node that is leaving may have answered the read, and have dropped out of the order since.
        order = [*dict.fromkeys((*node.ring.order(node.ring.range_of(key)), *self.nodes))]
        for other in self._copies.put_synced_first(order, key):
            if self._copies.holds(other, key, record):
                have.append(other)
                if len(have) >= r:
                    return
        have.sort(key=order.index)
        # A node may have delivered and deleted its hint since it answered the read.
        deleted_ns = self._deleted_ns.get(key, -RECENTLY_NS)
        if self._now_ns() - deleted_ns >= RECENTLY_NS and not self._is_excused(name):
            self._report_broken("unrepaired-read", name, key, record.versions, f"{_only(have)} (R={r})")

    def _check_siblings(self, name: str, key: bytes, record: Record) -> None:
        """A truncated record has a value beside the one that replaced it only if a clock has lost the value's entry."""
        if needless := self._truncations.list_needless_siblings(key, record):
            self._report_broken("needless-sibling", name, key, needless, "no clock has lost its entry")

    def _check_failure(self, name: str, failed: invariants.Failed) -> None:
        """A request should rarely fail if its coordinator could reach enough nodes for the whole time."""
        node, key, query = self.nodes[name], failed.key, failed.request.query
        config, reads = node.config, failed.request.method == "GET"
        timeout_ms = int(query.get("timeout_ms") or config.request_timeout_ms)
        # These failures are not bugs: after a membership change, nodes may refuse requests, and with a short timeout,
        # fallback nodes are asked too late.
        if node.ring.version or 3 * config.replica_timeout_ms > timeout_ms:
            return
        members = node.ring.order(node.ring.range_of(key))  # a spare node stores nothing until it has joined
        in_reach = self._reachability.find_reachable(name, timeout_ms * 1_000_000)
        reached = [each for each in members if each in in_reach]
        reached_primaries = [primary for primary in find_primaries(node, key)[0] if primary in reached]
        quorums = (
            int(query.get(each) or setting(node, key, each))
            for each in (("r", "pr") if reads else ("w", "pw"))
        )
        any_, primaries = quorums
        # Fallback nodes without a copy cannot know whether the key exists. So they count for a read only if some
        # reachable node had a copy during the whole request.
        known = self._has_held(reached, key, self._now_ns() - timeout_ms * 1_000_000)
        counted = (
            reached if config.sloppy and config.hinted_handoff and (known or not reads) else reached_primaries
        )
        if len(counted) < any_ or len(reached_primaries) < primaries:
            return
        self._needless += 1
        allowed = NEEDLESS_MAX + self._succeeded // SUCCESSES_PER_FAILURE
        if self._needless > allowed and not self._reported["needless-failures"]:
            self._report_broken("needless-failures", name, None, (), plural.count(self._needless, "request"))

    def _has_held(self, nodes: Collection[str], key: bytes, since_ns: int) -> bool:
        """Whether one of the nodes has a write of the key, and a check already saw it there before `since_ns`.

        The time of the write itself is not enough, because a partition may have delayed the copy.
        """
        seen_ns = [
            written.seen_ns.setdefault(node, self._now_ns())
            for written in self._written.get(key, ())
            for node in nodes
            if self._copies.holds(node, key, written.record)
        ]
        return any(each < since_ns for each in seen_ns)

    # Copies that a node gives up

    def _hint_deleted(self, name: str, hint: invariants.HintDeleted) -> None:
        """The hint's target has the value or a newer one, or another hint for the target still exists. If the target is
        no longer a primary replica, the same is true for each current primary replica instead.
        """
        target, key, record = hint.target, hint.key, versions.decode(hint.record)
        self._deleted_ns[key] = self._now_ns()
        if self.nodes[name].hints.frozen or self._copies.has(target, key, record):
            return
        if self._copies.hinting(target, key, record):
            return
        without = target
        for view in self.nodes.values():
            members = view.ring.state.members
            current = {
                primary for group in find_primaries(view, key) for primary in group if primary in members
            }
            if target in current:
                continue
            unserved = [
                primary
                for primary in sorted(current)
                if not self._copies.has(primary, key, record)
                and not self._copies.hinting(primary, key, record)
            ]
            if not unserved:
                return
            without = unserved[0]
        if not self._may_be_destroyed(name):
            held = self.nodes[without].replica.record(key)
            lost = missing(self.nodes[name], key, held, record)
            why = "has neither this value nor a newer one" if lost else "has not synced it to its disk yet"
            self._report_broken("lost-hint", name, key, lost or record.versions, f"{without} {why}")

    def _check_fetch(self, name: str) -> None:
        """A new primary replica has each write that W old primary replicas had before the membership change."""
        node = self.nodes[name]
        for key, writes in self._written.items() if not self._is_excused(name) else ():
            old, new = (*find_primaries(node, key), ())[:2]
            for written in writes if name in new and name not in old else ():
                lost = missing(node, key, node.replica.record(key), written.record)
                before = (
                    written.is_on_primaries
                    and written.w >= node.config.w
                    and written.ring < node.ring.version
                )
                if lost and before and self._lasts(written, node):
                    self._report_broken("incomplete-move", name, key, lost, "")

    def _copy_deleted(self, name: str, copy: invariants.CopyDeleted) -> None:
        """Each acknowledged write of the key still has W copies on the members. Hints count as copies."""
        node, key = self.nodes[name], copy.key
        self._deleted_ns[key] = self._now_ns()
        for written in self._written.get(key, ()) if not node.hints.frozen else ():
            values = tuple(v for v in written.record.versions if not v.deleted)
            record = msgspec.structs.replace(written.record, versions=values)
            others = [each for each in node.ring.nodes if self._copies.holds(each, key, record)]
            if len(others) < written.w and self._lasts(written, node) and not self._is_excused(name):
                self._report_broken("early-deletion", name, key, values, f"{_only(others)} (W={written.w})")

    def _tombstone_removed(self, name: str, removed: invariants.TombstoneRemoved) -> None:
        """No member has a value that the tombstone had replaced."""
        node, key, tombstone = self.nodes[name], removed.key, versions.decode(removed.record)
        self._horizons.forget(key)
        self._deleted_ns[key] = self._now_ns()
        self._written[key] = [
            e for e in self._written.get(key, ()) if missing(node, key, tombstone, e.record)
        ]
        # In two cases, an old value is not a bug: with last-write-wins, a later write may have an older timestamp, and
        # a disk fault may restore deleted values.
        if setting(node, key, "mode") == "lww" or any(m.damaged_ns >= 0 for m in self._machines.values()):
            return
        replaced = versions.counters(tombstone.clock)
        for other in node.ring.nodes:
            held = self.nodes[other]
            found = (*held.replica.record(key).versions, *(held.hints.record(key) or EMPTY).versions)
            old = [v for v in found if not v.deleted and v.counter <= replaced.get(v.actor, 0)]
            if old:
                self._report_broken("early-removal", name, key, old, f"{other} still has it")
                return

    def _clock_shortened(self, name: str, clock: invariants.ClockShortened) -> None:
        """The shortened vector clock still has as many entries as allowed: those of all current values, and the newest."""
        self._truncations.note_truncation(clock)
        record, most = clock.record, self.nodes[name].config.clock_entries_max
        entries = {actor for actor, _, _ in record.clock}
        needed = [version for version in record.versions if version.actor not in entries]
        live = {version.actor for version in record.versions}
        kept_ns = [wall_ns for actor, _, wall_ns in record.clock if actor not in live]
        if needed:
            self._report_broken(
                "cut-clock", name, clock.key, needed, "the clock needs the entry of this value"
            )
        elif len(entries) < most:
            why = f"only {len(entries)} of {most} allowed entries are left"
            self._report_broken("cut-clock", name, clock.key, record.versions, why)
        elif kept_ns and any(wall_ns > min(kept_ns) for _, _, wall_ns in clock.dropped):
            why = "it dropped an entry that is newer than one that it kept"
            self._report_broken("cut-clock", name, clock.key, record.versions, why)

    def _horizons_shown(self) -> None:
        """No difference between a node and another primary replica is older than the node's consistency horizon."""
        too_low = self._horizons.too_low([*islice(self._written, KEYS_MAX)], self._now_ns())
        for name, difference, why in islice(too_low, 1):
            self._report_broken("low-horizon", name, difference.key, [difference.value], why)

    # Disks

    def _disk_checked(self, name: str) -> None:
        """All damage from before the previous disk check has been repaired."""
        node, damaged_ns = self.nodes[name], self._machines[name].damaged_ns
        before_ns, self._checked_ns[name] = self._checked_ns.get(name, -1), self._now_ns()
        for segment in node.log.segments[:-1] if 0 <= damaged_ns < before_ns else ():
            if None in payloads(node.runtime.disk, segment.name, segment.size):
                self._report_broken("unrepaired-damage", name, None, (), f"{segment.name} is still damaged")
                return

    def _check_recovery(self, name: str) -> None:
        """The node has the same records and hints as before the restart, except those that were not durable yet."""
        machine, now_ns = self._machines[name], self._now_ns()
        new = cast("Node", machine.node)
        old, self.nodes[name] = self.nodes.get(name), new
        since_ns, self._recovered_ns[name] = self._recovered_ns.get(name, now_ns), now_ns
        self._checked_ns.pop(name, None)
        self._reachability.note_change()
        if old is None:
            return
        if machine.damaged_ns > since_ns:
            machine.damaged_ns = now_ns  # count the damage from now, when the node starts without the data
            return
        before, after = dict(old.replica.items()), dict(new.replica.items())
        for key in before | after:
            if before.get(key) != after.get(key) and old.log.get_pending_sync(key) is None:
                lost = missing(new, key, new.replica.record(key), old.replica.record(key))
                if lost:
                    self._report_broken("forgotten-data", name, key, lost, "which was on its disk")
                else:
                    self._report_broken("undone-change", name, key, new.replica.record(key).versions, "")
                return
        hints = set(new.hints.pending())
        for target, key, record in old.hints.pending() if not old.hints.frozen else ():
            if (target, key, record) not in hints:
                lost = versions.decode(record).versions
                self._report_broken(
                    "forgotten-data", name, key, lost, f"which it had stored as a hint for {target}"
                )
                return

    # Excuses and reports

    def _lasts(self, written: Written, node: Node) -> bool:
        """Whether no disk was destroyed and no node was replaced since this write."""
        destroyed_ns = max(machine.damaged_ns for machine in self._machines.values())
        return written.at_ns > destroyed_ns and written.replaced == node.ring.state.replaced

    def _is_excused(self, maker: str) -> bool:
        """Whether a replaced node or a destroyed disk may explain missing copies."""
        paused = self._has_resumed(maker)
        rings = [node.ring.state for node in self.nodes.values()]
        return any(ring.dead or (paused and ring.replaced) for ring in rings) or self._may_be_destroyed(maker)

    def _may_be_destroyed(self, maker: str) -> bool:
        """Whether a fault may have destroyed copies that the node `maker` relied on when it reported the invariant."""
        since_ns = -1 if self._has_resumed(maker) else self._now_ns() - RECENTLY_NS
        return any(machine.damaged_ns > since_ns for machine in self._machines.values())

    def _has_resumed(self, name: str) -> bool:
        """Whether a node was paused recently. It may then rely on outdated information."""
        return self._machines[name].resumed_ns > self._now_ns() - RECENTLY_NS

    def _report_broken(
        self, kind: str, name: str, key: bytes | None, values: Iterable[Version], why: str
    ) -> None:
        self._reported[kind] += 1
        if self._reported[kind] <= REPORTED_MAX:
            self.report(
                Broken(
                    kind=kind,
                    node=name,
                    key=None if key is None else key.partition(b"/")[2].decode("utf-8", "replace"),
                    ids=tuple(id_of(version.body) for version in values if not version.deleted),
                    why=why,
                    stored={} if key is None else self._copies.describe_key(key),
                )
            )


def _only(nodes: Collection[str]) -> str:
    return (
        f"only {' and '.join(nodes)} {'has' if len(nodes) == 1 else 'have'} it on disk"
        if nodes
        else "no node has it on disk"
    )
