"""Reads the convergence times: how long the replicas needed after each heal until all of them agreed.

A convergence time begins when the last fault that hinders replication has ended. A wrong clock and a fault on clients
hinder none. The time ends when every replica has each write that was acknowledged before then, or a later version of it
(harness/core/rounds/heal_timer.py). If the next such fault begins first, the measurement is "cut short".

That needs a change log, replica reads or digests (`Source`). The harness also compares the replicas, or else the answers
of all nodes, after each round, while no client writes. This module calls such a comparison "quiet". If clients kept
writing after the heal, its time begins at their last write (harness/core/rounds/stopwatch.py). `measure_rounds` decides
which quiet times count beside those of the heals.

Each time has two bounds: replicas still differed at the lower one, and agreed at the upper one. The harness records
them as an observation `convergence`.

`measure` reads the comparison at the end of the run, which begins with the phase `recovery`. The built-in store reports a
digest of each token range for it. For any other database, the harness reads every key through every node, and records
the result as an observation `agreement`.
"""

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Any, Literal

import msgspec

from sunder.checkers.guarantees import ConvergenceGuarantee, guarantee_of
from sunder.history import plural
from sunder.history.history import History, Operation
from sunder.history.op import SETTLE
from sunder.timeline.observations import read_observations
from sunder.timeline.steps import seen_after

CURVE_MAX = 200
"""The maximum number of points in `Agreement.curve`."""

MOMENT_NS = 5_000_000_000
"""Replicas that have agreed may differ again for this long, and their agreement still counts."""


OBSERVATION = "convergence"

Unit = Literal["keys", "token ranges", "nodes"]
After = Literal["heal", "write"]
Seconds = Annotated[float, msgspec.Meta(ge=0, lt=1e15)]

Source = Literal["change log", "replica reads", "digests", "answers"]
"""How the replicas were observed, from the most exact way to the least. "answers" are ordinary reads through each node.
They may repair the replicas, so they only show that the answers agree."""


class Last(msgspec.Struct, frozen=True):
    """The replica that caught up last, or that was still behind at the end."""

    node: str
    key: str
    """Empty if only digests were compared."""
    cause: str = ""
    """What repaired it, such as "a hint". Empty if that is unknown."""


class RoundTime(msgspec.Struct, frozen=True, kw_only=True):
    """The value of an observation `convergence`. All times but `began_ns` are nanoseconds since that time."""

    round: int
    began_ns: int
    after: After
    """Whether the time counts from the heal, or from the last write of the clients."""
    is_quiet: bool = True
    """Whether the replicas were compared only while no client was writing."""
    is_measured: bool = True
    """False if a node did not show its writes in time, or if the round has ended without a complete heal."""
    is_cut_short: bool = False
    """Whether the next fault began before the replicas agreed, and before the run had waited for them."""
    lower_ns: int
    upper_ns: int | None
    """None if the replicas were never seen to agree."""
    followed_ns: int = 0
    """How long the harness kept comparing the replicas after the heal."""
    unit: Unit
    nodes: tuple[str, ...]
    """The nodes that were compared."""
    what: str = ""
    """The last difference in words."""
    last: Last | None = None
    curve: Annotated[tuple[tuple[int, int], ...], msgspec.Meta(min_length=1)]
    """The number of keys or token ranges that differed at each time."""
    source: Source

    @property
    def is_polled(self) -> bool:
        """Whether the harness has polled the replicas through a user's client (harness/core/replicas/)."""
        return self.source == "replica reads" or self.unit == "nodes"


class Bounds(msgspec.Struct, frozen=True, kw_only=True):
    """The convergence time of one heal or round in seconds, as a verdict shows it."""

    round: int
    at_seconds: float
    """When the time began, since the start of the run."""
    lower: Seconds
    upper: Seconds | None
    siblings: int | None = None
    """The number of keys that had several values after the round. None if no key was read."""
    came_last: str = ""
    """Names the node and the key that caught up last, and the mechanism that repaired it.

    Omits the parts that are unknown.
    """
    last: Last | None = None
    source: Source


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """The value of an observation `agreement`. Times are nanoseconds since the run began."""

    keys: int
    nodes: tuple[str, ...]
    """The nodes that answer reads."""
    differing: int
    """The number of keys on which nodes differ, or whose value has changed since the previous round."""
    behind: tuple[str, ...] = ()
    """The nodes that differ from most others."""
    example: str = ""
    """One of the differing keys."""
    differed_ns: int = 0
    """The last time at which a key was seen to differ, in any round."""
    agreed_ns: int | None = None
    """The time since which all keys agree. None until this is certain."""
    empty: bool = False
    """Whether no answer contained any data."""


class Agreement(msgspec.Struct, frozen=True, kw_only=True):
    """The convergence time of a run, which is that of its slowest round. All times are seconds since that round's end."""

    seconds: Seconds | None
    """The time by which all replicas agreed. None if they were never seen to agree."""
    differed_seconds: Seconds
    """The last time at which replicas were seen to differ. The true convergence time lies between this and `seconds`."""
    watched_seconds: Seconds
    limit_seconds: float | None = None
    unit: Unit
    curve: Annotated[tuple[tuple[Seconds, int], ...], msgspec.Meta(min_length=1)]
    """The number of keys or token ranges that differed at each time."""
    after: After = "heal"
    is_quiet: bool = True
    """Whether the replicas were compared only while no client was writing.

    Under load, a replica may then have lagged longer.
    """
    rounds: tuple[Bounds, ...] = ()
    """One entry for each heal that was not cut short. If `is_quiet`, one entry for each round."""
    cut_short: tuple[Bounds, ...] = ()
    """The heals after which the next fault came first. They have only a lower bound."""
    source: Source
    """How the slowest time was observed."""

    @property
    def came_last(self) -> str:
        """Names the replica that caught up last in the slowest round, such as "n3 got k17 last, by a hint". Empty if unknown."""
        slowest = max(
            self.rounds, key=lambda each: (each.upper is None, each.upper or each.lower), default=None
        )
        return slowest.came_last if slowest else ""

    @property
    def slower_cut_short(self) -> Bounds | None:
        """The slowest heal that was cut short, if its lower bound exceeds all completed convergence times."""
        slowest = max(self.cut_short, key=lambda each: each.lower, default=None)
        return slowest if slowest and self.seconds is not None and slowest.lower > self.seconds else None


class ReplicaComparison(msgspec.Struct, frozen=True):
    """One comparison of all replicas. `what` says what differs, and the observations in `proof` show it."""

    at_ns: int
    differing: int
    what: str
    proof: tuple[Operation, ...]
    span: str = ""
    """The token range whose digests differ in the proof."""


class Measured(msgspec.Struct, frozen=True):
    agreement: Agreement
    last_difference: ReplicaComparison | None


def read_agreement(history: History) -> Agreement | None:
    """Returns the convergence time of a run, with the bounds of all its heals. None if nothing was measured.

    Raises Undecidable if an observation is damaged.
    """
    return choose_agreement(*read_times(history))


def read_times(history: History) -> tuple[Measured | None, list[Measured]]:
    """Returns the time of the comparison at the end of the run, and the times of the heals or rounds."""
    guarantee = guarantee_of(history, "convergence", ConvergenceGuarantee)
    times = measure_rounds(history, guarantee.seconds_max)
    if guarantee.same_hashes:
        return measure(history, guarantee.seconds_max), times
    return None, [each for each in times if not each.agreement.is_quiet]


def choose_agreement(at_end: Measured | None, times: Sequence[Measured]) -> Agreement | None:
    """Returns the slowest of the times, with the bounds of all.

    Uses the comparison at the end of the run instead if the rounds have no times. It does so too if they were only
    compared while no client wrote, and the replicas still differed at the end.
    """
    shown = summarize(times)
    if at_end is not None and (
        shown is None or (at_end.agreement.seconds is None and shown.seconds is not None and shown.is_quiet)
    ):
        return msgspec.structs.replace(at_end.agreement, rounds=shown.rounds if shown else ())
    return shown


def rounds(history: History) -> list[tuple[Operation, Round]]:
    """Returns the observations `agreement`. Raises Undecidable if one of them is damaged."""
    return read_observations(history, "agreement", Round)


def measure_rounds(history: History, limit_seconds: float | None) -> list[Measured]:
    """Returns the convergence time of each heal, or else of each round. Raises Undecidable if one of them is damaged.

    If the final comparison of all keys found a difference, the last round has two quiet times. The second one is used.
    """
    heals: list[Measured] = []
    quiet: dict[int, tuple[RoundTime, Measured]] = {}
    settles = [op for op in history.nemesis if op.f == SETTLE]
    times = read_observations(history, OBSERVATION, RoundTime)
    for snapshot, time in times:
        if not time.is_measured:
            continue
        seen = _find_seen(history, settles, snapshot, time)
        bounds = Bounds(
            round=time.round,
            at_seconds=_seconds(time.began_ns),
            lower=_seconds(time.lower_ns),
            upper=None if time.upper_ns is None else _seconds(time.upper_ns),
            siblings=count if seen.get("keys") and isinstance(count := seen.get("siblings"), int) else None,
            came_last=_describe_last(time),
            last=time.last,
            source=time.source,
        )
        agreement = Agreement(
            seconds=bounds.upper,
            differed_seconds=bounds.lower,
            watched_seconds=_seconds(time.curve[-1][0]),
            limit_seconds=limit_seconds,
            unit=time.unit,
            curve=tuple((_seconds(at_ns), count) for at_ns, count in time.curve),
            after=time.after,
            is_quiet=time.is_quiet,
            rounds=() if time.is_cut_short else (bounds,),
            cut_short=(bounds,) if time.is_cut_short else (),
            source=time.source,
        )
        difference = (
            ReplicaComparison(time.began_ns + time.lower_ns, 1, time.what, (snapshot,)) if time.what else None
        )
        if time.is_quiet and not time.is_polled:
            quiet[time.round] = time, Measured(agreement, difference)
        else:
            heals.append(Measured(agreement, difference))
    if not any(each.agreement.rounds for each in heals):
        return [*heals, *(each for _, each in quiet.values())]
    last = _find_last_heals(time for _, time in times)
    polled = {t.round: t for _, t in times if t.is_polled and t.is_measured and not t.is_cut_short}

    def adds_something(time: RoundTime) -> bool:
        if own := polled.get(time.round):
            # Answers also differ for a moment because of unacknowledged writes. So they count only if they break the
            # guarantee, and still differed when the replicas agreed.
            is_broken = time.upper_ns is None or _seconds(time.lower_ns) > (limit_seconds or math.inf)
            is_later = (
                own.upper_ns is not None and time.began_ns + time.lower_ns > own.began_ns + own.upper_ns
            )
            return is_broken and is_later
        return bool(polled and time.what) or (time.round in last and not last[time.round].is_measured)

    return [*heals, *(each for time, each in quiet.values() if adds_something(time))]


def list_doubts(history: History, limit_seconds: float | None) -> list[str]:
    """Describes the heals after which the replicas were not measured well enough to tell whether they converged in time."""
    times = [time for _, time in read_observations(history, OBSERVATION, RoundTime)]
    if limit_seconds is None:
        return [
            f"the replicas did not agree without sunder's reads: after {time.lower_ns / 1e9:.1f} s, {time.what}; "
            "if their repair needs longer, raise --recovery-time, or name a limit as in `converges within 60 s`"
            for time in times
            if time.is_polled and time.is_measured and time.upper_ns is None and not time.is_cut_short
        ][:1]
    doubts = [
        f"the replicas could not be followed for {limit_seconds:g} s after the heal at {time.began_ns / 1e9:.1f} s"
        f"{f' ({time.what})' if time.what else ''}, so their convergence time is unknown; see the logs of the nodes"
        for time in times
        if (time.is_cut_short or not time.is_measured)
        and _seconds(time.lower_ns) <= limit_seconds < _seconds(time.followed_ns)
    ]
    compared = {time.round for time in times if time.is_quiet}
    return doubts or [
        f"the replicas were not compared after the last heal of round {number}, so their convergence time is unknown"
        for number, time in _find_last_heals(times).items()
        if not (time.is_measured or time.is_cut_short or number in compared)
    ]


def _find_last_heals(times: Iterable[RoundTime]) -> dict[int, RoundTime]:
    return {time.round: time for time in sorted(times, key=lambda each: each.began_ns) if not time.is_quiet}


def _find_seen(
    history: History, settles: Sequence[Operation], snapshot: Operation, time: RoundTime
) -> dict[str, Any]:
    """Returns the evidence of the settle step that ended the round of `time`, or {} if the history does not contain it.

    It matches by position and not by round number, because a window of a long run may begin with any round.
    """
    if time.is_quiet:
        at = bisect_left(settles, snapshot.index, key=lambda op: op.index) - 1
        return seen_after(settles[at]) if at >= 0 and snapshot.index < settles[at].end else {}
    if time.began_ns < history.event(0).time:  # its round may have ended before this window
        return {}
    at = bisect_left(settles, time.began_ns, key=lambda op: op.end_ns)
    return seen_after(settles[at]) if at < len(settles) else {}


def _describe_last(time: RoundTime) -> str:
    last = time.last
    if last is None:
        return ""
    if time.upper_ns is None:
        return f"{last.node} was still behind{f' on {last.key}' if last.key else ''}"
    if not last.key:
        return f"{last.node} caught up last"
    return f"{last.node} got {last.key} last" + (f", by {last.cause}" if last.cause else "")


def summarize(times: Sequence[Measured]) -> Agreement | None:
    """Returns the time of the slowest round, with the bounds of all. None if all were cut short."""
    slowest = max(
        (each.agreement for each in times if each.agreement.rounds),
        key=lambda each: (each.seconds is None, each.seconds or each.watched_seconds),
        default=None,
    )
    return slowest and msgspec.structs.replace(
        slowest,
        rounds=tuple(bounds for each in times for bounds in each.agreement.rounds),
        cut_short=tuple(bounds for each in times for bounds in each.agreement.cut_short),
    )


def _seconds(ns: int) -> float:
    return round(max(0, ns) / 1e9, 3)


def measure(history: History, limit_seconds: float | None) -> Measured | None:
    """Returns the time of the comparison at the end of the run, or None if the replicas were not compared after the heal."""
    begin = history.phases.get("recovery")
    if begin is None:
        return None
    healed_ns = history.event(begin).time
    if read := [(op, each) for op, each in rounds(history) if len(each.nodes) > 1]:
        snapshots = [
            ReplicaComparison(op.invoke.time, each.differing, describe_keys(each), (op,)) for op, each in read
        ]
        agreed_ns, differed_ns = read[-1][1].agreed_ns, read[-1][1].differed_ns
    elif snapshots := _until_agreement([*_compare_digests(history, begin)], healed_ns):
        agreed_ns = None if snapshots[-1].differing else snapshots[-1].at_ns
        differed_ns = max((snapshot.at_ns for snapshot in snapshots if snapshot.differing), default=0)
    else:
        return None

    def since(at_ns: int) -> float:
        return _seconds(at_ns - healed_ns)

    shown = [*snapshots[: -1 : len(snapshots) // CURVE_MAX + 1], snapshots[-1]]
    agreement = Agreement(
        seconds=None if agreed_ns is None else since(agreed_ns),
        differed_seconds=since(differed_ns),
        watched_seconds=since(snapshots[-1].at_ns),
        limit_seconds=limit_seconds,
        unit="keys" if read else "token ranges",
        curve=tuple((since(snapshot.at_ns), snapshot.differing) for snapshot in shown),
        source="answers" if read else "digests",
    )
    return Measured(
        agreement, next((snapshot for snapshot in reversed(snapshots) if snapshot.differing), None)
    )


def describe_keys(each: Round) -> str:
    """Says which nodes differ on how many keys."""
    keys = f"{each.differing:,} of {plural.count(each.keys, 'key')}, such as {each.example}"
    if not each.behind:
        return f"the values still changed for {keys}"
    verb = "differed" if len(each.behind) < len(each.nodes) else "disagreed"
    others = " from the other nodes" if verb == "differed" else ""
    return f"{', '.join(each.behind)} still {verb}{others} on {keys}"


def _until_agreement(snapshots: list[ReplicaComparison], healed_ns: int) -> list[ReplicaComparison]:
    """Leaves out the comparisons after the first agreement.

    New writes and expiring values make replicas differ again for a moment. But if replicas differ for the whole second half
    of the recovery, an early agreement does not count.
    """
    agreed = [at for at, snapshot in enumerate(snapshots) if not snapshot.differing]
    if (
        not agreed
        or snapshots[-1].at_ns - snapshots[agreed[-1]].at_ns
        > (snapshots[-1].at_ns - healed_ns) / 2
        > MOMENT_NS
    ):
        return snapshots
    return snapshots[: agreed[0] + 1]


def _compare_digests(history: History, begin: int) -> Iterator[ReplicaComparison]:
    """Compares the latest digests of all nodes during the recovery.

    A difference counts only after all nodes have been observed again. Otherwise, an old digest could make it look longer.
    """
    end = history.phases.get("final", len(history))
    snapshots = [
        o for o in history.select_observations("digest") if begin < o.index < end and o.node is not None
    ]
    nodes = len({o.node for o in snapshots})
    last: dict[str | None, Operation] = {}
    fresh, agreed = set[str | None](), False
    for snapshot in snapshots if nodes > 1 else ():
        last[snapshot.node] = snapshot
        fresh.add(snapshot.node)
        if len(last) < nodes or (agreed and len(fresh) < nodes):
            continue
        compared = _compare(last, history)
        if len(fresh) == nodes or not compared.differing:
            yield compared
            fresh, agreed = set[str | None](), not compared.differing


def _compare(digests: dict[str | None, Operation], history: History) -> ReplicaComparison:
    """Compares the digests of each token range. A primary replica without a digest has no data in this range."""
    primaries = history.once(_primaries_of_ranges)
    by_range: dict[str, dict[str | None, list[Operation]]] = {}
    for snapshot in digests.values():
        for span in snapshot.value:
            by_range.setdefault(span, {})
    for span, groups in by_range.items():
        for node, snapshot in digests.items():
            if node in primaries[span] if span in primaries else span in snapshot.value:
                groups.setdefault(snapshot.value.get(span), []).append(snapshot)
    differing = {
        span: sorted(groups.values(), key=len) for span, groups in by_range.items() if len(groups) > 1
    }
    if not differing:
        return ReplicaComparison(max(snapshot.invoke.time for snapshot in digests.values()), 0, "", ())
    span, ((odd, *_), *_, (usual, *_)) = next(iter(differing.items()))
    more = f" (and {len(differing) - 1} more)" if len(differing) > 1 else ""
    what = f"{odd.node} and {usual.node} still reported different digests of the token range {span}{more}"
    return ReplicaComparison(
        min(odd.invoke.time, usual.invoke.time), len(differing), what, (odd, usual), span
    )


def _primaries_of_ranges(history: History) -> dict[str, list[str]]:
    return next(
        (snapshot.value for snapshot in reversed(history.select_observations("ranges"))),
        dict[str, list[str]](),
    )
