"""Describes what a part of sunder has seen beside the operations, and what must therefore reach the verdict."""

from typing import Literal

import msgspec

CONCERN = "concern"
"""The name of the observation."""

ConcernKind = Literal["intact", "serving", "storage", "giving-up", "instrument"]


class Concern(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of this observation. To record it adds an obligation to the run (checkers/health/concerns.py)."""

    kind: ConcernKind
    subject: str
    """What it is about, such as a node."""
    text: str
    """What was seen, and what the user can do."""
    is_bug: bool = False
    """Whether it breaks the obligation. Otherwise, the obligation is open."""

    @property
    def obligation(self) -> str:
        return f"{self.kind}:{self.subject}"


_ADVICE = "if such values are not supported, refuse them, or declare `tolerance: {value_bytes_max: BYTES}`"


def build_hang_concern(problem: str) -> Concern:
    """Returns the concern for nodes that have stopped serving after a large value, although they still run."""
    return Concern("serving", "nodes", f"Hang: {problem}; {_ADVICE}", is_bug=True)


def build_damage_concern(problem: str) -> Concern:
    """Returns the concern for a large value that was acknowledged, and then came back cut or changed."""
    return Concern("intact", "values", f"Damaged value: {problem}; {_ADVICE}", is_bug=True)
