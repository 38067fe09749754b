"""Reads the convergence times: how long the replicas needed after each heal until all of them agreed.

A convergence time begins when the last fault that hinders replication has ended. A wrong clock and a fault on clients
hinder none. The time ends when every replica has each write that was acknowledged before then, or a later version of it.
Once the clients rest, the replicas must also agree on all later writes. Such a measurement is called "quiet".

The watcher (harness/core/replicas/watcher.py) records each measurement as an observation `convergence`. Its result is a
`Time`, which keeps its `TimeOutcome` wherever it is shown. checkers/dynamo/convergence.py judges the measurements, and
checkers/figures/convergence.py makes the figure of them.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Annotated, Literal, NamedTuple, get_args

import msgspec

from sunder.checkers.guarantees import ConvergenceGuarantee, guarantee_of
from sunder.history.history import History, Operation
from sunder.timeline.observations import read_observations

OBSERVATION, SUMMARY = "convergence", "agreement"

Unit = Literal["keys", "token ranges", "nodes"]
After = Literal["heal", "write"]
Seconds = Annotated[float, msgspec.Meta(ge=0, lt=1e15)]

Means = Literal["change log", "replica reads", "digests", "answers"]
"""How the replicas were observed, from the most exact way to the least. "answers" are ordinary reads through each node.
They may repair the replicas, so they only show that the answers agree."""


class TimeOutcome(StrEnum):
    """How a measurement has ended."""

    AGREED = "agreed"
    LOST = "lost-write"
    """The replicas agreed, but all of them lacked an acknowledged write."""
    INTERRUPTED = "interrupted"
    """The next fault came first, so the time is only a lower bound."""
    NEVER = "never"
    """The replicas still differed when their time was over."""
    UNMEASURED = "not-measured"


class Time(msgspec.Struct, frozen=True):
    """The result of a measurement, in seconds: replicas still differed after `lower`, and agreed after `upper`."""

    outcome: TimeOutcome
    lower: Seconds = 0
    upper: Seconds | None = None
    """None unless they have agreed."""

    @property
    def seconds(self) -> float:
        """The upper bound if there is one, and else the lower one."""
        return self.lower if self.upper is None else self.upper

    @property
    def rank(self) -> tuple[bool, bool, float]:
        """A key by which the slowest time is the greatest."""
        return self.outcome is TimeOutcome.NEVER, self.outcome is not TimeOutcome.UNMEASURED, self.seconds


class Last(msgspec.Struct, frozen=True):
    """The replica that caught up last, or that was still behind at the end."""

    node: str
    key: str
    """Empty if only digests were compared."""
    cause: str = ""
    """What repaired it, such as "a hint". Empty if that is unknown."""


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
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
    """Whether the next fault began before the replicas agreed, and before their time was over."""
    lower_ns: int
    upper_ns: int | None
    """None if the replicas were never seen to agree."""
    followed_ns: int = 0
    """How long the harness kept comparing the replicas after the heal."""
    unit: Unit
    nodes: tuple[str, ...]
    """The nodes that were compared."""
    what: str = ""
    """The last difference in words, or why nothing was measured."""
    last: Last | None = None
    lost: tuple[str, ...] = ()
    """The keys of which all replicas still lacked an acknowledged write at the end."""
    curve: Annotated[tuple[tuple[int, int], ...], msgspec.Meta(min_length=1)]
    """The number of keys or token ranges that differed at each time."""
    source: Means
    note: str = ""
    """Why only answers were compared."""

    @property
    def time(self) -> Time:
        lower = to_seconds(self.lower_ns)
        if not self.is_measured:
            return Time(TimeOutcome.UNMEASURED)
        if self.upper_ns is None:
            return Time(TimeOutcome.INTERRUPTED if self.is_cut_short else TimeOutcome.NEVER, lower)
        return Time(TimeOutcome.LOST if self.lost else TimeOutcome.AGREED, lower, to_seconds(self.upper_ns))

    @property
    def is_polled(self) -> bool:
        """Whether the harness has polled the replicas through a user's client."""
        return self.source == "replica reads" or self.unit == "nodes"

    @property
    def came_last(self) -> str:
        """Names the replica that caught up last, such as "n3 got k17 last, by a hint". Omits what is unknown."""
        last = self.last
        if self.time.outcome is TimeOutcome.LOST:
            return f"all replicas lack a write of {self.lost[0]}"
        if last is None:
            return ""
        if self.upper_ns is None:
            return f"{last.node} was still behind{f' on {last.key}' if last.key else ''}"
        if not last.key:
            return f"{last.node} caught up last"
        return f"{last.node} got {last.key} last" + (f", by {last.cause}" if last.cause else "")


class Summary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The value of an observation `agreement`: which answers were compared at the end of the run."""

    keys: int
    nodes: tuple[str, ...]
    """The nodes that answer reads."""
    differing: int
    """The number of keys on which nodes differ, or whose value has changed since the previous pass."""
    agreed_ns: int | None = None
    """The time since which all keys agree. None unless this is certain."""
    empty: bool = False
    """Whether no answer contained any data."""
    differed_ns: int | None = None
    """When a key was last seen to differ. Only a history without measurements has it."""


class Observed(NamedTuple):
    op: Operation
    measurement: Measurement


def read_measurements(history: History) -> list[Observed]:
    """Returns the measurements that count, in the order of the history. Raises Undecidable if one is damaged."""
    return history.once(_read_measurements)


def _read_measurements(history: History) -> list[Observed]:
    observed = [Observed(*each) for each in read_observations(history, OBSERVATION, Measurement)]
    if not guarantee_of(history, "convergence", ConvergenceGuarantee).same_hashes:
        observed = [each for each in observed if each.measurement.unit != "token ranges"]
    return [*_select(observed or _convert_summary(history))]


def _convert_summary(history: History) -> list[Observed]:
    """The earliest histories have their only convergence time in the summary. It counts from the start of the recovery."""
    begin, summaries = history.phases.get("recovery"), read_observations(history, SUMMARY, Summary)
    for op, summary in summaries[-1:]:
        if begin is not None and summary.differed_ns is not None and len(summary.nodes) > 1:
            began_ns = history.event(begin).time
            found = Measurement(
                round=1,
                began_ns=began_ns,
                after="heal",
                lower_ns=max(0, summary.differed_ns - began_ns),
                upper_ns=summary.agreed_ns and max(0, summary.agreed_ns - began_ns),
                unit="keys",
                nodes=summary.nodes,
                what="the nodes still differed" if summary.differed_ns else "",
                curve=((op.end_ns - began_ns, summary.differing),),
                source="answers",
            )
            return [Observed(op, found)]
    return []


def _select(observed: Sequence[Observed]) -> Iterator[Observed]:
    """Leaves out the quiet measurements that only repeat an agreement, because they began after it.

    Token ranges also differ by unacknowledged writes, which nothing has to repair. So they never add to a measured heal.
    """
    heals = sorted((each for _, each in observed if not each.is_quiet), key=lambda each: each.began_ns)
    ended = [each for _, each in observed if each.is_measured and not each.is_cut_short]
    best = min((each.source for each in ended), key=get_args(Means).index, default=None)
    timed = {each.round for each in ended if not each.is_quiet}
    unmeasured = {number for number, each in {h.round: h for h in heals}.items() if not each.is_measured}
    for op, each in observed:
        is_first = each.round not in timed and each.source == best
        has_news = bool(each.what or each.lost) and (each.unit != "token ranges" or each.source == best)
        if not each.is_quiet or is_first or has_news or each.round in unmeasured:
            yield Observed(op, each)
            timed |= {each.round} if each.is_quiet else set()


def to_seconds(ns: int) -> float:
    return round(max(0, ns) / 1e9, 3)
