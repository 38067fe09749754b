"""Checks that the adds to a counter explain every value that clients read.

A read must include all adds that were acknowledged before it began. It may also include unanswered adds, and adds that were
still running. Adds may be negative.

The option `reads: final` judges only the reads after the heal. This is meant for Maelstrom's counters, whose nodes may
disagree until the end. The final reads must return the sum of all acknowledged adds, and possibly of
some unanswered ones.
"""

from bisect import bisect_left
from itertools import accumulate
from typing import Any, TypeGuard

from sunder.checkers.consistency import CounterObject, judge_order
from sunder.checkers.guarantees import CONSISTENCY_LEVELS, CounterGuarantee, guarantee_of
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    OPERATIONS_MAX,
    Anomaly,
    Checker,
    Findings,
    Step,
    Verdict,
    and_more,
    anomaly,
    conclude,
    explain_untested,
    garbled_answers,
)
from sunder.history.history import NEVER, History, Operation

ADDS_SHOWN_MAX = 3
SPAN_MAX = 4_000_000
"""The largest range of sums that is stored as a bit mask."""

SUMS_MAX = 1 << 16
"""The maximum number of sums to try for one read. If this is not enough, the read is undecided."""


class UnansweredSums:
    """All possible sums of the unanswered adds so far."""

    def __init__(self) -> None:
        self.least = 0
        self.most = 0
        self.values: list[int] = []
        self._bits = 1
        """Bit i is set if some of the unanswered adds have the sum `least + i`."""

    @property
    def exact(self) -> bool:
        return self.most - self.least <= SPAN_MAX

    def include(self, value: int) -> None:
        self.values.append(value)
        self.least += min(value, 0)
        self.most += max(value, 0)
        if self.exact:
            self._bits |= self._bits << abs(value)

    def __contains__(self, total: int) -> bool:
        return self.least <= total <= self.most and bool(self._bits >> (total - self.least) & 1)


class PossibleSums:
    """The values that a counter may have. Reads must be judged in the order in which they ended."""

    def __init__(self, adds: list[Operation], first: int) -> None:
        """`adds` lists all adds that did not fail, in the order in which they began. `first` is the initial value."""
        self._answered = sorted((a for a in adds if a.type == "ok"), key=lambda a: a.end)
        self._ends = [a.end for a in self._answered]
        self._sums = list(accumulate((a.invoke.value for a in self._answered), initial=first))
        self._began = list(accumulate((a.index for a in reversed(self._answered)), min))[::-1]
        """`_began[i]` is the earliest start in `_answered[i:]`."""
        self._unanswered = [a for a in adds if a.type != "ok"]
        self._included = UnansweredSums()

    def judge(self, value: int, begin: int, end: int) -> tuple[int, int, bool | None]:
        """Judges a value that was read between the events `begin` and `end`.

        Returns the lowest possible value, the highest possible value, and whether `value` is possible. The last item is
        None if there are too many sums to try.
        """
        first = last = bisect_left(self._ends, begin)
        concurrent: list[int] = []
        while last < len(self._answered) and self._began[last] < end:
            if self._answered[last].index < end:
                concurrent.append(self._answered[last].invoke.value)
            last += 1
        included = self._included
        while (n := len(included.values)) < len(self._unanswered) and self._unanswered[n].index < end:
            included.include(self._unanswered[n].invoke.value)
        sure = self._sums[first]
        least = sure + included.least + sum(v for v in concurrent if v < 0)
        most = sure + included.most + sum(v for v in concurrent if v > 0)
        return least, most, least <= value <= most and _is_sum(value - sure, concurrent, included)


def _is_sum(total: int, amounts: list[int], unanswered: UnansweredSums) -> bool | None:
    """Returns whether some of the amounts and some of the unanswered adds sum up to `total`. Returns None if there are
    too many sums to try.
    """
    if not unanswered.exact:
        amounts, unanswered = amounts + unanswered.values, UnansweredSums()
    rests = {total}
    """All results of subtracting some of the amounts from `total`. If some unanswered adds sum up to one of these
    results, the total is possible."""
    for amount in amounts:
        if any(rest in unanswered for rest in rests):
            return True
        rests |= {rest - amount for rest in rests}
        if len(rests) > SUMS_MAX:
            return None
    return any(rest in unanswered for rest in rests)


class Counter(Checker):
    name = "counter"
    claim = "every acknowledged increment is counted"
    keeps_anomalies = True
    guarantee = bool | CounterGuarantee
    levels = CONSISTENCY_LEVELS
    usual_level = "ordered-sequential"  # reads may be stale, but one order must explain all results
    # Before an eventual counter has converged, any read may miss acknowledged additions.
    other_levels = {"eventual": {"consistency": "eventual", "reads": "final"}}
    judges_windows = True
    key_holds = "counter"
    first_anomaly = "by-write"
    rank = (
        Kind("too-low", "Counter too low", Category.LOSS),
        Kind("phantom", "Phantom value"),
        Kind("too-high", "Counter too high"),
        Kind("no-sum", "Impossible sum"),
        "impossible-answer",
    )

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, CounterGuarantee)
        final = guarantee.reads == "final"
        found = Findings(self)
        found.include(garbled_answers(history, "read"))
        acknowledged = judged = 0
        tested = False
        undecided: list[str] = []
        not_judged: list[str] = []
        for key, ops in history.by_key("add", "read").items():
            before = found.kinds.total() + len(undecided)
            adds = [op for op in ops if op.f == "add" and op.possible]
            changed = sum(op.type == "ok" for op in adds)
            acknowledged += changed
            odd = next((op for op in adds if not _is_integer(op.invoke.value)), None)
            if odd is not None:
                undecided.append(_not_an_integer(odd, odd.invoke.value))
                continue
            first = guarantee.first(key)
            possible = PossibleSums(adds, first)
            reads = [op for op in ops if op.f == "read" and op.type == "ok"]
            for read in sorted(reads, key=lambda read: read.end):
                if final and not read.invoke.meta.get("final"):
                    continue
                if not _is_integer(read.value):
                    undecided.append(_not_an_integer(read, read.value))
                    continue
                judged += 1
                tested |= changed > 0 or read.value != first
                least, most, right = possible.judge(read.value, *_window(read, final=final))
                if right is None:
                    undecided.append(
                        f"read of {_counter_name(key)} (event {read.index}) has too many possible sums to try them all"
                    )
                if right is False:
                    kind = "too-low" if read.value < least else "too-high" if read.value > most else "no-sum"
                    found.add(kind, [read.index], _explain, kind, read, least, most, adds, final, first)
            if not final and found.kinds.total() + len(undecided) == before:
                order = judge_order(CounterObject(ops, first), guarantee.consistency, "the counter")
                found.include(filter(None, [order.anomaly]))
                not_judged.append(order.not_judged)
        if not undecided and (why := explain_untested(read=judged, changed=tested)):
            undecided.append(why.replace("no read", "no final read") if final else why)
        evidence = {"acknowledged": acknowledged, "reads": judged}
        scope = Scope.of_answers(history, "read").counting(judged, "reads")
        return conclude(
            history, self, found, undecided, evidence=evidence, not_judged=not_judged, scope=scope
        )


def _window(read: Operation, *, final: bool) -> tuple[int, int]:
    """Returns the events at which the read began and ended. For a final read, returns (NEVER, NEVER), because it must
    include all adds."""
    return (NEVER, NEVER) if final else (read.index, read.end)


def _is_integer(value: Any) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool)


def _not_an_integer(op: Operation, value: Any) -> str:
    kind = "nothing" if value is None else f"a {type(value).__name__}"
    return f"{op.f} of {_counter_name(op.key)} (event {op.index}) has {kind} instead of an integer"


def _counter_name(key: Any) -> str:
    return "the counter" if key is None else f"counter {key}"


def _explain(
    kind: str, read: Operation, least: int, most: int, adds: list[Operation], final: bool, first: int
) -> Anomaly:
    shows = f"read of {_counter_name(read.key)} (event {read.index}) returned {read.value}"
    begins = f"the initial value {first} and " if first else ""
    if kind == "no-sum":
        begin, end = _window(read, final=final)
        perhaps = [a for a in adds if a.end >= begin and a.index < end]
        sure = least - sum(min(a.invoke.value, 0) for a in perhaps)
        amounts = ", ".join(str(a.invoke.value) for a in perhaps[:ADDS_SHOWN_MAX])
        message = (
            f"Impossible sum: {shows}. {f'{begins}the acknowledged adds'.capitalize()} sum up to {sure}, and no combination of the "
            f"{'unanswered' if final else 'unfinished'} adds ({amounts}{and_more(len(perhaps) - ADDS_SHOWN_MAX)}) explains the difference"
        )
        steps: list[Step] = [(read, f"returned {read.value}")]
        steps += [(a, f"may have added {a.invoke.value}") for a in perhaps[:ADDS_SHOWN_MAX]]
        return anomaly(kind, read.key, message, steps)
    low = kind == "too-low"
    if low:
        chosen = [a for a in adds if a.type == "ok" and (final or a.end < read.index)]
        which = "acknowledged" if final else "acknowledged before the read began"
    else:
        chosen = [a for a in adds if final or a.index < read.end]
        which = "that may have happened" if final else "that began before the read ended"
    label, bound = ("low", f"at least {least}") if low else ("high", f"at most {most}")
    message = f"Counter too {label}: {shows}, but {begins}all adds {which} sum up to {bound}"
    steps = [(read, f"returned {read.value} instead of {bound}")]
    positive = [a for a in chosen if a.invoke.value > 0]
    for add in (_sufficient(positive, read.value - least) if low else None) or positive[-ADDS_SHOWN_MAX:]:
        steps.append((add, f"one of the adds {which}: {add.invoke.value}"))
    return anomaly(kind, read.key, message, steps)


def _sufficient(adds: list[Operation], spare: int) -> list[Operation]:
    """Returns a few adds whose sum proves that a read was too low. Returns an empty list if a witness has no room for
    them."""
    wanted = sum(a.invoke.value for a in adds) + spare
    taken: list[Operation] = []
    for add in sorted(adds, key=lambda a: -a.invoke.value):
        if wanted < 0:
            break
        taken.append(add)
        wanted -= add.invoke.value
    return taken if len(taken) < OPERATIONS_MAX else []
