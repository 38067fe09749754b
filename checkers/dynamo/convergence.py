"""Checks that after the heal all primary replicas of a key agree, and that every hint reaches its target node.

After recovery, each node must hold the values of all durable hints for it, or newer values.

The guarantee has these options:

- `after` says when the replicas must agree. With `full-read`, this is after every key was read from all its primary
  replicas. With `handoff` or `anti-entropy`, it is before the final reads, because these reads could repair replicas.
  With `delivery`, agreement is measured but not judged. With `replication`, all nodes that answer reads must return the
  same data at the end. If the client can read single replicas, these must hold the same data too. Databases without an
  inspector support only `replication`.
- `delivery: false` turns off the check of hints.
- `comes_to_rest` requires that anti-entropy stops sending keys after the last write.
- `digests_seconds` requires that the digests of all nodes agree at least once during a recovery that lasts at least
  this many seconds.
- `seconds_max` limits the time from each heal until all replicas agree (checkers/health/agreement.py).
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any, cast

import msgspec

from sunder.checkers.guarantees import ConvergenceGuarantee, guarantee_of
from sunder.checkers.health.agreement import (
    Agreement,
    Measured,
    choose_agreement,
    list_doubts,
    read_times,
    rounds,
)
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.version_graph import Expiry, Graph, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Step, Verdict, anomaly, conclude, ids, is_guaranteed
from sunder.history import plural
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation
from sunder.history.op import READER
from sunder.timeline.observations import Stage, find_primaries, stage
from sunder.timeline.steps import evidence, seen_after

AGREED_AT = {
    "full-read": ("read", "after all primary replicas were read"),
    "handoff": ("quiet", "after hinted handoff"),
    "anti-entropy": ("quiet", "after anti-entropy had time to repair them"),
}
"""Maps each repair mechanism to the stage after which all replicas must agree (timeline/observations.py), and to the
words that describe this moment in messages."""

NAMED_MAX = 3
"""The maximum number of missing writes that one anomaly names."""


class KeyCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    keys: int = 0
    keys_diverged: int = 0
    """The number of keys whose primary replicas differ, including allowed differences."""


class ConvergenceCounts(KeyCounts):
    """Adds statistics about hints, for a database whose hints were observed."""

    hints_seen: int = 0
    """The number of durable hints that were observed. Each hint is counted once."""
    hints_delivered: int = 0


class Convergence(Checker):
    name = "convergence"
    claim = "all replicas agree once the faults are over"
    subject = "replicas"
    guarantee = bool | ConvergenceGuarantee
    also_reads = ("lost_writes",)
    needs_recovery = True
    key_holds = "values"
    rank = (
        Kind("hint-lost", "Lost hint", Category.DIVERGENCE),
        Kind("undelivered", "Undelivered hint", Category.DIVERGENCE),
        Kind("diverged", "Diverged replicas", Category.DIVERGENCE),
        Kind("ring-unsettled", "Ring not settled"),
        Kind("digests-differ", "Different digests", Category.DIVERGENCE),
        Kind("slow", "Slow convergence"),
        Kind("restless", "Endless anti-entropy"),
    )

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, ConvergenceGuarantee)
        after = guarantee.after
        counts = ConvergenceCounts()
        measured, times = read_times(history)
        unproved = list_doubts(history, guarantee.seconds_max)
        if (
            after == "replication"
            or history.select_observations("answer")
            or history.select_observations("agreement")
        ):
            return _compare_answers(history, KeyCounts(), measured, times, unproved)
        doubts: list[str] = []
        undecided: list[str] = []
        diverged = _diverged_keys(history, after, counts, doubts)
        found = _lost_hints(history, counts, undecided, guarantee.bound_seconds)
        if not guarantee.delivery:
            # The faults of this run may have destroyed hints, so hints are counted but not judged.
            found, undecided = [], []
        if after in AGREED_AT:
            found += diverged
            undecided += doubts
        elif not history.select_observations("replica", "quiet"):
            undecided.append("no node was observed after the heal")
        if guarantee.one_ring:
            found += _unsettled_ring(history)
        found += _judge_times(
            guarantee, measured, times, undecided, keys_differ=bool(counts.keys_diverged or doubts)
        )
        undecided += unproved
        if guarantee.comes_to_rest:
            found += _endless_anti_entropy(history)
        scope = Scope.of(history.select_observations("replica"), "states of replicas")
        return conclude(
            history, self, found, undecided, counts=counts, evidence=_evidence(measured, times), scope=scope
        )


def _judge_times(
    guarantee: ConvergenceGuarantee,
    measured: Measured | None,
    times: Sequence[Measured],
    undecided: list[str],
    *,
    keys_differ: bool,
) -> list[Anomaly]:
    """Judges the digests at the end, and the convergence times."""
    # Digests also cover writes that were never acknowledged. So `seconds_max` applies to them only if no convergence
    # time was measured while clients wrote.
    is_quiet = all(each.agreement.is_quiet for each in times if each.agreement.rounds)
    waits = [*filter(None, (guarantee.digests_seconds, guarantee.seconds_max if is_quiet else None))]
    found: list[Anomaly] = []
    if waits and measured is not None and measured.agreement.seconds is None:
        found = _different_digests(measured, min(waits), undecided, keys_differ=keys_differ)
        if is_quiet:
            return found
    if guarantee.seconds_max is not None:
        found += _too_slow(times or [*filter(None, [measured])], undecided)
    return found


def _evidence(measured: Measured | None, times: Sequence[Measured]) -> dict[str, Any]:
    shown = choose_agreement(measured, times)
    return {} if shown is None else {"agreement": msgspec.json.decode(msgspec.json.encode(shown))}


def _too_slow(times: Sequence[Measured], undecided: list[str], *, needs_times: bool = True) -> list[Anomaly]:
    """Returns an anomaly for the worst heal or round after which replicas still differed at the time limit."""
    if needs_times and all(each.agreement.cut_short for each in times):
        undecided.append(
            "the replicas were not compared after the heal, so their convergence time is unknown"
        )
    slow: list[tuple[Agreement, str, Sequence[Operation]]] = []
    for each in times:
        time, snapshot = each.agreement, each.last_difference
        limit = time.limit_seconds
        if limit is None or (time.seconds is not None and time.seconds <= limit):
            continue
        agreed = _describe_agreement(time, names_round=len(times) > 1)
        if snapshot is None or time.differed_seconds <= limit:
            if not time.cut_short:
                undecided.append(
                    f"the replicas {agreed}, but no difference was seen after the limit of {limit:g} s, because "
                    "they answered too slowly or too late; raise the limit, or use fewer keys"
                )
            continue
        last = f"after {time.differed_seconds:.1f} s, {snapshot.what}"
        if not time.is_quiet and time.seconds is not None:
            last = time.came_last or last
        since = f"last {time.after}" if time.is_quiet else "heal"
        message = f"Slow convergence: the replicas must agree within {limit:g} s of the {since}, but {agreed}; {last}"
        slow.append((time, message, snapshot.proof))
    if not slow:
        return []
    _, message, proof = max(slow, key=lambda each: _rank_slowness(each[0]))
    if len(slow) > 1:
        message += f"; the limit was broken {len(slow)} times, and this was the worst"
    return [anomaly("slow", None, message, [(op, "the last difference") for op in proof])]


def _rank_slowness(time: Agreement) -> tuple[bool, float]:
    """Replicas that never agreed are the worst. A heal that was cut short counts with its lower bound."""
    return time.seconds is None and not time.cut_short, time.seconds or time.differed_seconds


def _describe_agreement(time: Agreement, *, names_round: bool) -> str:
    """Says when the replicas agreed after one heal or round, and which one it was."""
    if time.cut_short:
        said = "had not agreed when the next fault began"
    elif time.seconds is None:
        said = "were never seen to agree"
    else:
        said = f"agreed only after {time.seconds:.1f} s"
    for own in (*time.rounds, *time.cut_short):
        if not time.is_quiet:
            said += (
                f" (the heal at {own.at_seconds:.1f} s{f', in round {own.round}' if own.round > 1 else ''})"
            )
        elif own.round > 1 or names_round:
            said += f" in round {own.round}"
    return said


def _cover_comparisons(history: History, keys: int) -> Scope:
    if len(history.header.serving) == 1:
        return Scope.of_run(history, 1, "replicas", history.header.serving)
    snapshots = [*history.select_observations("answer"), *history.select_observations("agreement")]
    nodes = [node for _, last in rounds(history)[-1:] for node in last.nodes]
    return Scope.of(snapshots, nodes=nodes or None).counting(keys, "keys")


def _compare_answers(
    history: History,
    counts: KeyCounts,
    measured: Measured | None,
    times: Sequence[Measured],
    unproved: Sequence[str],
) -> Verdict:
    """Judges the comparison of all nodes' answers after the heal (harness/core/rounds/comparison.py)."""
    keys = group_by(history.select_observations("answer"), lambda op: op.key)
    found = [each for key, snapshots in keys.items() if (each := _different_answers(history, key, snapshots))]
    counts.keys, counts.keys_diverged = sum(len(snapshots) > 1 for snapshots in keys.values()), len(found)
    no_data = all(snapshot.value in (None, [], {}) for snapshots in keys.values() for snapshot in snapshots)
    for _, last in rounds(history)[-1:]:  # such a history contains only the answers that differ
        # A key that was written after the heal is not among the keys of a round.
        counts.keys, no_data = max(last.keys, len(found)) if len(last.nodes) > 1 else 0, last.empty
    refused = {o.node: o.error for o in history.harness_operations if o.f == "answer" and o.type == "fail"}
    undecided = [*unproved]
    if history.select_observations("replica", "read"):  # reads of a quorum can hide a replica that differs
        stored = KeyCounts()
        diverged = _diverged_keys(history, "full-read", stored, undecided)
        known = {each.key for each in found}
        found += [each for each in diverged if each.key not in known]
        counts.keys_diverged = max(counts.keys_diverged, stored.keys_diverged)
    found = found or _too_slow(times, undecided, needs_times=False)
    if not counts.keys and len(history.header.serving) != 1:
        undecided.append("fewer than two nodes answered reads at the end, so no replicas were compared")
    elif measured is not None and not found:
        found += [] if times else _too_slow([measured], undecided)
        if measured.agreement.seconds is None and not (found or undecided):
            snapshot = measured.last_difference
            undecided.append(
                f"the replicas were never seen to agree{f': {snapshot.what}' if snapshot else ''}"
            )
    # A node that refuses all reads may be a standby. But if its clients relied on it, its data matters.
    if refused and (relied := sorted(_used_at_the_end(history) & refused.keys())):
        undecided.append(f"{', '.join(relied)} had served reads, but did not answer them after the heal")
    not_judged: list[str] = []
    if is_guaranteed(history, Convergence.name):
        if no_data and counts.keys:
            not_judged.append("whether replicas agree about data, because all keys were empty at the end")
        not_judged += [
            f"the data of {node}, which did not answer all reads ({error})" for node, error in refused.items()
        ]
    elif counts.keys_diverged:
        not_judged.append(
            f"that replicas differ on {counts.keys_diverged:,} of {plural.count(counts.keys, 'key')} at the end; "
            "if they must agree, guarantee `converges`, or set `replicas_agree`"
        )
    scope = _cover_comparisons(history, counts.keys)
    return conclude(
        history,
        Convergence(),
        found,
        undecided,
        counts=counts,
        evidence=_evidence(measured, times),
        not_judged=not_judged,
        scope=scope,
    )


def _used_at_the_end(history: History) -> set[str]:
    """Returns the nodes that have served reads of clients, unless these clients follow the leader."""
    if not any(str(op.process).startswith(f"{READER}-") for op in history.client):
        return set()
    return {op.node for op in history.select("get", "read") if op.type == "ok" and op.node}


def _different_answers(history: History, key: Any, snapshots: Sequence[Operation]) -> Anomaly | None:
    """Describes nodes that return different data for a key. Names first the node with the rarest answer."""
    odd, *others = sorted(
        snapshots, key=lambda snapshot: sum(other.value == snapshot.value for other in snapshots)
    )
    usual = next((snapshot for snapshot in reversed(others) if snapshot.value != odd.value), None)
    if usual is None:
        return None
    same = [str(snapshot.node) for snapshot in snapshots if snapshot.value == usual.value]
    said = _only_one_returned(odd, usual) + _only_one_returned(usual, odd)
    if said and not odd.value:
        said.insert(0, f"{odd.node} returned nothing")
    seconds = (odd.invoke.time - _healed_ns(history, odd.index)) / 1e9
    message = (
        f"Diverged replicas: {odd.node} still returns other data for {key} than {', '.join(same)}, {seconds:.1f} s "
        f"after the heal: {'; '.join(said) or 'the same values in another order'}"
    )
    return anomaly(
        "diverged", key, message, [(o, f"what {o.node} returned at the end") for o in (odd, usual)]
    )


def _only_one_returned(one: Operation, other: Operation) -> list[str]:
    """Names the values that the first of the two nodes returned, and the second did not."""
    there = set(_values(other))
    only = [value for value in _values(one) if value not in there]
    return [f"{one.node} returned {ids(only)}"] if only else []


def _values(answer: Operation) -> list[str]:
    """Returns the values in an answer as text."""
    value = answer.value
    if isinstance(value, dict):
        return [f"{name}: {held}" for name, held in cast("dict[Any, Any]", value).items()]
    return [str(each) for each in cast("list[Any]", value)] if isinstance(value, list) else [str(value)]


def _diverged_keys(
    history: History, mechanism: str, counts: KeyCounts, undecided: list[str]
) -> list[Anomaly]:
    """Finds keys whose primary replicas differ although they must agree.

    Keys with a pending hint are undecided, since the hint may still make their replicas agree.
    """
    name, since = AGREED_AT.get(mechanism, ("read", "after recovery"))
    when = "after the heal" if name == "quiet" else "after the final reads"
    after, primaries = stage(history, name), find_primaries(history)
    graphs, expiry = version_graphs(history), history.once(Expiry)
    deleted = {
        node: frozenset(snapshot.meta.get("deleted") or ()) for node, snapshot in after.replicas.items()
    }
    pending = after.keys_with_hints
    if not history.select_observations("primaries"):
        undecided.append("the primary replicas of the keys are unknown")
    elif not after.replicas:
        undecided.append(f"no node was observed {when}")
    found: list[Anomaly] = []
    for key, nodes in primaries.items():
        counts.keys += 1
        if unseen := [node for node in nodes if node not in after.replicas]:
            if after.replicas:
                undecided.append(f"{', '.join(unseen)}, a primary replica of {key}, was not observed {when}")
            continue
        held = {node: (frozenset(after.holds(node, key)), key in deleted[node]) for node in nodes}
        graph = graphs.get(key)
        if len(set(held.values())) > 1:
            held = expiry.without_expired(held, graph)
        if len(set(held.values())) <= 1:
            continue
        counts.keys_diverged += 1
        if mechanism == "handoff" and graph is not None and graph.truncated:
            continue  # the key's vector clock lost entries, so even correct replicas may differ for a while
        if key in pending:
            undecided.append(f"the primary replicas of {key} differ, but a hint for it is still pending")
        elif mechanism == "full-read" and graph is not None and graph.final_tried and graph.final is None:
            undecided.append(
                f"the primary replicas of {key} differ, but the final reads that should repair them failed"
            )
        else:
            found.append(_describe_divergence(key, held, after, graph, since))
    return found


def _unsettled_ring(history: History) -> list[Anomaly]:
    """Returns an anomaly if the nodes never agreed on one ring."""
    asked = [o for o in history.nemesis if o.f == "settle-ring" and o.complete is not None and o.type == "ok"]
    if not asked or evidence(asked[-1]).get("verified"):
        return []
    last = asked[-1]
    seen: list[dict[str, Any]] = [each for each in seen_after(last).values() if isinstance(each, dict)]
    rings = sorted({f"epoch {ring['epoch']} {ring['phase']}" for ring in seen})
    waits = {f"{m} {what}" for ring in seen for m, what in ring.get("waiting", {}).items()}
    message = f"Ring not settled: after the heal the nodes still report {', '.join(rings) or 'no ring'}"
    if waits:
        message += f"; {min(waits)}"
    return [anomaly("ring-unsettled", None, message, [(last, "all nodes were running and connected")])]


def _different_digests(
    measured: Measured, seconds: float, undecided: list[str], *, keys_differ: bool
) -> list[Anomaly]:
    """Judges a recovery during which the nodes' digests never agreed. They had `seconds` to do so."""
    time, snapshot = measured.agreement, measured.last_difference
    assert snapshot is not None, measured
    if time.differed_seconds < seconds:
        undecided.append(
            f"the recovery ended after {time.watched_seconds:.1f} s, when {snapshot.what}; "
            f"to find out whether they ever agree, raise --recovery-time above {seconds:g}s"
        )
        return []
    message = f"Different digests: {time.differed_seconds:.1f} s after the heal, {snapshot.what}"
    steps = [
        (
            o,
            f"range {snapshot.span} has the digest {o.value.get(snapshot.span, 'of no data')} on {o.node}"
            if snapshot.span
            else snapshot.what,
        )
        for o in snapshot.proof
    ]
    healed = snapshot.at_ns / 1e9 - time.differed_seconds
    limit = f"the faults ended at {healed:.2f} s, so the deadline to agree was at {healed + seconds:.2f} s"
    if not keys_differ:
        limit += "; the values that sunder compared agree, so only the digests are known to differ"
    steps += [(o, limit) for o in snapshot.proof[-1:]]
    return [anomaly("digests-differ", None, message, steps)]


def _endless_anti_entropy(history: History) -> list[Anomaly]:
    """Returns an anomaly if anti-entropy kept sending keys after all writes had ended."""
    snapshots = group_by(history.select_observations("exchanged", "rest"), lambda op: op.node)
    turns = list(zip(*snapshots.values(), strict=False))
    sent = [sum(o.value for o in turn) for turn in turns]
    if len(sent) < 3 or any(b <= a for a, b in pairwise(sent)):
        return []
    steps = [
        (o, f"{o.node} has sent {o.value} keys so far, though nothing is written") for o in _growing(turns)
    ]
    message = (
        f"Endless anti-entropy: the nodes sent {plural.count(sent[-1] - sent[0], 'more key')} "
        f"during {plural.count(len(sent) - 1, 'observation')}, "
        f"though nothing was written"
    )
    return [anomaly("restless", None, message, steps)]


def _growing(turns: list[tuple[Operation, ...]]) -> list[Operation]:
    """Returns observations that prove that nodes kept sending keys: the number of sent keys increased twice in a row.
    Uses the observations of as few nodes as possible."""
    places = range(len(turns[0]))
    groups = [[i] for i in places] + [[i, j] for i in places for j in places if i < j] + [list(places)]
    for group in groups:
        sums = [sum(turn[i].value for i in group) for turn in turns]
        for at, (a, b, c) in enumerate(zip(sums, sums[1:], sums[2:], strict=False)):
            if a < b < c:
                return [turn[i] for turn in turns[at : at + 3] for i in group]
    raise AssertionError(turns)


def _describe_divergence(
    key: Any, held: dict[str, tuple[frozenset[Any], bool]], after: Stage, graph: Graph | None, since: str
) -> Anomaly:
    """Describes primary replicas that differ. `held` maps each node to the ids that it holds, and to whether it has a
    tombstone.
    """
    one, first = next(iter(held.items()))
    other = next(node for node, h in held.items() if h != first)
    steps: list[Step] = []
    context: list[Step] = []
    differences: list[str] = []
    for node in (one, other):
        values, deleted = held[node]
        what = f"{ids(sorted(values, key=str))}{' and a tombstone' if deleted else ''}"
        differences.append(f"{node} holds {what}")
        steps.append((after.replicas[node], f"holds {what}"))
    if graph is not None:
        puts = [(id, put) for id, put in graph.puts.items() if id in first[0] | held[other][0]]
        apart = [
            (put, f"wrote {id}, which only one of the two nodes holds")
            for id, put in puts
            if id in first[0] ^ held[other][0]
        ]
        same = "wrote the value that both nodes hold; one of them also has a tombstone"
        steps += apart[:NAMED_MAX] or [(put, same) for _, put in puts[:1]]
        if graph.final is not None and since == AGREED_AT["full-read"][1]:
            context.append(
                (graph.final, "read the key from all its primary replicas; after this read, they must agree")
            )
    message = f"Diverged replicas: copies of {key} still differ {since}: {'; '.join(differences)}"
    return anomaly("diverged", key, message, steps, context=context)


_Holders = dict[str | None, Operation]
"""The nodes that kept a hint, each with the last observation of this hint."""


def _hints(history: History) -> dict[tuple[str, Any], dict[Any, _Holders]]:
    """Returns the durable hints that were observed before the final reads, by target node, key and id."""
    last: dict[Any, Operation] = {}
    """Maps each hint to the last observation that shows it."""
    for snapshot in history.select_observations("hints"):
        if snapshot.meta.get("stage") != "read":
            last |= {
                (snapshot.node, target, key, tuple(held)): snapshot for target, key, held in snapshot.value
            }
    found: dict[tuple[str, Any], dict[Any, _Holders]] = {}
    for (node, target, key, held), snapshot in last.items():
        for id in held:
            holders = found.setdefault((target, key), {}).setdefault(id, {})
            holders[node] = max(snapshot, holders.get(node, snapshot), key=lambda o: o.index)
    return found


def _lost_hints(
    history: History, counts: ConvergenceCounts, undecided: list[str], bound_seconds: float | None
) -> list[Anomaly]:
    """Finds durable hints that were not delivered."""
    quiet, graphs = stage(history, "quiet"), version_graphs(history)
    found: list[Anomaly] = []
    for (target, key), hints in _hints(history).items():
        counts.hints_seen += sum(map(len, hints.values()))
        snapshot = quiet.replicas.get(target)
        if snapshot is None:
            undecided.append(f"{target} was not observed after the heal, but a hint for it existed")
            continue
        graph = graphs.get(key) or Graph(key=key)
        arrived = _select_arrived_ids(history, graph, quiet, target, hints)
        lost: dict[Any, _Holders] = {}
        late: dict[Any, _Holders] = {}
        for id, holders in hints.items():
            if id in arrived:
                counts.hints_delivered += len(holders)
                continue
            ends = [quiet.hints.get(holder or "") for holder in holders]
            pending = next((end for end in ends if end is not None and end in holders.values()), None)
            if pending is not None:
                waited_seconds = (pending.invoke.time - _healed_ns(history, pending.index)) / 1e9
                if bound_seconds is not None and waited_seconds > bound_seconds:
                    late[id] = holders
                else:
                    undecided.append(
                        f"a hint for {target} was still pending {waited_seconds:.1f} s after the heal"
                    )
            elif any(end is None or end.index > snapshot.index for end in ends):
                undecided.append(f"a hint for {target} may have been delivered after {target} was observed")
            else:
                lost[id] = holders
        if lost:
            values = "that value nor a newer one" if len(lost) == 1 else "these values nor newer ones"
            fate = f"the hint is gone, but {target} has neither {values}"
            found.append(_explain_hints("hint-lost", history, graph, quiet, target, lost, fate))
        if late:
            fate = f"it is still pending {bound_seconds:g} s after the heal"
            found.append(_explain_hints("undelivered", history, graph, quiet, target, late, fate))
    return found


def _select_arrived_ids(
    history: History, graph: Graph, quiet: Stage, target: str, hinted: Iterable[Any]
) -> set[Any]:
    """Returns those of the hinted ids of a key that the node `target` may have received."""
    held, tombstone = quiet.holds(target, graph.key), quiet.has_tombstone(target, graph.key)
    expiry = history.once(Expiry)
    gone = expiry.find_expired_ids(graph)
    lww = str(history.header.guarantees.get("lost_writes") or "").startswith("lww")
    if lww and (held or tombstone or (expiry.forgets_tombstones and (graph.deletes or gone))):
        return set(hinted)
    # The node may have had a tombstone until a newer write replaced it. The history does not show this, so assume it if
    # the node holds a newer value.
    newest = max((graph.puts[v].index for v in held if v in graph.puts), default=-1)
    sure = tombstone or expiry.forgets_tombstones
    # Include values that may have arrived, but were then replaced or deleted, or expired.
    shown, deleted = graph.shown_by(held), graph.deleted
    return {
        id for id in hinted if id in shown or id in gone or (id in deleted and (sure or newest > deleted[id]))
    }


def _healed_ns(history: History, before: int) -> int:
    """Returns the time of the last fault or heal before this event, or 0 if there was none."""
    times = [o.complete.time for o in history.nemesis if o.complete and o.complete.index < before]
    heal = history.phases.get("heal")
    if heal is not None:
        times.append(history.event(heal).time)
    return max(times, default=0)


def _explain_hints(
    kind: str,
    history: History,
    graph: Graph,
    quiet: Stage,
    target: str,
    missing: dict[Any, _Holders],
    fate: str,
) -> Anomaly:
    """Describes hints for one key that were not delivered to the node `target`."""
    id, holders = next(iter(missing.items()))
    holder, last = max(holders.items(), key=lambda item: item[1].index)
    key, held = graph.key, quiet.holds(target, graph.key)
    instead = (
        f"holds {ids(held)}, but neither {id} nor a newer value" if held else "holds nothing for the key"
    )
    lost = kind == "hint-lost"
    still = "no longer has the hint" if lost else "still has the hint, after the guaranteed time"
    steps: list[Step] = [
        (last, f"the last observation that shows the hint on {holder}: {id} for {target}"),
        (quiet.replicas[target], f"after the heal {target} {instead}"),
        (quiet.hints[holder or ""], f"{holder} {still}"),
    ]
    snapshots = [o for o in history.select_observations("hints") if o.node == holder and o.index > last.index]
    context: list[Step] = [
        (o, f"the first observation of {holder} without the hint") for o in snapshots[:1] if lost
    ]
    # Also show the other writes that the sentence names.
    named = [*missing][:NAMED_MAX]
    kept = f"its value was kept as a hint for {target}, but {target} does not have it"
    steps += [(graph.puts[v], kept) for v in named if v in graph.puts]
    steps += [
        (graph.puts[v], f"wrote the value that {target} holds instead") for v in held if v in graph.puts
    ]
    more = len(missing) - len(named)
    message = (
        f"{'Lost' if lost else 'Undelivered'} hint: {holder} kept {ids(named)}{f' and {more} more' if more else ''} "
        f"of {key} as a hint for {target} (event {last.index}); {fate}"
    )
    return anomaly(kind, key, message, steps, context=context)
