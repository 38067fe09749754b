"""What a run reports while it runs."""

import msgspec


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a run for the progress line. `faults` has the names of the faults that have not been healed."""

    phase: str
    seconds: float
    total_seconds: float
    ok: int = 0
    fail: int = 0
    info: int = 0
    faults: tuple[str, ...] = ()
    anomaly: str = ""
    """In a run that is judged while it lasts, the first anomaly so far."""
    alarm: str = ""
    """An alarm in a log. Nothing has judged it yet."""
