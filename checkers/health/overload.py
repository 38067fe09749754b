"""Finds the outages that a lack of processors may have caused.

Real nodes share the processors of a machine with each other, and with whatever else runs there. If their threads mostly
wait for a processor, requests time out in a correct database too. A node that hangs waits for none, and one that spins
gets its share, so their outages stay. An anomaly that is explained in this way leaves its obligation open, so an overload
never makes a run valid.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

import msgspec

from sunder.checkers.health.resources import read_samples
from sunder.checkers.kinds import Category
from sunder.checkers.verdict import Anomaly
from sunder.history.history import History
from sunder.timeline.episodes import Span

WAITING_SHARE_MIN, RUNNING_SHARE_MAX = 0.5, 0.2
"""A node is starved between two samples if its threads together have waited, and run, for these shares of the time."""


class _Period(NamedTuple):
    """The time between two samples of one node."""

    node: str
    span: Span
    is_starved: bool


class Overload(NamedTuple):
    """Explains an outage if its node, or else most nodes, were starved for most of its time."""

    history: History
    periods: Sequence[_Period]
    text: str = "the nodes mostly waited for a processor (use fewer workers or nodes, or a quieter machine)"

    def explains(self, anomaly: Anomaly) -> bool:
        if anomaly.category is not Category.OUTAGE or not (proof := self.history.at(anomaly.proof)):
            return False
        outage = Span(min(op.invoke.time for op in proof), max(op.end_ns for op in proof))
        own = (each for each in self.periods if anomaly.node in ("", each.node))
        during = [each.is_starved for each in own if each.span.overlaps(outage)]
        return 2 * sum(during) > len(during)


def list_doubts(history: History) -> Iterator[Overload]:
    with suppress(msgspec.ValidationError):  # a malformed sample explains nothing
        periods = [*_list_periods(history)]
        if any(each.is_starved for each in periods):
            yield Overload(history, periods)


def _list_periods(history: History) -> Iterator[_Period]:
    for node, samples in read_samples(history).items():
        for (first, before), (last, after) in pairwise(samples):
            if before.ran_ns and after.ran_ns:
                span_ns, ran_ns = last.end_ns - first.end_ns, after.ran_ns - before.ran_ns
                waited_ns = (after.waited_ns or 0) - (before.waited_ns or 0)
                is_starved = waited_ns > WAITING_SHARE_MIN * span_ns and ran_ns < RUNNING_SHARE_MAX * span_ns
                yield _Period(node, Span(first.end_ns, last.end_ns), is_starved)
