"""Finds out when each primary replica of the built-in store got the writes that were acknowledged before a heal.

Theory of operation. Each node remembers the latest changes of its records (store/changes.py). The first poll asks every
node for its records and hints since just before the heal. Some of these versions come from writes that were
acknowledged before the heal. They are called owed: every primary replica of the key must get them. Further polls ask
only about the keys that a replica still lacks. A node reports how long ago each change happened, so neither its wall
clock nor the pauses between the polls affect the times.

The vector clocks say whether a replica has an owed version. In two cases they cannot, and the contexts of the clients'
writes decide: if a truncated clock lacks the version's actor, and if an unacknowledged write has replaced an acknowledged
one on all nodes that had it.

If all primary replicas hold the same without an owed version, and no hint has it, none of them is behind: the write is
missing. It counts as a lag only if it still arrives.

Weak spots: a write is not followed if no node has any trace of it; the checker `lost_writes` judges that. Tombstones have
no ids, so they are followed only for keys whose deletes were all acknowledged.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from sunder.harness.core.spec.inspector import Acknowledged, Lag, Source
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.databases.dynamo.probe import BUCKET, PROBE_TIMEOUT_NS, Probe
from sunder.store import versions
from sunder.store.changes import Query, Report, State
from sunder.store.ring import token
from sunder.store.steps import Cause
from sunder.store.versions import EMPTY, Record, Version

CAUSES: dict[Cause | None, str] = {
    "write": "a client's write",
    "hint": "a hint",
    "read": "a read",
    "anti-entropy": "anti-entropy",
    "transfer": "a transfer",
}

PREFIX = f"{BUCKET}/"

_ID = re.compile(rb'{"id":(\d+)[,}]')
"""The beginning of each value that a workload writes (workloads/body.py)."""


class _Answer(NamedTuple):
    """The answer of one node. The node made it at some time between `asked_ns` and `answered_ns`."""

    asked_ns: int
    answered_ns: int
    report: Report


class _Owed(NamedTuple):
    """The versions of a key that the nodes had around the heal."""

    acknowledged: Sequence[Version]
    """The latest acknowledged version of each actor. A record that covers it also covers the older ones."""
    others: Sequence[Version]
    """Later values. A replica need not have them, but it must have the acknowledged writes that they replaced."""


class Rings:
    """Remembers the primary replicas of the token ranges, for the latest version of the ring."""

    def __init__(self) -> None:
        self._version, self._primaries = -1, list[list[str]]()

    async def list_primaries(self, probe: Probe, version: int) -> Sequence[Sequence[str]]:
        """Returns the primary replicas of each token range, in order. The probe's node has this version of the ring."""
        if version != self._version:
            self._primaries, self._version = [*(await probe.ranges()).values()], version
        return self._primaries


class ChangeLogs(Source):
    looks_back = True

    def __init__(
        self,
        probes: Mapping[str, Probe],
        rings: Rings,
        now_ns: Callable[[], int],
        healed_ns: int,
        find_acknowledged: Callable[[], Acknowledged],
    ) -> None:
        super().__init__()
        self._probes, self._rings, self._now_ns = probes, rings, now_ns
        self._healed_ns, self._find_acknowledged = healed_ns, find_acknowledged
        self._first: dict[str, _Answer] = {}
        """The first answer of each node, until all members have answered."""
        self._owed: dict[str, _Owed] = {}
        self._acknowledged: Acknowledged | None = None
        self._primaries: dict[str, Sequence[str]] = {}
        self._open: dict[tuple[str, str], Lag] = {}
        """The replicas that still lack a write, by node and key."""
        self._seen_ns: dict[str, int] = {}
        """For each node, the time until which its changes are known."""
        self._first_known_ns = 0
        self._lags: list[Lag] = []
        """All lags, also those of missing writes."""
        self._held: dict[tuple[str, str], tuple[Record, int]] = {}
        """The latest record of each replica of an open key, and the time by which it had this record."""
        self._hinted: dict[str, list[str]] = {}
        """The keys for which each node has kept a hint since the heal."""
        self._equal_ns: dict[str, int] = {}
        """For each key with a missing write, the time by which its replicas were equal."""

    async def poll(self, *, is_last: bool) -> None:
        if self.known_ns is None:
            await self._begin()
        else:
            await self._ask_again()
        await self._find_missing()
        self.missing = [key.removeprefix(PREFIX) for key in self._equal_ns]
        self.lags = [lag for lag in self._lags if PREFIX + lag.key not in self._equal_ns]
        if self.known_ns is not None:
            self.known_ns = max([self._first_known_ns, *self._equal_ns.values()])

    async def _find_missing(self) -> None:
        """Finds the keys whose replicas agree without an owed version, and those in which it has turned up again."""
        equal: list[str] = []
        for key in dict.fromkeys(key for _, key in self._open):
            records = [self._held.get((node, key), (EMPTY, 0))[0] for node in self._primaries[key]]
            if any(self._has_all(key, each, self._owed[key]) for each in records):
                self._equal_ns.pop(key, None)
            elif key not in self._equal_ns and len({frozenset(each.versions) for each in records}) == 1:
                equal.append(key)
        asked = {node: keys for node, keys in self._hinted.items() if not {*keys}.isdisjoint(equal)}
        for node, answer in (await self._ask(asked, only_changes=False)).items():
            self._hinted[node] = [*answer.report.hints]
        for key in equal:
            if not any(key in keys for keys in self._hinted.values()):
                self._equal_ns[key] = max(
                    self._held.get((node, key), (EMPTY, 0))[1] for node in self._primaries[key]
                )
        still_open = {key for _, key in self._open}
        self._equal_ns = {key: at_ns for key, at_ns in self._equal_ns.items() if key in still_open}

    async def _ask_again(self) -> None:
        wanted: dict[str, dict[str, None]] = {}
        for _, key in self._open:
            for node in self._primaries[key]:
                wanted.setdefault(node, {})[key] = None
        answers = await self._ask({node: [*keys] for node, keys in wanted.items()}, only_changes=True)
        self._acknowledged = None
        self._follow(answers)

    async def _begin(self) -> None:
        """Finds the owed versions, and the replicas that lacked them. This needs one answer from each member."""
        written = self._find_acknowledged().keys
        keys = None if written is None else [PREFIX + key for key in written]
        answers = self._first
        answers |= await self._ask(
            {node: keys for node in self._probes if node not in answers}, only_changes=False
        )
        self.silent = tuple(node for node in self._probes if node not in answers)
        if not answers:
            return
        newest = max(answers, key=lambda node: answers[node].report.ring)
        try:
            ranges = await self._rings.list_primaries(self._probes[newest], answers[newest].report.ring)
        except Refused, Silence:
            del answers[newest]  # its ring may have changed by the next attempt
            self.silent += (newest,)
            return
        members = set[str]().union(*ranges)
        self.silent = tuple(node for node in self.silent if node in members)
        if not members <= answers.keys():
            return
        answers, self._first = {node: answers[node] for node in self._probes if node in members}, {}
        acknowledged = self._acknowledged = self._find_acknowledged()
        self._owed = _find_owed([answer.report for answer in answers.values()], acknowledged)
        for key in self._owed:
            self._primaries[key] = ranges[token(key.encode()) * len(ranges) >> 64]
            for node in self._primaries[key]:
                self._open[node, key] = Lag(node, key.removeprefix(PREFIX), self._healed_ns)
        self.nodes = tuple(answers)
        self._hinted = {node: [*answer.report.hints] for node, answer in answers.items()}
        self.known_ns = self._first_known_ns = max(
            self._healed_ns, *(each.answered_ns - each.report.age_ns for each in answers.values())
        )
        self._follow(answers)

    async def _ask(self, keys: Mapping[str, list[str] | None], *, only_changes: bool) -> dict[str, _Answer]:
        """Asks each node about its keys. Leaves out the nodes that do not answer."""

        async def ask(node: str) -> _Answer | None:
            asked_ns = self._now_ns()
            # The node measures the age from the arrival of the request. The request may take up to its timeout to
            # arrive, so add the timeout.
            age_ns = asked_ns - self._seen_ns.get(node, self._healed_ns) + PROBE_TIMEOUT_NS
            try:
                report = await self._probes[node].changes(Query(age_ns, keys[node], only_changes))
            except Refused, Silence:
                return None
            return _Answer(asked_ns, self._now_ns(), report)

        answers = await asyncio.gather(*map(ask, keys))
        return {node: answer for node, answer in zip(keys, answers, strict=True) if answer}

    def _follow(self, answers: Mapping[str, _Answer]) -> None:
        """Updates each open lag from the answers. Closes it if the replica has got its writes, and otherwise extends it."""
        # Only the reaper reports a removal, after all nodes have agreed that they hold none of the key's values.
        removed = {
            key
            for answer in answers.values()
            for key, states in answer.report.states.items()
            if states[-1].cause and any(state.cause == "removal" for state in states)
        }
        for (node, key), lag in [*self._open.items()]:
            answer = answers.get(node)
            if answer is not None:
                self._extend(lag, answer, self._owed[key], answer.report.states.get(key))
            if key in removed and lag.arrived_ns is None:
                lag.arrived_ns = lag.lacked_ns
            if lag.arrived_ns is not None:
                del self._open[node, key]
            was_behind = lag.arrived_ns is None or (lag.cause and lag.arrived_ns > self._healed_ns)
            if was_behind and node not in self._seen_ns:
                self._lags.append(lag)
        for node, key in {(each, own) for _, own in self._open for each in self._primaries[own]}:
            if node in answers and (states := answers[node].report.states.get(key)):
                self._held[node, key] = states[-1].record, answers[node].answered_ns - states[-1].age_ns
        self._seen_ns |= {node: answer.asked_ns for node, answer in answers.items()}

    def _extend(self, lag: Lag, answer: _Answer, owed: _Owed, states: Sequence[State] | None) -> None:
        seen_ns = self._seen_ns.get(lag.node)
        if states is None and seen_ns is None:
            states = [State(answer.report.age_ns, None, EMPTY)]
        arrival = next((state for state in states or () if self._has_all(lag.key, state.record, owed)), None)
        if arrival is None:
            # A node that has restarted since the last poll may have got the write, and lost it again.
            if seen_ns is None or answer.asked_ns - answer.report.age_ns <= seen_ns:
                lag.lacked_ns = answer.asked_ns
            return
        if arrival.cause:
            lag.lacked_ns = max(lag.lacked_ns, answer.asked_ns - arrival.age_ns)
        lag.arrived_ns, lag.cause = answer.answered_ns - arrival.age_ns, CAUSES.get(arrival.cause, "")

    def _has_all(self, key: str, record: Record, owed: _Owed) -> bool:
        """Whether a record has each acknowledged write, or a successor."""
        if record.versions and not record.clock:  # last-write-wins records have no vector clock
            return all(max(map(_order, record.versions)) >= _order(each) for each in owed.acknowledged)
        known = versions.counters(record.clock)
        doubtful = [each for each in owed.others if each.counter > known.get(each.actor, 0)]
        for version in (each for each in owed.acknowledged if each.counter > known.get(each.actor, 0)):
            if record.truncated and version.actor not in known:
                doubtful.append(version)
            # A replica may have removed its tombstone earlier than the others.
            elif record.versions or not version.deleted:
                return False
        if not doubtful:
            return True
        self._acknowledged = self._acknowledged or self._find_acknowledged()
        lacking = self._acknowledged.find_lacking(key, _list_ids(record.versions))
        return not lacking or lacking <= self._acknowledged.find_lacking(key, _list_ids(doubtful))


def _find_owed(reports: Iterable[Report], acknowledged: Acknowledged) -> dict[str, _Owed]:
    seen: dict[str, dict[Version, None]] = {}
    for report in reports:
        records = [(key, state.record) for key, states in report.states.items() for state in states]
        records += [(key, record) for key, hints in report.hints.items() for record in hints]
        for key, record in records:
            seen.setdefault(key, {}).update(dict.fromkeys(record.versions))
    owed: dict[str, _Owed] = {}
    for key, own in seen.items():
        name, latest, others = key.removeprefix(PREFIX), dict[int, Version](), list[Version]()
        for version in sorted(own, key=lambda each: -each.counter):
            if version.actor in latest:
                continue
            if _is_acknowledged(name, version, acknowledged):
                latest[version.actor] = version
            elif not version.deleted:
                others.append(version)
        if latest or others:
            owed[key] = _Owed([*latest.values()], others)
    return owed


def _is_acknowledged(key: str, version: Version, acknowledged: Acknowledged) -> bool:
    if version.deleted:
        return acknowledged.has_deletes(key)
    id = _ID.match(version.body)
    return id is not None and acknowledged.has_put(key, int(id[1]))


def _list_ids(held: Iterable[Version]) -> set[int]:
    return {int(found[1]) for version in held if (found := _ID.match(version.body))}


def _order(version: Version) -> tuple[int, int, int]:
    return version.wall_ns, version.actor, version.counter
