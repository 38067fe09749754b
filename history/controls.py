"""Positive controls: known signals that have passed the sensors of a run before its load began.

A sensor that sees nothing looks like a healthy database. So sunder first sends a known value or alarm along each path
that the verdict relies on. A control that fails ends the run as a mistake in the set-up. One that passes is recorded.
"""

from sunder.history.history import History
from sunder.history.recorder import Recorder

OBSERVATION = "control"


def record_control(recorder: Recorder, sensor: str, node: str | None = None) -> None:
    """Records that a known signal has passed a sensor, such as "logs", on a node."""
    recorder.observe(OBSERVATION, sensor, node=node)


def list_controls(history: History) -> dict[str, list[str]]:
    """Returns the sensors that have passed a control, each with its nodes. Older histories have none."""
    found: dict[str, list[str]] = {}
    for op in history.select_observations(OBSERVATION):
        found.setdefault(str(op.value), []).extend(filter(None, [op.node]))
    return found
