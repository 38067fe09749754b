"""Says where the time went while a replica lacked a write: into faults, into a pause of all repairs, or into slow ones."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from sunder.checkers.health.agreement import Measurement
from sunder.harness.common.wording import clock, duration
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.words import describe_cause
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.plural import count

KEYS_MIN = 3
"""Fewer keys say nothing about the pace of repairs."""


class Pause(NamedTuple):
    """A time in which no key was repaired, since the start of a measurement."""

    begin_ns: int
    end_ns: int
    behind: int


def find_wait(trail: Trail, lacking: str, faults: Sequence[FaultSpan]) -> Mistake | None:
    """Describes why a replica still lacks the write at the end. Blames no node. None if no other node has the write."""
    subject = trail.subject
    state = trail.lanes.find_state(subject.end_ns)
    copies, begin = trail.list_copies(state), find_begin(trail, lacking)
    if begin is None or not copies or copies.get(lacking) == "record" or lacking not in state:
        return None
    holders = [node for node, copy in copies.items() if copy == "record"]
    others = f", although {' and '.join(holders)} had it" if holders else ""
    said = f"{lacking} still lacked {subject.name} at {clock(subject.end_ns)}{others}."
    if trail.lanes.source.name == "steps" and not any(trail.is_hinted(e, lacking) for e in state.values()):
        said += f" No node kept it as a hint for {lacking}."
    begin_ns = begin.at_ns if begin.node == lacking or not subject.write else subject.write.invoke.time
    later = trail.lanes.moments[len(trail.moments) :]
    arrival = next((each for each in later if each.node == lacking and trail.has(each.now.record)), None)
    clues = [f"{said} {_describe_faults(lacking, begin_ns, subject.end_ns, faults)}"]
    if arrival:
        how = f" {cause}" if (cause := describe_cause(arrival)) else ""
        clues[0] += (
            f" It got the write {'by' if arrival.kind == 'sighting' else 'at'} {clock(arrival.at_ns)}{how}."
        )
    clues += _describe_pace(subject.lag) if subject.lag else ()
    return Mistake(clues, others={begin: ""})


def find_begin(trail: Trail, lacking: str) -> Moment | None:
    """Returns the moment since which the replica has been behind: its loss of the write, or else the first copy."""
    moments = [each for each in trail.moments if not trail.is_early(each)]
    lost = (e for e in moments[::-1] if e.node == lacking and trail.has(e.was.record))
    return next(lost, None) or next(filter(trail.is_gain, moments), None)


def find_calm_ns(faults: Sequence[FaultSpan], end_ns: int) -> int:
    """Returns since when no fault had hindered replication, at `end_ns`."""
    earlier = (each for each in faults if each.start_ns <= end_ns and each.family != "clock")
    return max((min(each.healed_ns or each.start_ns, end_ns) for each in earlier), default=0)


def _describe_faults(lacking: str, begin_ns: int, end_ns: int, faults: Sequence[FaultSpan]) -> str:
    own = (each for each in faults if lacking in each.effects and each.family != "clock")
    cause = next((e for e in own if e.start_ns <= begin_ns <= e.find_last_ns(lacking)), None)
    during = f", during `{cause.label}`" if cause else ""
    calm_ns = max(begin_ns, find_calm_ns(faults, end_ns))
    faulty, calm = duration(calm_ns - begin_ns), duration(end_ns - calm_ns)
    said = f"It fell behind at {clock(begin_ns)}{during}."
    if calm_ns == end_ns:
        return f"{said} Faults went on all that time."
    if calm_ns == begin_ns:
        return f"{said} No fault was active in the {calm} since."
    return f"{said} Faults went on for {faulty}, and then {calm} passed without a fault."


def find_longest_pause(curve: Sequence[tuple[int, int]]) -> Pause:
    """Returns the longest time without a repair in the curve of a measurement.

    >>> find_longest_pause([(0, 3), (10, 2), (90, 1), (95, 0)])
    Pause(begin_ns=10, end_ns=90, behind=2)
    """
    repairs = [(at_ns, after) for (_, before), (at_ns, after) in pairwise(curve) if after < before]
    points = pairwise([(0, curve[0][1]), *repairs, curve[-1]])
    pauses = (Pause(begin_ns, end_ns, behind) for (begin_ns, behind), (end_ns, _) in points)
    return max(pauses, key=lambda each: each.end_ns - each.begin_ns)


def _describe_pace(lag: Measurement) -> Iterator[str]:
    """Tells repairs that were slow from repairs that did not run."""
    (_, behind), (end_ns, left) = lag.curve[0], lag.curve[-1]
    if behind < KEYS_MIN or not end_ns:
        return
    begin_ns, until_ns, _ = find_longest_pause(lag.curve)
    said = f"At {clock(lag.began_ns)}, {count(behind, 'key')} were behind."
    if 2 * (until_ns - begin_ns) > end_ns:
        yield (
            f"{said} Most of the time went into one pause: none of them was repaired from {clock(lag.began_ns + begin_ns)} "
            f"to {clock(lag.began_ns + until_ns)}."
        )
    else:
        yield (
            f"{said} Repairs went on, but slowly: {behind - left:,} keys took {duration(end_ns)}, and the longest pause "
            f"was {duration(until_ns - begin_ns)}."
        )
