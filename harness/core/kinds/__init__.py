"""The kinds of round. Each has a folder with a subclass of `Assembly`, which replaces the parts that differ in its runs."""

from pkgutil import resolve_name

from sunder.harness.core.assembly import Assembly
from sunder.harness.core.spec.test import Test

KINDS = (
    "dense:Dense",
    "soak:Soak",
    "timetable:Timetable",
)
"""The folder and the class of each kind. A test gets the first that fits."""


def choose_kind(test: Test, *, has_judge: bool = False) -> type[Assembly]:
    kinds = (resolve_name(f"{__name__}.{each}") for each in KINDS)
    return next(kind for kind in kinds if kind.fits(test, has_judge=has_judge))
