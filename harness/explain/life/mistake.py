"""The answer to one of the questions in questions.py."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from sunder.harness.explain.life.replica_lanes import Moment

Place = Moment | int
"""A moment of the lanes, or the index of any event in the capture."""


@dataclass(frozen=True)
class Mistake:
    clues: Sequence[str]
    decisive: Place | None = None
    """None if sunder cannot tell which node went wrong first."""
    mark: str = ""
    """The short note that the page shows in the row of the decisive event, or else in those of the suspects."""
    others: Mapping[Place, str] = field(default_factory=dict[Place, str])
    """Further rows, each with its text. A moment needs no text, because words.py describes it."""
    suspects: Sequence[Moment] = ()
    """Without a decisive event, the moments of which one came first."""
    period_ns: tuple[int, int] | None = None
    """When the first replica went wrong, if only an interval is known."""
