"""The part of the checker `convergence` that judges anti-entropy: it must make all digests equal, and then come to rest."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from sunder.checkers.verdict import Anomaly, anomaly
from sunder.history import plural
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation

RELAPSE_NS = 5_000_000_000
"""Digests that have agreed may differ again for this long, and their agreement still counts."""


class Difference(NamedTuple):
    """A token range whose replicas reported different digests."""

    span: str
    odd: Operation
    usual: Operation
    more: int
    """The number of other ranges that differed."""
    seconds: float
    """When both digests had been reported, since the recovery began."""

    def __str__(self) -> str:
        more = f" (and {self.more} more)" if self.more else ""
        nodes = f"{self.odd.node} and {self.usual.node}"
        return f"{nodes} still reported different digests of the token range {self.span}{more}"


def find_lasting_difference(history: History) -> Difference | None:
    """Returns the last difference of the digests during the recovery, unless they have agreed.

    New writes and expiring values make digests differ again for a moment. But if they differ for the whole second half of
    the recovery, an early agreement does not count.
    """
    comparisons = [*_compare_in_turn(history)]
    agreed_ns = [at_ns for at_ns, difference in comparisons if difference is None]
    if not comparisons:
        return None
    last_ns, difference = comparisons[-1]
    has_relapsed = agreed_ns and last_ns - agreed_ns[-1] > last_ns / 2 > RELAPSE_NS
    return difference if has_relapsed or not agreed_ns else None


def _compare_in_turn(history: History) -> Iterator[tuple[int, Difference | None]]:
    """Compares the latest digests of all nodes during the recovery. Yields the time since its start, and the result.

    A difference counts only after all nodes have been observed again. Otherwise, an old digest could make it look longer.
    """
    begin, end = history.phases.get("recovery", len(history)), history.phases.get("final", len(history))
    snapshots = [o for o in history.select_observations("digest") if begin < o.index < end and o.node]
    if (nodes := len({o.node for o in snapshots})) < 2:
        return
    began_ns, ranges = history.event(begin).time, history.select_observations("ranges")
    last: dict[str | None, Operation] = {}
    fresh, agreed = set[str | None](), False
    for snapshot in snapshots:
        last[snapshot.node] = snapshot
        fresh.add(snapshot.node)
        if len(last) < nodes or (agreed and len(fresh) < nodes):
            continue
        difference = _compare(last, ranges[-1].value if ranges else {}, began_ns)
        if len(fresh) == nodes or difference is None:
            yield snapshot.invoke.time - began_ns, difference
            fresh, agreed = set[str | None](), difference is None


def _compare(
    digests: Mapping[str | None, Operation], primaries: Mapping[str, Sequence[str]], began_ns: int
) -> Difference | None:
    """Compares the digests of each token range. A primary replica without a digest has no data in this range."""
    differing: dict[str, list[list[Operation]]] = {}
    for span in dict.fromkeys(span for snapshot in digests.values() for span in snapshot.value):
        own = (
            op
            for node, op in digests.items()
            if (node in primaries[span] if span in primaries else span in op.value)
        )
        if len(groups := group_by(own, lambda op, span=span: op.value.get(span))) > 1:
            differing[span] = sorted(groups.values(), key=len)
    if not differing:
        return None
    span, ((odd, *_), *_, (usual, *_)) = next(iter(differing.items()))
    seconds = round((min(odd.invoke.time, usual.invoke.time) - began_ns) / 1e9, 3)
    return Difference(span, odd, usual, len(differing) - 1, seconds)


def explain_difference(difference: Difference, limit_seconds: float, *, keys_differ: bool) -> Anomaly:
    """Describes digests that still differed after they had had `limit_seconds` to agree."""
    span, odd, usual, _, seconds = difference
    steps = [
        (o, f"range {span} has the digest {o.value.get(span, 'of no data')} on {o.node}")
        for o in (odd, usual)
    ]
    healed = min(odd.invoke.time, usual.invoke.time) / 1e9 - seconds
    limit = (
        f"the faults ended at {healed:.2f} s, so the deadline to agree was at {healed + limit_seconds:.2f} s"
    )
    if not keys_differ:
        limit += "; the values that sunder compared agree, so only the digests are known to differ"
    message = f"Different digests: {seconds:.1f} s after the heal, {difference}"
    return anomaly("digests-differ", None, message, [*steps, (usual, limit)])


def find_endless_exchange(history: History) -> list[Anomaly]:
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
