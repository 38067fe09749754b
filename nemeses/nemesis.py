"""The interface for a custom nemesis, which combines faults of several families (docs/guides/extending.md)."""

from collections.abc import Iterable
from typing import Protocol

from sunder.nemeses.draw import Draw
from sunder.nemeses.schedule import TimedFault


class Nemesis(Protocol):
    """A custom nemesis. It injects faults from time to time, but only after its previous faults have been healed."""

    @property
    def name(self) -> str:
        """The name for `--nemesis`."""
        ...

    @property
    def description(self) -> str:
        """A description for `sunder run --list`."""
        ...

    @property
    def families(self) -> tuple[str, ...]:
        """The families of faults that the nemesis injects, except `membership`.

        The world must support all these families. A run is valid only if each of them had an effect.
        """
        ...

    def steps(self, nodes: tuple[str, ...], hold_ns: int, draw: Draw, number: int) -> list[TimedFault]:
        """Returns faults to inject together, and the heals that follow after about `hold_ns`.

        All times are relative to the first fault. The list may be empty. `number` is different in each call: pass it to `draw`
        to get new random values.
        """
        ...


NEMESES: dict[str, Nemesis] = {}
"""Custom nemeses by name, for `sunder run --nemesis`."""


def families(names: Iterable[str]) -> tuple[str, ...]:
    """Returns the families of faults that the values of `--nemesis` select.

    >>> families(["kill", "pause"])
    ('kill', 'pause')
    """
    return tuple(
        dict.fromkeys(
            each for name in names for each in (NEMESES[name].families if name in NEMESES else (name,))
        )
    )
