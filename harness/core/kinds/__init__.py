"""The kinds of round. Each has a folder with a subclass of `Assembly`, which replaces the parts that differ in its runs."""

from pkgutil import resolve_name

from sunder.harness.core.assembly import Assembly
from sunder.harness.core.spec.test import Test

_PLACES = (
    "plays:Plays",
    "dense:Dense",
    "soak:Soak",
    "timetable:Timetable",
)
"""The folder and the class of each kind. A test gets the first that fits."""

# They are loaded at once, because a run in lockstep must not depend on which modules were loaded before it.
KINDS: list[type[Assembly]] = [resolve_name(f"{__name__}.{each}") for each in _PLACES]


def choose_kind(test: Test, *, has_judge: bool = False) -> type[Assembly]:
    return next(kind for kind in KINDS if kind.fits(test, has_judge=has_judge))
