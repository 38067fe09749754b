"""The values of the figures. Results and campaign logs store them."""

from collections import Counter
from collections.abc import Iterable
from enum import StrEnum
from typing import Annotated, Any

import msgspec
from msgspec.structs import astuple, replace

from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.health.digests import Catchup

Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class Fate(StrEnum):
    """What became of an acknowledged write."""

    KEPT = "kept"
    REPLACED = "replaced"
    DELETED = "deleted"
    EXPIRED = "expired"
    LOST = "lost"
    NOT_JUDGED = "not_judged"


class WriteCounts(msgspec.Struct, frozen=True):
    """The number of acknowledged writes with each fate."""

    kept: Count = 0
    replaced: Count = 0
    deleted: Count = 0
    expired: Count = 0
    lost: Count = 0
    not_judged: Count = 0
    elements: Count = 0
    """How many of all these writes are elements that were added to a set or a cart."""

    @classmethod
    def of(cls, fates: Iterable[Fate], *, are_elements: bool = False) -> WriteCounts:
        counted = Counter(fates)
        return cls(*(counted[fate] for fate in Fate), elements=counted.total() if are_elements else 0)

    @property
    def judged(self) -> int:
        return self.kept + self.replaced + self.deleted + self.expired + self.lost

    @property
    def acknowledged(self) -> int:
        return self.judged + self.not_judged

    def __add__(self, other: WriteCounts) -> WriteCounts:
        return WriteCounts(*map(sum, zip(astuple(self), astuple(other), strict=True)))


class CountedWrite(msgspec.Struct, frozen=True, kw_only=True):
    """A write that a figure counts as lost, or as an unresolved sibling."""

    event: int
    """The index of its invocation in the history."""
    f: str
    key: Any
    value: Any
    checker: str
    """The checker that judges it."""
    cause: str = ""
    """What the user has declared that explains it. Without a cause or a waiver, the run is not valid."""


class SiblingCounts(msgspec.Struct, frozen=True):
    """What the answers have shown about siblings."""

    unresolved: Count = 0
    """The values that an answer showed twice, or although they had been replaced."""
    excused: Count = 0
    """The replaced values whose return a truncated vector clock explains."""
    answers: Count = 0
    answers_truncated: Count = 0
    """The answers that came after a truncation."""
    answers_excused: Count = 0
    """Those of them that showed a replaced value."""
    keys: Count = 0
    """The keys that ended with several values. That is right if the values were written concurrently."""
    most: Count = 0
    """The most values in one answer."""

    @property
    def is_judged(self) -> bool:
        return bool(self.answers or self.unresolved or self.keys)

    def __add__(self, other: SiblingCounts) -> SiblingCounts:
        sums = SiblingCounts(*map(sum, zip(astuple(self), astuple(other), strict=True)))
        return replace(sums, most=max(self.most, other.most))


class ReadCounts(msgspec.Struct, frozen=True):
    """How many reads were measured, and how many of them missed a write that was acknowledged before they began."""

    measured: Count = 0
    stale: Count = 0

    @property
    def stale_share(self) -> float:
        return self.stale / max(1, self.measured)

    def __add__(self, other: ReadCounts) -> ReadCounts:
        return ReadCounts(self.measured + other.measured, self.stale + other.stale)


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """What a run has done to the data. A figure is None if it does not apply, or was not measured."""

    writes: WriteCounts | None = None
    lost: tuple[CountedWrite, ...] = ()
    """Each write that `writes` counts as lost."""
    siblings: SiblingCounts | None = None
    unresolved: tuple[CountedWrite, ...] = ()
    """The write of each value that `siblings` counts as unresolved."""
    convergence: Agreement | None = None
    """The time after the slowest heal, with the bounds of all heals."""
    diverged: bool = False
    """Whether an anomaly shows that the replicas still differed when their time was over."""
    members: dict[str, Annotated[list[Catchup], msgspec.Meta(min_length=1)]] = {}
    """How each member caught up with the others, in each comparison of their digests."""
    reads: ReadCounts | None = None
    hints_max: Count | None = None
    """The most hints that one node was seen to keep at a time."""


NOTHING_MEASURED = Figures()


def add_counts[Counts: (WriteCounts, SiblingCounts, ReadCounts)](
    counts: Iterable[Counts | None],
) -> Counts | None:
    """Returns the sum of the counts that exist, or None if there are none."""
    known = [each for each in counts if each is not None]
    return sum(known[1:], known[0]) if known else None
