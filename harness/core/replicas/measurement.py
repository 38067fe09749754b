"""Turns what a source has seen into the measurement that the history records."""

from collections.abc import Sequence

from msgspec.structs import replace

from sunder.checkers.health.agreement import Last, Measurement
from sunder.harness.core.spec.inspector import Lag, Moment, Source
from sunder.history.generator import NEVER

CURVE_MAX = 200
"""The maximum number of points in a curve."""


def measure(
    source: Source, moment: Moment, end_ns: int, *, is_cut: bool, is_obscured: bool, is_blind: bool
) -> Measurement:
    """Returns the convergence time after a moment, as far as it is known at `end_ns`.

    If it `is_cut`, the next fault began at that time. If it `is_obscured`, a fault has kept sunder from some nodes.
    If it `is_blind`, a silent node has hidden whether the replicas still differ.
    """
    unmeasured = Measurement(
        round=moment.round,
        began_ns=moment.at_ns,
        after=moment.after,
        is_quiet=moment.is_quiet,
        is_measured=False,
        is_cut_short=is_cut,
        lower_ns=0,
        upper_ns=None,
        followed_ns=end_ns - moment.at_ns,
        source=source.means,
        note=source.note,
        unit=source.unit,
        nodes=(),
        what=f"{', '.join(source.silent)} did not answer" if source.silent else "",
        curve=((0, 0),),
    )
    is_behind = not is_blind and any(lag.arrived_ns is None for lag in source.lags)
    if source.known_ns is None or source.known_ns > end_ns or not (source.has_agreed or is_behind or is_cut):
        time = unmeasured
    else:
        time = _add_bounds(unmeasured, source, source.known_ns, end_ns)
    if time.is_cut_short and source.written_ns:  # the clients never rested, so the differences prove nothing
        return replace(unmeasured, followed_ns=0)
    if time.is_cut_short and is_obscured:  # no node is to blame for the time in which it was out of reach
        return replace(time, followed_ns=time.lower_ns)
    return time


def _add_bounds(time: Measurement, source: Source, known_ns: int, end_ns: int) -> Measurement:
    def find_end_ns(lag: Lag) -> int:
        return NEVER if lag.arrived_ns is None or lag.arrived_ns > end_ns else lag.arrived_ns

    def rank(lag: Lag) -> tuple[int, int]:
        # Polls find the keys one after another. So the key that was last seen to lag says more than the last one read.
        return find_end_ns(lag) if source.looks_back or find_end_ns(lag) == NEVER else 0, lag.lacked_ns

    began_ns, last = source.written_ns or time.began_ns, max(source.lags, key=rank, default=None)
    agreed_ns = max([known_ns, *map(find_end_ns, source.lags)])
    # Before the next fault, a missing write may still have been on its way.
    has_agreed = agreed_ns != NEVER and (source.is_done if time.is_cut_short else source.has_agreed)
    lower_ns = max(0, min(max((lag.lacked_ns for lag in source.lags), default=0), end_ns) - began_ns)
    ends_ns = {lag.key: find_end_ns(lag) - began_ns for lag in sorted(source.lags, key=find_end_ns)}
    upper_ns = max(lower_ns, agreed_ns - began_ns) if has_agreed else None
    after = "write" if source.written_ns else time.after
    return replace(
        time,
        began_ns=began_ns,
        after=after,
        is_quiet=time.is_quiet or after == "write",
        is_measured=True,
        is_cut_short=time.is_cut_short and not has_agreed,
        lower_ns=lower_ns,
        upper_ns=upper_ns,
        nodes=source.nodes,
        what=source.describe(last, after) if last else "",
        last=Last(last.node, last.key, last.cause if has_agreed else "") if last and last.node else None,
        lost=tuple(map(str, source.missing)) if has_agreed else (),
        curve=_make_curve(sorted(ends_ns.values()), lower_ns if upper_ns is None else upper_ns),
    )


def _make_curve(ends_ns: Sequence[int], watched_ns: int) -> tuple[tuple[int, int], ...]:
    """Returns how many keys were behind at each time. `ends_ns` says when each key stopped being behind, in order."""
    points = [(0, len(ends_ns))]
    points += [(max(0, at_ns), len(ends_ns) - n) for n, at_ns in enumerate(ends_ns, 1) if at_ns <= watched_ns]
    return (*points[:: len(points) // CURVE_MAX + 1], (watched_ns, points[-1][1]))
