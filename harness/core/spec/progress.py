"""What a run reports while it runs."""

from typing import Literal

import msgspec

from sunder.history import plural


class Step(msgspec.Struct, frozen=True):
    """A step of `sunder try`, and what it has found."""

    status: Literal["ok", "note", "wrong"]
    text: str


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a run for the progress line. `faults` has the names of the faults that have not been healed."""

    phase: str
    seconds: float
    total_seconds: float
    round: int = 1
    ok: int = 0
    fail: int = 0
    info: int = 0
    faults: tuple[str, ...] = ()
    anomaly: str = ""
    """In a run that is judged while it lasts, the first anomaly so far."""
    alarm: str = ""
    """An alarm in a log. Nothing has judged it yet."""
    step: Step | None = None
    """In a trial, the step that has just ended."""

    def __str__(self) -> str:
        """
        >>> str(Progress(phase="safety", seconds=20, total_seconds=60, round=3, ok=1500, fail=95))
        'round 3, 33%, 1,595 ops'
        >>> str(Progress(phase="recovery", seconds=61, total_seconds=60, ok=4500))
        'recovery, 4,500 ops'
        """
        share = min(1, self.seconds / self.total_seconds) if self.total_seconds else 1
        place = f"round {self.round}, {share:.0%}" if self.phase == "safety" else self.phase or "starting"
        return f"{place}, {plural.count(self.ok + self.fail + self.info, 'op')}"
