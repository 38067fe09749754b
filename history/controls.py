"""Positive controls: known signals that have passed the sensors of a run before its load began.

A sensor that sees nothing looks like a healthy database. So sunder first sends a known value or alarm along each path
that the verdict relies on. A control that fails ends the run as a mistake in the set-up. One that passes is recorded.
"""

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager

from sunder.history.history import History
from sunder.history.recorder import Recorder

OBSERVATION, SECONDS = "control", "control-seconds"


class Controls:
    """Keeps the results of controls until the run's clock starts."""

    def __init__(self) -> None:
        self.passed: dict[str, list[str]] = {}
        """The nodes of each sensor that a known signal has passed."""
        self._seconds: dict[str, float] = {}

    def add(self, sensor: str, nodes: Iterable[str]) -> None:
        self.passed.setdefault(sensor, []).extend(nodes)

    @contextmanager
    def timing(self, step: str, clock: Callable[[], float]) -> Generator[None]:
        """Measures a step, also one that proves nothing. Steps do not overlap, so their sum is the cost of all."""
        began = clock()
        yield
        self._seconds[step] = round(clock() - began, 4)

    def record(self, recorder: Recorder) -> None:
        for sensor, nodes in self.passed.items():
            for node in nodes:
                recorder.observe(OBSERVATION, sensor, node=node)
        if self._seconds:
            recorder.observe(SECONDS, self._seconds)


def list_controls(history: History) -> dict[str, list[str]]:
    """Returns the sensors that have passed a control, each with its nodes."""
    found: dict[str, list[str]] = {}
    for op in history.select_observations(OBSERVATION):
        found.setdefault(str(op.value), []).extend(filter(None, [op.node]))
    return found
