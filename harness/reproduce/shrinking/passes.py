"""The passes of shrinking, and their order.

A pass reads `shrinker.best`, and offers candidates to `consider`. It runs nothing itself, and keeps no state between calls.

In simulated time, a candidate is the same run up to its first change. A late change is the least likely to lose the
failure, so passes work from the end towards the beginning.
"""

from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, chain, takewhile, zip_longest
from operator import mul

from msgspec.structs import replace

from sunder.checkers.registry import find_checker
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.variation import list_choices
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.planning import families_in
from sunder.harness.core.spec.test import FAILOVER_ELECTIONS
from sunder.harness.judging.prefix_judge import can_judge_early
from sunder.harness.reproduce.conditions import MILDER, list_faults, name_condition
from sunder.harness.reproduce.shrinking import edits, excerpts
from sunder.harness.reproduce.shrinking.guesses import Guesses, select_rounds
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.harness.reproduce.shrinking.stories import list_stories
from sunder.history import plural
from sunder.nemeses.fault import FAULTS
from sunder.nemeses.schedule import Schedule
from sunder.timeline.operations import READS

GAIN_MIN = 10
"""A guess is worth an attempt only if it removes at least this many events."""

NEEDED_UNITS, UNLIKELY = 3, 0.1
"""A failure is expected to need about NEEDED_UNITS events. UNLIKELY is the weight of an event that is probably not one of them."""


# Large steps


def guess_story(s: Shrinker) -> None:
    """Tries only the keys and the rounds of the witness, if the store has no leader that the earlier rounds have elected."""
    if s.witness and (test := s.test).periods_ns:
        _guess(s, list_stories(s.best, s.witness, test.election_ns))


def guess_later_start(s: Shrinker) -> None:
    """Tries only the end of the schedule, from one of its last faults on."""
    if s.oracle.world.pacing.records_timing:
        anomaly, is_hang = s.witness and s.witness.anomaly, s.question.has_short_waits
        _guess(s, excerpts.list_tails(s.test, end_with_witness(s), anomaly, s.sweep, is_hang=is_hang))


def cut_after_witness(s: Shrinker) -> None:
    """Removes the events after the witness, in a deterministic world. There, that hardly ever loses the failure.

    In other worlds, the guesses are a cheaper start.
    """
    if s.oracle.world.deterministic and s.witness:
        s.consider(end_with_witness(s), "without the later events")


def end_with_witness(s: Shrinker) -> Schedule:
    """Returns the best schedule without what comes after the proof of its failure."""
    if not (s.witness and (end_ns := s.witness.end_ns)):
        return s.best
    cut, key, checker = edits.cut(s.best, end_ns), s.anomaly.key, find_checker(s.anomaly.checker)
    if not s.oracle.world.pacing.records_timing:
        return cut
    if end_ns <= s.witness.heal_ns:
        # The run can stop at its anomaly. But only settled or final reads tell a lost write from a stale read.
        kind = s.anomaly.kind
        is_decided = kind in checker.early_kinds or not s.anomaly.is_loss
        return replace(cut, fails_fast=can_judge_early(checker, kind) and is_decided)
    # If the cluster does not recover, each check after a round and each final read takes long. So make few of them.
    cut = edits.remove_last_settle(cut)
    return replace(cut, keys=(key,)) if isinstance(key, str) and any(o.key == key for o in cut.ops) else cut


def guess_witness(s: Shrinker) -> None:
    """Tries only the operations of the witness, with the faults near them."""
    if s.witness:
        anomaly = s.witness.anomaly
        moved = excerpts.list_excerpts(s.test, s.best, s.witness.history, anomaly)
        _guess(s, filter(None, chain(*zip_longest(moved, Guesses(s.best, anomaly).of_witness()))))


def guess_neighbours(s: Shrinker) -> None:
    """Tries the witness together with the other operations on its key, or of its time."""
    if s.witness:
        _guess(s, Guesses(s.best, s.witness.anomaly).of_neighbours())


def _guess(s: Shrinker, guesses: Iterable[Schedule]) -> None:
    small = (each for each in guesses if len(each.events) + GAIN_MIN <= len(s.best.events))
    distinct = {repr(each): each for each in small}.values()
    any(s.consider(each, f"only {len(each.events)} of them", is_guess=True) for each in distinct)


def keep_rounds(s: Shrinker) -> None:
    """Tries only the rounds of the witness, as long as no schedule has failed again."""
    if s.found is None and s.witness:
        any(s.consider(each, "fewer rounds") for each in select_rounds(s.best, s.witness.anomaly))


def keep_all(s: Shrinker) -> None:
    """Tries the whole schedule, as long as no smaller one has failed again."""
    s.consider(s.best, "all of them")


def cut_by_halves(s: Shrinker) -> None:
    """Removes the later half of the events after the witness, again and again, until the failure disappears.

    The final reads may prove a damage that was done long before them.
    """
    if s.oracle.world.pacing.records_timing and not s.anomaly.is_loss:
        return  # attempts are slow there, and a failure other than lost data mostly has a recent cause
    proof = s.found.proof if s.found else {}
    later = [*takewhile(lambda each: each.order not in proof, reversed(edits.in_order(s.best)))]
    while len(later) >= GAIN_MIN and s.remove(later[: len(later) // 2], "the later events"):
        del later[: len(later) // 2]


def end_sooner(s: Shrinker) -> None:
    """Shortens the time after the last event."""
    s.consider(edits.remove_last_settle(s.best), "without the checks of the last round")
    end, last = s.best.end, max((e.time for e in s.best.events), default=0)
    times = (last, last + (end - last) // 4, last + (end - last) // 2)
    if (
        s.question.tries_other_seeds or end - last > end // 10
    ):  # a small gain is tried only in the last sweeps
        any(s.consider(replace(s.best, end=each), "an earlier end") for each in times)


def shorten_pauses(s: Shrinker) -> None:
    s.consider(edits.shorten_pauses(s.best, FAILOVER_ELECTIONS * s.test.election_ns), "shorter pauses")


# Operations and faults


def remove_other_keys(s: Shrinker) -> None:
    if isinstance(key := s.anomaly.key, str) and any(o.key == key for o in s.best.ops):
        s.remove([o for o in s.best.ops if o.key != key], "other keys")
        if not s.best.fails_fast:
            s.consider(replace(s.best, keys=(key,)), "fewer final reads")


def remove_other_failures(s: Shrinker) -> None:
    """Removes whole kinds of operations while the run also fails another checker.

    A frequent bug shows in every long run. A campaign can tell a crash from that bug only in a run that lacks it.
    """
    for kind in sorted({each.f for each in s.best.ops}):
        if (
            s.found
            and not s.found.proof
            and any(each.checker != s.anomaly.checker for each in s.found.result.anomalies)
        ):
            s.remove([each for each in s.best.ops if each.f == kind], f"any {kind}")


def remove_operations(s: Shrinker) -> None:
    """Removes operations, the least promising ones first.

    A read is needed less often than a write. Of similar operations between two faults, the first or last mostly suffices.
    """
    assert s.found is not None
    ops = [o for o in s.best.ops if o.order not in s.found.proof]
    times, refused = sorted(each.time for each in s.best.faults), s.found.list_refused()
    similar = defaultdict[object, list[int]](list)
    for o in ops:
        similar[bisect(times, o.time), o.f, o.order in refused].append(o.order)
    outer = {order for each in similar.values() for order in (each[0], each[-1])}
    weights = [UNLIKELY ** ((o.f in READS) + (o.order not in outer)) for o in ops]
    remove_most(ops, lambda gone: s.remove(gone, plural.count(len(gone), "operation")), weights)


def remove_faults(s: Shrinker) -> None:
    """Removes faults together with their heals."""
    remove_most(excerpts.group_faults(s.best), lambda gone: s.remove(chain(*gone), "some faults"))


def remove_steps(s: Shrinker) -> None:
    """Removes single faults and single heals."""
    remove_most(s.best.faults, lambda gone: s.remove(gone, "some steps"))


def simplify_events(s: Shrinker) -> None:
    """Removes calls from operations, and links and nodes from faults."""
    for number in range(len(s.best.ops)):
        while any(s.consider(each, "fewer calls") for each in edits.simplify_operation(s.best, number)):
            pass
    for number in range(len(s.best.faults)):
        for name in ("blocked", "links", "nodes"):
            _narrow(s, number, name)


def _narrow(s: Shrinker, number: int, name: str) -> None:
    def drop(gone: Sequence[object]) -> bool:
        left = tuple({one: 0 for one in getattr(s.best.faults[number].fault, name) if one not in gone})
        return bool(left) and s.consider(
            edits.change_fault(s.best, number, **{name: left}), "a narrower fault"
        )

    remove_most(getattr(s.best.faults[number].fault, name, ()), drop)


def remove_most[T](
    units: Sequence[T], drop: Callable[[Sequence[T]], bool], weights: Sequence[float] = ()
) -> None:
    """Probabilistic delta debugging (Wang et al. 2021): always tries to drop the units with the highest expected gain.

    Each unit has a probability of being needed, at first in proportion to its weight. If the failure disappears without
    some units, their probabilities rise. `drop` tries to remove units, and returns whether the failure has stayed.
    """
    weights = weights or [1] * len(units)
    scale = NEEDED_UNITS / max(sum(weights), 2 * NEEDED_UNITS)
    chances = {place: scale * weight for place, weight in reversed([*enumerate(weights)])}
    while chances:
        places = sorted(chances, key=chances.__getitem__)
        hits = [*accumulate((1 - chances[each] for each in places), mul)]
        count = 1 + max(range(len(hits)), key=lambda at: (at + 1) * hits[at])
        is_settled = drop([units[each] for each in places[:count]]) or count == 1
        for each in places[:count]:
            chances[each] /= 1 - hits[count - 1]
            if is_settled:
                del chances[each]


# Conditions: kinds of faults, settings, and the size of the cluster


def simplify_conditions(s: Shrinker) -> None:
    """Removes whole kinds of faults, replaces the others with milder ones, and resets settings."""

    def replace_kind(name: str, other: str) -> bool:
        return s.consider(edits.replace_kind(s.best, name, other), f"{other} instead of {name}")

    for name in list_faults(s.best):
        s.consider(edits.remove_kind(s.best, name), f"without {name}")
    refused = list_refused_faults(DATABASES[s.settings.system])
    for name in list_faults(s.best):
        any(replace_kind(name, each) for each in MILDER.get(name, ()) if FAULTS[each].family not in refused)
    replace_kind("kill", "power-loss")  # one kind fewer, if the schedule has a power loss anyway
    _reset_settings(s, edits.list_tuning(s.settings, s.best))


def _reset_settings(s: Shrinker, names: Sequence[str]) -> None:
    """Resets these settings at once, or else each half of them."""
    settings, schedule = edits.reset_tuning(s.settings, s.best, names)
    if s.consider(schedule, "default settings", settings):
        return
    if half := len(names) // 2:
        _reset_settings(s, names[:half])
        _reset_settings(s, names[half:])
    else:
        s.needed_settings |= {*map(name_condition, names)}


def remove_nodes(s: Shrinker) -> None:
    """Tries the smaller cluster sizes that a campaign may choose.

    Skips a database that spreads its keys over the nodes, because fewer nodes would make it another test.
    """
    if Replication.of((test := s.test).database).replicas is not None:
        return
    families = tuple(name for name in s.settings.nemesis if name in families_in(s.best.faults))
    needed_only = replace(s.settings, nemesis=families, faults=None)
    sizes = list_choices(replace(needed_only, vary=("nodes",))).get("nodes", ())
    for count in sorted({*sizes} & {*range(s.settings.nodes)}):
        fewer = replace(needed_only, nodes=count)
        schedule = edits.move_faults(s.best, fewer, test.nodes[:count])
        if schedule is not None and s.consider(schedule, "fewer nodes", fewer):
            return


Pass = Callable[[Shrinker], None]

GUESSES = guess_witness, guess_neighbours, remove_other_keys
"""The passes that save many attempts for a simple bug, and on real nodes. If one gains nothing, it does not run again."""

OPENING: dict[Pass, float] = {
    guess_later_start: 0.6,
    cut_after_witness: 1,
    guess_witness: 0.35,
    guess_neighbours: 0.2,
    keep_rounds: 0.5,
    keep_all: 0.5,
}
REDUCING: dict[Pass, float] = {
    cut_by_halves: 1,
    remove_other_keys: 1,
    end_sooner: 0.1,
    remove_operations: 0.6,
    remove_faults: 0.5,
    simplify_conditions: 0.2,
    remove_nodes: 0.3,
}
POLISHING: dict[Pass, float] = {remove_steps: 0.4, shorten_pauses: 0.3, simplify_events: 0.3}
"""All passes in their order, each with its share of the remaining time. REDUCING runs only after a schedule has failed
again. POLISHING waits until the other passes remove hardly any more events."""
