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

hints.py judges the hints, and anti_entropy.py the digests.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice, permutations
from typing import Any, cast

import msgspec

from sunder.checkers.dynamo import anti_entropy
from sunder.checkers.dynamo.hints import NAMED_MAX, HintCounts, find_healed_ns, find_lost_hints
from sunder.checkers.guarantees import ConvergenceGuarantee, guarantee_of
from sunder.checkers.health.agreement import (
    SUMMARY,
    Measurement,
    Observed,
    Summary,
    TimeOutcome,
    read_measurements,
    to_seconds,
)
from sunder.checkers.health.concerns import list_concerns
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.version_graph import Expiry, Graph, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Step, Verdict, anomaly, conclude, ids, is_guaranteed
from sunder.history import plural
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation, Undecidable
from sunder.history.op import READER
from sunder.timeline.observations import Stage, find_primaries, read_observations, stage
from sunder.timeline.steps import evidence, seen_after

AGREED_AT = {
    "full-read": ("read", "after all primary replicas were read"),
    "handoff": ("quiet", "after hinted handoff"),
    "anti-entropy": ("quiet", "after anti-entropy had time to repair them"),
}
"""Maps each repair mechanism to the stage after which all replicas must agree (timeline/observations.py), and to the
words that describe this moment in messages."""


class KeyCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    keys: int = 0
    keys_diverged: int = 0
    """The number of keys whose primary replicas differ, including allowed differences."""


class Convergence(Checker):
    name = "convergence"
    claim = "all replicas agree once the faults are over"
    subject = "replicas"
    guarantee = bool | ConvergenceGuarantee
    also_reads = ("lost_writes",)
    needs_recovery = True
    early_kinds = ("slow",)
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
        observed = read_measurements(history)
        slow = _find_slowest(observed, guarantee.seconds_max)
        undecided = [each.text for _, each in list_concerns(history) if each.kind == "instrument"]
        undecided += _list_doubts([each for _, each in observed], guarantee.seconds_max)
        has_answers = history.select_observations("answer") or history.select_observations(SUMMARY)
        if guarantee.after == "replication" or has_answers:
            return _compare_answers(history, slow, undecided)
        return _compare_replicas(history, guarantee, slow, undecided)


# The times


def _find_slowest(observed: Sequence[Observed], limit: float | None) -> list[Anomaly]:
    """Returns an anomaly for the worst heal or round after which replicas still differed at the time limit."""
    slow = [each for each in observed if limit and each.measurement.time.lower > limit]
    if not slow:
        return []
    op, worst = max(slow, key=lambda each: each.measurement.time.rank)
    time, since = worst.time, f"last {worst.after}" if worst.is_quiet else "heal"
    last = f"after {time.lower:.1f} s, {worst.what}"
    if time.outcome is TimeOutcome.AGREED and not worst.is_quiet:
        last = worst.came_last or last
    said = _describe_end(worst, names_round=len(observed) > 1)
    message = (
        f"Slow convergence: the replicas must agree within {limit:g} s of the {since}, but {said}; {last}"
    )
    if len(slow) > 1:
        message += f"; the limit was broken {len(slow)} times, and this was the worst"
    return [anomaly("slow", None, message, [(op, "the last difference")])]


def _describe_end(measurement: Measurement, *, names_round: bool) -> str:
    """Says when the replicas agreed after one heal or round, and which one it was."""
    time, number = measurement.time, measurement.round
    if time.upper is not None:
        said = f"agreed only after {time.upper:.1f} s"
    elif time.outcome is TimeOutcome.INTERRUPTED:
        said = "had not agreed when the next fault began"
    else:
        said = "were never seen to agree"
    if measurement.is_quiet:
        return f"{said} in round {number}" if number > 1 or names_round else said
    return f"{said} (the heal at {measurement.began_ns / 1e9:.1f} s{f', in round {number}' if number > 1 else ''})"


def _list_doubts(measurements: Sequence[Measurement], limit: float | None) -> Iterator[str]:
    """Describes the measurements that neither prove nor refute that the replicas converged in time."""
    compared = {each.round for each in measurements if each.is_quiet and each.is_measured}
    for each in measurements:
        time, why = each.time, f" ({each.what})" if each.what else ""
        if limit and time.lower > limit:
            continue
        is_unseen = time.outcome is TimeOutcome.UNMEASURED and not each.is_cut_short
        is_unseen_at_limit = (
            limit and to_seconds(each.followed_ns) > limit and (is_unseen or each.is_cut_short)
        )
        if is_unseen_at_limit or (is_unseen and each.is_polled):
            yield (
                f"the replicas could not be followed{f' for {limit:g} s' if limit else ''} after the {each.after} at "
                f"{each.began_ns / 1e9:.1f} s{why}, so their convergence time is unknown; see the logs of the nodes"
            )
        elif limit and is_unseen and each.round not in compared:
            yield f"the replicas were not compared after the last heal of round {each.round}, so their convergence time is unknown"
        elif limit and (time.outcome is TimeOutcome.NEVER or time.seconds > limit):
            because = (
                "new writes make digests differ too; give the client `read_replica`, or raise the limit"
                if each.unit == "nodes" and not each.is_quiet
                else "they answered too slowly or too late; raise the limit, or use fewer keys"
            )
            yield (
                f"the replicas {_describe_end(each, names_round=len(measurements) > 1)}, but no difference was proved after "
                f"the limit of {limit:g} s, because {because}"
            )
        elif time.outcome is TimeOutcome.NEVER and each.is_polled:
            yield (
                f"the replicas did not agree without sunder's reads: after {time.lower:.1f} s, {each.what}; "
                "if their repair needs longer, raise --recovery-time, or name a limit as in `converges within 60 s`"
            )


# The state at the end


def _compare_replicas(
    history: History, guarantee: ConvergenceGuarantee, slow: Sequence[Anomaly], undecided: list[str]
) -> Verdict:
    """Judges what an inspector has seen on the nodes after the recovery."""
    counts, hints, doubts = KeyCounts(), HintCounts(), list[str]()
    diverged = _diverged_keys(history, guarantee.after, counts, doubts)
    # If the faults of this run may have destroyed hints, hints are counted but not judged.
    lost = find_lost_hints(history, hints, undecided if guarantee.delivery else [], guarantee.bound_seconds)
    found = [*(lost if guarantee.delivery else ()), *slow]
    if guarantee.after in AGREED_AT:
        undecided += doubts
    elif not history.select_observations("replica", "quiet"):
        undecided.append("no node was observed after the heal")
    limit = guarantee.digests_seconds if guarantee.same_hashes else None
    if limit and (difference := anti_entropy.find_lasting_difference(history)):
        if difference.seconds >= limit:
            found.append(
                anti_entropy.explain_difference(difference, limit, keys_differ=bool(diverged or doubts))
            )
        elif slow:  # the run has stopped at this proof, before anti-entropy has had its time
            diverged = []
        else:
            undecided.append(
                f"the recovery ended after {difference.seconds:.1f} s, when {difference}; "
                f"to find out whether they ever agree, raise --recovery-time above {limit:g}s"
            )
    found += diverged if guarantee.after in AGREED_AT else []
    found += _unsettled_ring(history) if guarantee.one_ring else []
    found += anti_entropy.find_endless_exchange(history) if guarantee.comes_to_rest else []
    has_ended = (each.is_measured and not each.is_cut_short for _, each in read_measurements(history))
    if guarantee.seconds_max and not any(has_ended):
        undecided.append(
            "the replicas were not compared after the heal, so their convergence time is unknown"
        )
    scope = Scope.of(history.select_observations("replica"), "states of replicas")
    return conclude(
        history,
        Convergence(),
        found,
        undecided,
        counts=counts,
        evidence=msgspec.structs.asdict(hints),
        scope=scope,
    )


def _compare_answers(history: History, slow: Sequence[Anomaly], undecided: list[str]) -> Verdict:
    """Judges the comparison of all nodes' answers after the heal (harness/core/replicas/answers.py)."""
    keys = group_by(history.select_observations("answer"), lambda op: op.key)
    found = [each for key, snapshots in keys.items() if (each := _different_answers(history, key, snapshots))]
    counts = KeyCounts(sum(len(snapshots) > 1 for snapshots in keys.values()), len(found))
    no_data = all(snapshot.value in (None, [], {}) for snapshots in keys.values() for snapshot in snapshots)
    summary = next((each for _, each in reversed(read_observations(history, SUMMARY, Summary))), None)
    if summary:  # such a history contains only the answers that differ
        # A key that was written after the heal is not among the keys of the summary.
        counts.keys, no_data = max(summary.keys, len(found)) if len(summary.nodes) > 1 else 0, summary.empty
    refused = {o.node: o.error for o in history.harness_operations if o.f == "answer" and o.type == "fail"}
    if history.select_observations("replica", "read"):  # reads of a quorum can hide a replica that differs
        stored = KeyCounts()
        diverged = _diverged_keys(history, "full-read", stored, undecided)
        known = {each.key for each in found}
        found += [each for each in diverged if each.key not in known]
        counts.keys_diverged = max(counts.keys_diverged, stored.keys_diverged)
    if not counts.keys and len(history.header.serving) != 1:
        undecided.append("fewer than two nodes answered reads at the end, so no replicas were compared")
    elif summary and len(summary.nodes) > 1 and summary.agreed_ns is None and not undecided:
        undecided.append("the answers of the nodes were never seen to agree")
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
    scope = _cover_comparisons(history, counts.keys, summary)
    return conclude(
        history, Convergence(), [*found, *slow], undecided, counts=counts, not_judged=not_judged, scope=scope
    )


def _cover_comparisons(history: History, keys: int, summary: Summary | None) -> Scope:
    if len(history.header.serving) == 1:
        return Scope.of_run(history, 1, "replicas", history.header.serving)
    snapshots = [*history.select_observations("answer"), *history.select_observations(SUMMARY)]
    return Scope.of(snapshots, nodes=(summary and summary.nodes) or None).counting(keys, "keys")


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
    seconds = (odd.invoke.time - find_healed_ns(history, odd.index)) / 1e9
    message = (
        f"Diverged replicas: {odd.node} still returns other data for {key} than {', '.join(same)}, {seconds:.1f} s "
        f"after the heal: {'; '.join(said) or 'the same values in another order'}"
    )
    steps = [(o, f"what {o.node} returned at the end") for o in (odd, usual)]
    context: list[Step] = []
    with suppress(Undecidable, msgspec.ValidationError):  # its values are not the unique ids of puts
        held = msgspec.convert({str(o.node): o.value for o in (odd, usual)}, dict[str, list[int | str]])
        if key not in history.by_key("add") and (graph := version_graphs(history).get(key)):
            context = _list_missed_writes(graph, held)
    return anomaly("diverged", key, message, steps, context=context)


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
        same = "wrote the value that both nodes hold; one of them also has a tombstone"
        both = ((put, same) for id, put in graph.puts.items() if id in first[0])
        steps += _list_missed_writes(graph, {one: first[0], other: held[other][0]}) or [*islice(both, 1)]
        if graph.final is not None and since == AGREED_AT["full-read"][1]:
            context.append(
                (graph.final, "read the key from all its primary replicas; after this read, they must agree")
            )
    message = f"Diverged replicas: copies of {key} still differ {since}: {'; '.join(differences)}"
    return anomaly("diverged", key, message, steps, context=context)


def _list_missed_writes(graph: Graph, held: Mapping[str, Collection[Any]]) -> list[Step]:
    """Returns the writes that only one of two nodes shows, the newest first, and then the values that they replaced."""
    missed: dict[int, Step] = {}
    replaced: list[Step] = []
    for (node, own), (other, others) in permutations(held.items()):
        for id in (id for id in own if id in graph.puts and id not in others):
            put, newer = graph.puts[id], _find_successor(graph, id, others)
            if newer is None:
                missed[put.index] = put, f"wrote {id}, which {node} has, and {other} has missed"
            else:
                did = "deleted" if newer.f == "delete" else "replaced"
                missed[newer.index] = newer, f"{did} {id}, but {node} has missed that"
                replaced.append((put, f"wrote {id}, which {node} still has"))
    return [*(missed[index] for index in sorted(missed, reverse=True)), *replaced][:NAMED_MAX]


def _find_successor(graph: Graph, id: Any, held: Collection[Any]) -> Operation | None:
    """Returns the write that explains why a node with these values lacks another one."""
    puts = [graph.puts[each] for each in held if each in graph.puts]
    if any(graph.contexts.values()) or any(map(graph.covers, graph.deletes)):
        newer = [put for put in puts if graph.descent(put.invoke.value, id)]
        newer += [each for each in graph.deletes if id in graph.closure(graph.covers(each))]
    else:  # in a plain register, any later write replaces the value
        newer = [each for each in puts or graph.deletes if each.index > graph.puts[id].index]
    return next(iter(newer), None)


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
