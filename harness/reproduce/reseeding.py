"""Continues a run with other seeds, to see what else could have happened.

A branch is the same run up to some time. From then on, another seed decides everything, including the operations and
faults. A bug often needs several rare events. A branch that begins after one of these events needs to reach only the
remaining ones.
"""

import re
from collections.abc import Callable

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result


def branch(settings: Settings, seconds: float, seed: int) -> Settings:
    """Returns the settings of a run that is the same up to this time, and then continues with another seed."""
    earlier = [part for part in settings.reseed or () if part[0] < seconds]
    return msgspec.structs.replace(settings, reseed=(*earlier, (seconds, seed)))


class RareMoments:
    """Looks for rare moments in valid runs. A rare moment is a client operation that got an error which no earlier run
    has shown. Tries branches that begin at the first rare moment of a run.
    """

    def __init__(self) -> None:
        self._known: set[tuple[str, str, str]] = set()

    def failing_branch(
        self, settings: Settings, result: Result, count: int, execute: Callable[[Settings], Result]
    ) -> tuple[Settings, Result] | None:
        """Runs up to `count` branches of a run. Returns the first one that is invalid, with its settings.

        Returns None if no branch is invalid, if the run itself is not valid or shows no new error, or if its world
        cannot repeat it.
        """
        if not count or result.verdict is not Valid.VALID or not result.recorded.trace:
            return None
        new: list[float] = []
        for operation in result.history.client:
            done = operation.complete
            if done is None or not done.error:
                continue
            kind = settings.system, operation.f, re.sub(r"\d+", "0", str(done.error))
            seconds = done.time / 1e9
            if kind not in self._known and 0 < seconds < settings.time_seconds:
                new.append(seconds)
            self._known.add(kind)
        for seed in range(1, count + 1) if new else ():
            other = branch(settings, min(new), seed)
            found = execute(other)
            if found.verdict is Valid.INVALID:
                return other, found
        return None
