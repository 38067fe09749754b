"""Measures what each fault cost the users of the database: how long no client was served, and how slow the answers were.

The database counts as down while no operation succeeds, and most clients, or the clients of most nodes, wait or are
refused. So one slow node causes an outage only if the clients depend on it. A time without requests is not an outage.
If only one kind of operation fails, such as `put` while a database has no leader, this is an outage too.
"""

import sys
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from operator import attrgetter
from typing import Any, Literal, cast

import msgspec

from sunder.checkers.guarantees import OutageGuarantee
from sunder.checkers.health.errors import is_answer
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.faults import faults_without_effect
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.last_answers import list_last_answers
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    ANOMALIES_MAX,
    OPERATIONS_MAX,
    Anomaly,
    Checker,
    Step,
    Verdict,
    anomaly,
    cap_list,
    conclude,
)
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.history.op import is_auditor
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.operations import count_clients, identify_client, kind_of, locate, may_need_lock
from sunder.timeline.steps import describe_failpoint, description, family_of, find_injection, name_of

OUTAGE_NS_MIN = 100_000_000
"""A shorter time without service is not an outage, unless the guarantee sets a lower limit."""

KIND_GAP = 20
"""If only one kind of operation fails, its outage must last this many times its average time between two successes.

The reason is that some kinds, such as `cas`, often fail in a healthy database. Errors that last longer than the user's
limit count regardless of this factor.
"""

SILENCE_NS_MAX = 1_000_000_000
"""An outage ends if no client sends a request for this long, although at least one client is free. Without requests,
nothing shows that the database is still down."""

UNSERVED_MIN = 5
"""If this many operations fail after the last success, the clients have stopped during an outage."""

WAITING_SHOWN = 5


class Fault(msgspec.Struct, frozen=True):
    """A fault that took effect, and the time at which it did."""

    op: Operation
    at_ns: int
    clocks_wrong_until_ns: int | None = None
    """None unless the fault harms only clocks."""

    def __str__(self) -> str:
        """
        >>> from sunder.history.op import Op
        >>> str(Fault(Operation(Op("nemesis", "invoke", "kill", value={"nodes": ["n1", "n2"]})), 12_040_000_000))
        'kill n1 n2 at 12.0 s'
        """
        about = description(self.op)
        nodes: Any = about.get("nodes") or about.get("offsets_ns") or about.get("rates_ppm")
        if isinstance(nodes, dict):  # the error of each node's clock
            nodes = [name for name, error in cast("dict[str, Any]", nodes).items() if error]
        names = map(str, cast("list[Any]", nodes)) if isinstance(nodes, list) else ()
        return (
            f"{' '.join((name_of(self.op), *names))} at {self.at_ns / 1e9:.1f} s{describe_failpoint(self.op)}"
        )


class Cost(msgspec.Struct, frozen=True, kw_only=True):
    """What a fault cost. `event` is the index of the event that requested the fault."""

    event: int
    fault: str
    down_seconds: float
    """The longest time without service."""
    only: str = ""
    """The kind of operation that did not succeed. Empty if no operation of any kind succeeded."""
    p99_ms: float | None
    """The 99th percentile of the latencies between this fault and the next one. None if there were no operations."""


class Outage(msgspec.Struct, frozen=True):
    """A time in which no operation succeeded. If `only` names a kind of operation, this is true only for that kind.

    `waiting` lists the operations that failed or had no answer yet during this time. `before` is the last operation
    that succeeded before the outage, and `after` the first one after it, if there is any.
    """

    only: str
    begin_ns: int
    end_ns: int
    waiting: tuple[Operation, ...]
    before: Operation
    after: Operation | None

    @property
    def ns(self) -> int:
        return self.end_ns - self.begin_ns

    def common_ns(self, other: Outage) -> int:
        """Returns how long both outages lasted at the same time."""
        return max(0, min(self.end_ns, other.end_ns) - max(self.begin_ns, other.begin_ns))


class Outages(Checker):
    name = "outages"
    claim = "clients never wait for service longer than the limit"
    subject = "run"
    guarantee = Literal[False] | OutageGuarantee
    needs_recovery = True
    rank = (Kind("outage", category=Category.OUTAGE), Kind("outage-without-fault", category=Category.OUTAGE))
    sorts_anomalies = True

    @classmethod
    def notices(cls, history: History) -> bool:
        return bool(history.header.families)

    def check(self, history: History) -> Verdict:
        allowed: float | None = get_guarantee_options(history, self.name).get("seconds_max")
        shortest_ns = OUTAGE_NS_MIN if allowed is None else min(OUTAGE_NS_MIN, int(allowed * 1e9))
        faults = _faults(history)
        operations = [*_list_requests(history)]
        complete = list(_outages(history, operations, shortest_ns))
        longest = _longest(faults, complete, shortest_ns)
        every = [*complete]
        for only, asked in _kinds(operations).items():
            kind_ns = max(shortest_ns, KIND_GAP * _mean_gap_ns(history, asked))
            # A kind that fails even without faults may also fail between two outages by chance.
            excused = max if _is_reliable(asked, faults) else sum
            least_ns = kind_ns if allowed is None else min(kind_ns, int(allowed * 1e9))
            partial = [
                outage
                for outage in _outages(history, asked, least_ns, only)
                # Count only the time outside of complete outages, because after a complete outage, it takes a moment
                # until an operation of each kind has succeeded.
                if outage.ns - excused([0, *map(outage.common_ns, complete)]) >= kind_ns
                or (allowed is not None and _count_refused_ns(outage, complete) > allowed * 1e9)
            ]
            every += partial
            longest = [
                max(filter(None, both), key=lambda outage: outage.ns, default=None)
                for both in zip(longest, _longest(faults, partial, least_ns), strict=True)
            ]
        excuses = Excuses(history)
        p99_ms_before, *p99_ms = _slowest_ms(
            () if history.is_excerpt else operations, [fault.at_ns for fault in faults]
        )
        costs: list[Cost] = []
        families: dict[str, float] = {}
        for fault, outage, slowest_ms in zip(faults, longest, p99_ms, strict=True):
            seconds = round(outage.ns / 1e9, 3) if outage else 0.0
            costs.append(
                Cost(
                    event=fault.op.index,
                    fault=str(fault),
                    down_seconds=seconds,
                    only=outage.only if outage else "",
                    p99_ms=slowest_ms,
                )
            )
            family = family_of(fault.op)
            families[family] = max(families.get(family, 0.0), seconds)
        costs.sort(key=lambda cost: (-cost.down_seconds, -(cost.p99_ms or 0)))
        evidence = {
            "down_seconds": families,
            "p99_ms_before": p99_ms_before,
            **cap_list("faults", msgspec.to_builtins(costs)),
        }
        anomalies: list[Anomaly] = []
        if allowed is not None:
            unexcused = [each for each in every if not _is_excused(history, excuses, each, allowed)]
            # An excused outage must not hide a shorter one after the same fault.
            worst = longest if len(unexcused) == len(every) else _longest(faults, unexcused, shortest_ns)
            long: list[tuple[Fault | None, Outage]] = [
                (fault, outage)
                for fault, outage in zip(faults, worst, strict=True)
                if outage is not None and outage.ns > allowed * 1e9
            ]
            # The limit also holds before the first fault, and without any.
            if history.header.keeps_books or not history.header.families:
                first_ns = faults[0].op.invoke.time if faults else sys.maxsize
                early = [each for each in unexcused if _began_early(each, first_ns, allowed * 1e9)]
                long[:0] = [(None, each) for each in early]
            anomalies = [
                _too_long(history if at < ANOMALIES_MAX else None, fault, outage, allowed)
                for at, (fault, outage) in enumerate(long)
            ]
            evidence |= excuses.summarize()
        judged = allowed is not None
        has_measured = faults or (judged and not history.header.families)
        undecided = "" if has_measured else "no fault took effect, so there was nothing to measure"
        if faults and allowed is not None and not history.header.simulated:
            undecided = _explain_unmeasured_outage(history, operations, faults, allowed)
        scope = Scope.of(operations).counting(sum(map(history.weigh, operations)), "operations")
        return conclude(history, self, anomalies, undecided, evidence=evidence, judged=judged, scope=scope)


def _list_requests(history: History) -> Iterator[Operation]:
    """Yields the completed operations, except failed final reads of a key that another node has served.

    The harness repeats those for a long time, also through nodes that never serve reads, such as standbys.
    """
    done = [op for op in history.client if op.parent is None and op.complete is not None]
    done = [op for op in done if not is_auditor(op.process)]
    served = {op.key: op.end for op in reversed(done) if op.type == "ok" and op.invoke.meta.get("final")}
    for op in done:
        if op.type == "ok" or not op.invoke.meta.get("final") or op.end < served.get(op.key, sys.maxsize):
            yield op


def _faults(history: History) -> list[Fault]:
    """Returns the faults that took effect, in order."""
    without_effect = faults_without_effect(history)
    on_clocks = (each for each in timeline_of(history).episodes if each.harm == Harm.CLOCK)
    ends_ns = {each.cause.index: each.possible.end_ns for each in on_clocks}
    found = [
        Fault(op, begun[1], ends_ns.get(op.index))
        for op in timeline_of(history).faults
        if op.type == "ok"
        and op.parent is None
        and op.index not in without_effect
        and (begun := find_injection(history, op)) is not None
    ]
    return sorted(found, key=lambda fault: fault.at_ns)


def _began_early(outage: Outage, first_ns: int, limit_ns: float) -> bool:
    """Whether an outage counts as having begun before the first fault, which was requested at `first_ns`.

    It does if its part before the fault exceeds the limit alone, or if the whole outage exceeds the limit only because
    of that part.
    """
    before_ns = min(outage.end_ns, first_ns) - outage.begin_ns
    return before_ns > limit_ns or (
        before_ns >= OUTAGE_NS_MIN and outage.ns - before_ns <= limit_ns < outage.ns
    )


def _is_excused(history: History, excuses: Excuses, outage: Outage, allowed: float) -> bool:
    """Whether an outage stays within the limit after subtracting the time in which faults on clients held these clients up."""
    if outage.ns <= allowed * 1e9:
        return False
    incidents = [(op, _describe_wait(history, outage, op)) for op in outage.waiting]
    distinct = dict.fromkeys(incident for _, incident in incidents)
    excused = [each for each in distinct if excuses.find_unexplained_ns(each) <= allowed * 1e9]
    left = [op for op, incident in incidents if incident not in excused]
    if not excused or _is_general(history, left, {op.node for op in outage.waiting}):
        return False
    return bool(excuses.excuse(excused[0]))


def _describe_wait(history: History, outage: Outage, op: Operation) -> Incident:
    client = identify_client(history.header, op.process)
    kinds = (
        (IncidentKind.OUTAGE, IncidentKind.BLOCKED_OUTAGE)
        if may_need_lock(history, op)
        else (IncidentKind.OUTAGE,)
    )
    span = Span(outage.begin_ns, outage.end_ns)
    return Incident(kinds, span, locate(history, op), client if isinstance(client, int) else None)


def _is_general(history: History, unserved: Sequence[Operation], used: set[str | None]) -> bool:
    """Whether these operations come from most clients, or go to most of the `used` nodes."""
    clients, serving = count_clients(history.header), {*history.header.serving}
    # A client continues under a new number after an operation without an answer.
    hit = {op.process % clients for op in unserved if isinstance(op.process, int)}
    nodes = min(len(used & serving or serving), clients)
    return 2 * len(hit) > clients or 2 * len({op.node for op in unserved}) > nodes


def _kinds(operations: Sequence[Operation]) -> dict[str, list[Operation]]:
    """Groups operations by their kind. Returns nothing if there is only one."""
    found = group_by(operations, kind_of)
    return found if len(found) > 1 else {}


def _explain_unmeasured_outage(
    history: History, operations: Sequence[Operation], faults: Sequence[Fault], allowed: float
) -> str:
    """Returns a message if the length of the last outage is unknown, or else "".

    It is unknown if the clients stopped during an outage or right after a fault, and the next success came later than
    the limit allows.
    """
    heal = history.phases.get("heal")
    served = [op for op in operations if op.type == "ok"]
    if heal is None or not (earlier := [op.end_ns for op in served if op.end < heal]):
        return ""
    last_ns = max(earlier)
    next_ns = min((op.end_ns for op in served if op.end > heal), default=history.last_ns)
    unserved = sum(
        op.index < heal and op.end_ns > last_ns + OUTAGE_NS_MIN for op in operations if op.type != "ok"
    )
    is_down = faults[-1].at_ns > last_ns - OUTAGE_NS_MIN or unserved >= UNSERVED_MIN
    if not is_down or next_ns - last_ns <= allowed * 1e9:
        return ""
    return (
        f"the clients stopped too early to measure the outage after {faults[-1]}, and the next operation succeeded "
        f"{(next_ns - last_ns) / 1e9:.3g} s later: make the run longer"
    )


def _mean_gap_ns(history: History, operations: Sequence[Operation]) -> int:
    """Returns the average time between two successes. Leaves out the longest one, which may be the outage."""
    times = sorted([op.end_ns for op in operations if op.type == "ok"])
    gaps = [later - earlier for earlier, later in pairwise(times)]
    count = (
        sum(history.weigh(op) for op in operations if op.type == "ok") - 1
        if history.is_excerpt
        else len(gaps)
    )
    return (sum(gaps) - max(gaps)) // (count - 1) if min(count, len(gaps)) > 1 else sum(gaps)


def _count_refused_ns(outage: Outage, complete: Sequence[Outage]) -> int:
    """Returns how long errors prove that one kind of operation was down: from the start of the outage to the last error.

    This leaves out the time until a client next tried this kind. Returns 0 if all errors overlap outages of all kinds.
    Also returns 0 if one of the errors is a real answer, such as that of a `cas` that found another value.
    """
    near = [each for each in complete if outage.common_ns(each)]
    is_own = any(
        all(op.end_ns < each.begin_ns or each.end_ns < op.invoke.time for each in near)
        for op in outage.waiting
    )
    if not is_own or any(map(is_answer, outage.waiting)):
        return 0
    return min(outage.end_ns, max(op.end_ns for op in outage.waiting)) - outage.begin_ns


def _is_reliable(operations: Sequence[Operation], faults: Sequence[Fault]) -> bool:
    """Whether all of these operations succeeded before the first fault."""
    first_ns = faults[0].op.invoke.time if faults else None
    return first_ns is not None and {op.type for op in operations if op.end_ns < first_ns} == {"ok"}


def _outages(
    history: History, operations: Sequence[Operation], shortest_ns: int, only: str = ""
) -> Iterator[Outage]:
    """Yields all outages, including those before the first fault. `only` names the kind of the operations if all are of
    one kind."""
    served = sorted([op for op in operations if op.type == "ok"], key=attrgetter("end_ns"))
    if not served:
        return
    last_ns = max(map(attrgetter("end_ns"), operations))
    gaps: list[tuple[int, int, Operation, Operation | None]] = [
        (before.end_ns, after.end_ns, before, after)
        for before, after in pairwise(served)
        if after.end_ns - before.end_ns >= shortest_ns and history.may_precede_gap(before, only)
    ]
    if last_ns - served[-1].end_ns >= shortest_ns:
        gaps.append((served[-1].end_ns, last_ns, served[-1], None))
    waiting: list[list[Operation]] = [[] for _ in gaps]
    begins, ends = [*(gap[0] for gap in gaps), sys.maxsize], [gap[1] for gap in gaps]
    for op in operations if gaps else ():
        gap = bisect_right(ends, op.invoke.time)
        while begins[gap] < op.end_ns:
            waiting[gap].append(op)
            gap += 1
    clients, used = count_clients(history.header), {op.node for op in operations}
    for (begin_ns, end_ns, before, after), asked in zip(gaps, waiting, strict=True):
        for part, until_ns in _without_silence(asked, clients, end_ns):
            from_ns = max(begin_ns, part[0].invoke.time)
            unserved = tuple(op for op in part if op is not after)
            if until_ns - from_ns >= shortest_ns and _is_general(history, unserved, used):
                yield Outage(only, from_ns, until_ns, unserved, before, after)


def _without_silence(
    operations: Sequence[Operation], clients: int, end_ns: int
) -> Iterator[tuple[list[Operation], int]]:
    """Splits the operations wherever clients were silent: one was free, but none sent a request for SILENCE_NS_MAX.

    Yields each part with its end: the time at which the silence after it began, or `end_ns` if that is earlier.
    """
    part: list[Operation] = []
    busy: list[int] = []
    """The times at which the waiting clients become free, as a heap."""
    free_ns = 0
    """The time since which a client could have sent another request."""
    for op in operations:
        if part and op.invoke.time - free_ns > SILENCE_NS_MAX:
            yield part, min(free_ns, end_ns)
            part = []
        part.append(op)
        while busy and busy[0] <= op.invoke.time:
            heappop(busy)
        heappush(busy, op.end_ns)
        free_ns = op.invoke.time if len(busy) < clients else busy[0]
    if part:
        yield part, end_ns if end_ns - free_ns <= SILENCE_NS_MAX else free_ns


def _longest(faults: Sequence[Fault], outages: Sequence[Outage], shortest_ns: int) -> list[Outage | None]:
    """Returns the longest outage that each fault caused.

    An outage belongs to the last fault before it, even if other faults are injected before it ends. It counts only if it is
    longer than all outages before the first fault.
    """
    found: list[Outage | None] = [None] * len(faults)
    times = [fault.at_ns for fault in faults]
    if not faults:
        return found
    usual_ns = max([shortest_ns, *(o.ns for o in outages if o.end_ns <= times[0])])
    for outage in outages:
        begin_ns, cause = outage.begin_ns, bisect_right(times, outage.begin_ns) - 1
        # Even without a fault, clients sometimes wait for up to `usual_ns`. So if the next fault came this early in
        # an outage, it is the cause.
        if any(
            begin_ns < time < min(outage.end_ns, begin_ns + usual_ns) for time in times[cause + 1 : cause + 2]
        ):
            cause += 1
            begin_ns = times[cause]
        elif cause < 0 and times[0] < outage.end_ns:
            # A slow injection takes effect before it returns.
            cause, begin_ns = 0, max(begin_ns, faults[0].op.invoke.time)
        if (likelier := _skip_clocks(faults, cause, outage.begin_ns - usual_ns)) != cause:
            cause, begin_ns = likelier, max(outage.begin_ns, times[likelier])
        known = found[cause] if cause >= 0 else None
        if cause >= 0 and outage.end_ns - begin_ns >= max(usual_ns, known.ns if known else 0):
            found[cause] = msgspec.structs.replace(outage, begin_ns=begin_ns)
    return found


def _skip_clocks(faults: Sequence[Fault], cause: int, since_ns: int) -> int:
    """Returns the position of the last fault up to `cause` that may have started an outage soon after `since_ns`.

    A wrong clock rarely stops the service. So it is the cause only if it is still wrong, and no other fault has just begun.
    """
    is_wrong = False
    for at in range(cause, -1, -1):
        if (until_ns := faults[at].clocks_wrong_until_ns) is None:
            return cause if is_wrong and faults[at].at_ns < since_ns else at
        is_wrong |= until_ns >= since_ns
    return cause


def _slowest_ms(operations: Sequence[Operation], times: Sequence[int]) -> list[float | None]:
    """Returns the 99th percentile of the latencies in each period: before the first fault, and from each fault to the
    next."""
    latencies: list[list[int]] = [[] for _ in range(len(times) + 1)]
    for op in operations:
        if op.possible:  # a client that is refused at once does not wait
            began_ns = op.invoke.time
            # Operations that were running when the first fault was injected belong to this fault.
            period = bisect_right(times, began_ns) or (bool(times) and op.end_ns > times[0])
            latencies[period].append(op.end_ns - began_ns)
    return [
        round(sorted(each)[-(-len(each) * 99 // 100) - 1] / 1e6, 3) if each else None for each in latencies
    ]


def _too_long(history: History | None, fault: Fault | None, outage: Outage, allowed: float) -> Anomaly:
    """Returns the anomaly for an outage that exceeds the limit.

    If `history` is given, the context includes the last answer of each node. This costs a pass over all operations.
    """
    back = "" if outage.after else ", and none later"
    what = f"no {outage.only} succeeded" if outage.only else "no client was served"
    when = f"after {fault}" if fault else f"from {outage.begin_ns / 1e9:.1f} s on, before any fault"
    message = f"Outage: {what} for {outage.ns / 1e9:.3g} s {when}{back}; the limit is {allowed:g} s"
    steps: list[Step] = [(fault.op, "the last fault before the outage")] if fault else []
    steps.append((outage.before, "the last operation that succeeded before the outage"))
    slowest: dict[str | None, Operation] = {}
    for op in sorted(outage.waiting, key=lambda op: op.invoke.time - op.end_ns):
        slowest.setdefault(op.node, op)
    steps += [(op, "did not succeed during the outage") for op in [*slowest.values()][:WAITING_SHOWN]]
    context = [(outage.after, "the first operation that succeeded after the outage")] if outage.after else []
    if history is not None:
        alike = (op for op in history.client if not outage.only or kind_of(op) == outage.only)
        context += list_last_answers(history, alike, outage.end_ns)
    kind = "outage" if fault else "outage-without-fault"
    return anomaly(kind, None, message, steps, context=context, context_max=OPERATIONS_MAX)
