"""The passes of shrinking, and their order.

A pass reads `shrinker.best`, and offers candidates to `consider`. It runs nothing itself, and keeps no state between calls.

In simulated time, a candidate is the same run up to its first change. A late change is the least likely to lose the
failure, so passes work from the end towards the beginning.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain, zip_longest
from typing import Any

from msgspec.structs import replace

from sunder.harness.config.registry import DATABASES
from sunder.harness.config.variation import list_choices
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.planning import families_in
from sunder.harness.reproduce.conditions import MILDER, list_faults, risks_first_files
from sunder.harness.reproduce.shrinking import edits, excerpts
from sunder.harness.reproduce.shrinking.guesses import Guesses, select_rounds
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.nemeses.fault import FAULTS
from sunder.nemeses.schedule import Schedule

GAIN_MIN = 10
"""A guess must remove this many events."""


# Large steps


def cut_after_witness(s: Shrinker) -> None:
    """This cannot fail in a world that repeats exactly. In others, guesses are a cheaper start."""
    if s.oracle.world.deterministic and s.source and (end_ns := s.source.find_end_ns(s.failure)):
        s.consider(edits.cut(s.best, end_ns), "without the later events")


def guess_witness(s: Shrinker) -> None:
    if s.source and (anomaly := s.anomaly):
        history = s.source.read_history()
        moved = excerpts.list_excerpts(s.test, s.best, history, anomaly) if history else []
        _guess(s, filter(None, chain(*zip_longest(moved, Guesses(s.best, anomaly).of_witness()))))


def guess_neighbours(s: Shrinker) -> None:
    if anomaly := s.anomaly:
        _guess(s, Guesses(s.best, anomaly).of_neighbours())


def guess_later_start(s: Shrinker) -> None:
    while s.oracle.world.pacing.records_timing and _guess(s, excerpts.list_tails(s.test, s.best, s.sweep)):
        cut_after_witness(s)


def _guess(s: Shrinker, guesses: Iterable[Schedule]) -> bool:
    small = (each for each in guesses if len(each.events) + GAIN_MIN <= len(s.best.events))
    distinct = {repr(each): each for each in small}.values()
    return any(s.consider(each, f"only {len(each.events)}", is_guess=True) for each in distinct)


def keep_rounds(s: Shrinker) -> None:
    if s.found is None and (anomaly := s.anomaly):
        any(s.consider(each, "fewer rounds") for each in select_rounds(s.best, anomaly))


def keep_all(s: Shrinker) -> None:
    s.consider(s.best, "all of them")


def cut_by_halves(s: Shrinker) -> None:
    """Finds the end of the harm, which may come long before its proof. Later passes remove the last few events."""
    proof, high = s.found.proof if s.found else {}, len(s.best.events)
    low = max((place for place, each in enumerate(edits.in_order(s.best)) if each.order in proof), default=0)
    while high - low >= max(GAIN_MIN, high // 16):
        middle = (low + high) // 2
        if s.remove(edits.in_order(s.best)[middle:], "the later events"):
            high = middle
        else:
            low = middle + 1


def end_sooner(s: Shrinker) -> None:
    end, last = s.best.end, max((e.time for e in s.best.events), default=0)
    times = (last, last + (end - last) // 4, last + (end - last) // 2)
    any(s.consider(replace(s.best, end=each), "an earlier end") for each in times)


def shorten_pauses(s: Shrinker) -> None:
    s.consider(edits.shorten_pauses(s.best, excerpts.ELECTIONS * s.test.election_ns), "shorter pauses")


# Operations and faults


def remove_kinds_of_operations(s: Shrinker) -> None:
    """Those that the database has refused are the most likely to have changed nothing."""
    s.remove(s.found.list_refused() if s.found else (), "refused operations")
    if isinstance(key := s.failure[2], str) and any(o.key == key for o in s.best.ops):
        s.remove([o for o in s.best.ops if o.key != key], "other keys")
        s.consider(replace(s.best, keys=(key,)), "fewer final reads")
    for kind in sorted({each.f for each in s.best.ops}):
        s.remove([each for each in s.best.ops if each.f == kind], f"any {kind}")


def remove_other_failures(s: Shrinker) -> None:
    """A frequent bug shows in every long run. A campaign cannot tell a crash from it until it is gone."""
    for kind in sorted({each.f for each in s.best.ops}):
        if (
            s.found
            and not s.found.proof
            and {name for name, _, _ in s.found.result.failures} - {s.failure[0]}
        ):
            s.remove([each for each in s.best.ops if each.f == kind], f"any {kind}")


def remove_operations(s: Shrinker) -> None:
    _ddmin(lambda: s.best.ops, lambda gone: s.remove(gone, "some operations"))


def remove_faults(s: Shrinker) -> None:
    _ddmin(lambda: excerpts.group_faults(s.best), lambda gone: s.remove(chain(*gone), "some faults"))


def remove_steps(s: Shrinker) -> None:
    _ddmin(lambda: s.best.faults, lambda gone: s.remove(gone, "some steps"))


def simplify_events(s: Shrinker) -> None:
    """Removes calls from operations, and links and nodes from faults."""
    for number in range(len(s.best.ops)):
        while any(s.consider(each, "fewer calls") for each in edits.simplify_operation(s.best, number)):
            pass
    for number in range(len(s.best.faults)):
        for name in ("blocked", "links", "nodes"):
            _narrow(s, number, name)


def _narrow(s: Shrinker, number: int, name: str) -> None:
    def hit() -> Sequence[Any]:
        return getattr(s.best.faults[number].fault, name, ())

    def drop(gone: Sequence[int]) -> bool:
        left = tuple(one for place, one in enumerate(hit()) if place not in gone)
        return bool(left) and s.consider(
            edits.change_fault(s.best, number, **{name: left}), "a narrower fault"
        )

    _ddmin(lambda: range(len(hit())), drop)


def _ddmin(units: Callable[[], Sequence[Any]], drop: Callable[[Sequence[Any]], bool]) -> None:
    """Delta debugging (Zeller and Hildebrandt 2002): removes a quarter of the units at a time, and then ever fewer."""
    size = max(1, -(-len(units()) // 4))
    while size:
        for end in range(len(units()), 0, -size):
            drop(units()[max(0, end - size) : end])
        size //= 2


# What the failure needs


def find_needs(s: Shrinker) -> None:
    """Removes whole kinds of faults, replaces the others with milder ones, and resets options."""

    def replace_kind(name: str, other: str) -> bool:
        return s.consider(edits.replace_kind(s.best, name, other), f"{other} instead of {name}")

    for name in list_faults(s.best):
        s.consider(edits.remove_kind(s.best, name), f"without {name}")
    refused = list_refused_faults(DATABASES[s.settings.system])
    for name in list_faults(s.best):
        any(replace_kind(name, each) for each in MILDER.get(name, ()) if FAULTS[each].family not in refused)
    replace_kind("kill", "power-loss")  # it is simpler only beside a power loss
    if risks_first_files(s.settings, s.best):
        synced = replace(s.best, config={**s.best.config, "synced_start": True})
        s.consider(synced, "a synced start", replace(s.settings, synced_start=True))
    _reset_settings(s, edits.list_tuning(s.best))


def _reset_settings(s: Shrinker, names: Sequence[str]) -> None:
    """Resets these options at once, or else each half of them."""
    if not s.consider(edits.reset_tuning(s.best, names), "default settings") and (half := len(names) // 2):
        _reset_settings(s, names[:half])
        _reset_settings(s, names[half:])


def remove_nodes(s: Shrinker) -> None:
    """Moves to the smallest cluster that the seed may choose. If keys are spread over the nodes, that is another test."""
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

GUESSES = guess_witness, guess_neighbours
"""These pay for shallow bugs, and on real nodes."""

OPENING: dict[Pass, float] = {
    cut_after_witness: 1,
    guess_witness: 0.35,
    guess_later_start: 0.35,
    guess_neighbours: 0.2,
    keep_rounds: 0.5,
    keep_all: 0.5,
}
REDUCING: dict[Pass, float] = {
    cut_by_halves: 1,
    remove_kinds_of_operations: 1,
    end_sooner: 0.1,
    remove_operations: 0.4,
    remove_faults: 0.5,
    remove_steps: 0.3,
    find_needs: 0.3,
    remove_nodes: 0.3,
    shorten_pauses: 0.3,
    simplify_events: 0.2,
}
"""All passes in their order, each with its share of the remaining time. The second list needs a schedule that has failed."""
