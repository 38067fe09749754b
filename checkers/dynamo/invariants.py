"""Reports the invariants of the built-in store that the simulator found broken.

For example, W copies must exist when a node acknowledges a write. The simulator sees what all nodes store. So
it checks each invariant at once, and records the broken ones (harness/databases/dynamo/invariants/checks.py). The store soon
repairs the damage of many bugs, so checkers that judge the end of a run cannot see it.
"""

from typing import Any

import msgspec

from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Step, Verdict, anomaly, conclude
from sunder.history.history import History, Malformed, Operation
from sunder.timeline.episodes import timeline_of
from sunder.timeline.observations import read_observations

MESSAGES = {
    "forgotten-data": "Forgotten data: {node} restarted without {what}, {why}",
    "unsafe-write": "Unsafe write: {node} acknowledged {what}, but {why}",
    "incomplete-move": "Incomplete move: {node} became a primary replica of the key without {what}",
    "early-deletion": "Early deletion: {node} deleted {what}, because the key had moved to other nodes, but {why}",
    "lost-hint": "Lost hint: {node} deleted its hint for {what}, but {why}",
    "early-removal": "Early removal: {node} removed a tombstone that had deleted {what}, but {why}",
    "undone-change": "Undone change: {node} restarted with {what}, although the node had already replaced or removed it",
    "cut-clock": "Cut clock: {node} shortened a version clock after {what}, but {why}",
    "needless-sibling": "Needless sibling: {node} returned {what} beside the value that had replaced it, but {why}",
    "unrepaired-read": "Unrepaired read: {node} returned {what}, but {why}",
    "unrepaired-damage": "Unrepaired damage: {node} checked its whole log, but {why}",
    "low-horizon": "Horizon too low: {node} claimed that replicas agree on {what}: {why}",
    "needless-failures": "Needless failures: {why} failed, although each of them could reach enough nodes all the time",
}
"""Describes each kind of anomaly, worst first."""

CHECKED = "invariants-checked"
"""The observation that says how many invariants of each node were checked in the whole run."""

WRITES_MAX = 3
"""The maximum number of writes that one anomaly names."""


class Broken(msgspec.Struct, frozen=True):
    """A broken invariant, as the simulator records it."""

    kind: str
    why: str
    ids: tuple[int | str, ...] = ()
    stored: dict[str, str] = {}


class Invariants(Checker):
    name = "invariants"
    claim = "the invariants inside the store hold at every step"
    subject = "replicas"
    guarantee = Any
    only_if_guaranteed = True
    rank = early_kinds = tuple(MESSAGES)

    @classmethod
    def notices(cls, history: History) -> bool:
        return bool(history.select_observations("invariant") or history.select_observations(CHECKED))

    def check(self, history: History) -> Verdict:
        probes = history.select_observations("invariant")
        anomalies = [found for probe in probes if (found := _anomaly(history, probe))]
        counts = [each for _, each in read_observations(history, CHECKED, dict[str, int])]
        checked = counts[-1] if counts else {}
        scope = Scope.of_run(history, sum(checked.values()), "invariants", sorted(checked))
        undecided = "" if history.header.simulated else "only the simulator checks invariants"
        return conclude(
            history, self, anomalies, undecided=undecided, judged=self.notices(history), scope=scope
        )


def _anomaly(history: History, probe: Operation) -> Anomaly | None:
    """Describes a broken invariant. Returns None if it concerns a value that no client has written."""
    try:
        broken = msgspec.convert(probe.value, Broken)
        message = MESSAGES[broken.kind]
    except (msgspec.ValidationError, KeyError) as problem:
        raise Malformed(f"event {probe.index} is not a broken invariant: {problem}") from None
    writes = _writes(history, probe, broken.ids)
    if broken.ids and not writes:
        return None
    if broken.ids:
        what = (
            " and ".join(f"`put {op.invoke.value}` (event {op.index})" for op in writes) + f" to {probe.key}"
        )
    else:
        what = (
            f"the delete of {probe.key} (event {writes[0].index})"
            if writes
            else f"a tombstone of {probe.key}"
        )
    steps: list[Step] = [(probe, "what the nodes had stored at that moment" if broken.stored else broken.why)]
    steps += [(op, "the affected write") for op in writes]
    before = [op for op in timeline_of(history).faults if op.index < probe.index]
    context: list[Step] = [(op, "the last fault before this") for op in before[-1:]]
    text = message.format(node=probe.node, what=what, why=broken.why)
    return anomaly(broken.kind, probe.key, text, steps, context=context)


def _writes(history: History, probe: Operation, ids: tuple[int | str, ...]) -> list[Operation]:
    """Returns the latest puts of these ids. Without ids, returns the latest delete, because a tombstone has no id."""
    earlier = [
        op for op in history.once(History.by_key).get(probe.key, ()) if op.index < probe.index and op.possible
    ]
    if ids:
        return [op for op in earlier if op.f == "put" and op.invoke.value in ids][-WRITES_MAX:]
    return [op for op in earlier if op.f == "delete"][-1:]
